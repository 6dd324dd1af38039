"""The black-box test's web application. It finds Redis and PostgreSQL by name, and connects anew for each request."""

import os
import socket
from contextlib import closing

import psycopg2

VERSION = os.environ["VERSION"]
if VERSION == "bad":
    raise RuntimeError("this version does not start")
if os.path.exists("/node/broken"):
    raise RuntimeError("it does not start on this node")


def query(statement):
    with closing(psycopg2.connect(host="db", user="postgres", connect_timeout=2)) as connection:
        with connection, connection.cursor() as cursor:
            cursor.execute(statement)
            return " ".join(str(row[0]) for row in cursor)


def page():
    with socket.create_connection(("store", 6379), timeout=2) as connection:
        connection.sendall(b"PING\r\n")
        if connection.recv(16) != b"+PONG\r\n":
            raise OSError("no PONG")
    return VERSION


PATHS = {
    "/": page,
    "/health": lambda: "ok",
    "/vip": lambda: socket.gethostbyname("cache"),
    "/schema": lambda: query("create table if not exists writes (id uuid); select 1"),
    "/write": lambda: query("insert into writes values (gen_random_uuid()) returning id"),
    "/writes": lambda: query("select id from writes"),
}


def application(environ, start_response):
    try:
        status, body = "200 OK", PATHS[environ["PATH_INFO"]]()
    except (OSError, psycopg2.Error) as error:
        status, body = "500 Internal Server Error", f"{os.environ['NODE']}: {error}"
    start_response(status, [("Content-Length", str(len(body.encode())))])
    return [body.encode()]
