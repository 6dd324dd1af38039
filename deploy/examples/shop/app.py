"""A shop in one file: each request queues an order, and a worker ships it."""

import sys
import time
from contextlib import closing
from pathlib import Path
from urllib.request import urlopen

import psycopg2

VERSION = "one"


def execute(sql):
    password = Path("/run/secrets/db-password").read_text().strip()
    with closing(psycopg2.connect(host="db", user="postgres", password=password)) as db:
        with db, db.cursor() as cursor:
            cursor.execute(sql)
            return cursor.rowcount


def application(request, respond):
    if request["PATH_INFO"] != "/health":
        execute("INSERT INTO orders DEFAULT VALUES")
    body = f"shop, version {VERSION}\n".encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]


def migrate():
    execute("CREATE TABLE IF NOT EXISTS orders (id serial PRIMARY KEY, shipped timestamptz)")


def work():
    while True:
        if count := execute("UPDATE orders SET shipped = now() WHERE shipped IS NULL"):
            print(f"shipped {count} orders", flush=True)
        time.sleep(1)


def check():
    urlopen("http://127.0.0.1:8000/health", timeout=5)


if __name__ == "__main__":
    {"migrate": migrate, "work": work, "check": check}[sys.argv[1]]()
