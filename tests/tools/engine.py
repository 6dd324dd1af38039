"""A minimal client of the Docker Engine API on a Unix socket."""

import http.client
import json
import socket
import time
from collections.abc import Callable
from typing import Any

# The newest version that Debian 12's dockerd has.
VERSION = "1.41"
TIMEOUT_SECONDS = 90

Response = tuple[int, Any]


class Engine:
    def __init__(self, path: str) -> None:
        self.path = path

    def send(self, line: str, body: Any = None) -> Response:
        """Sends a request such as `GET /info`. The response's JSON lines become a list if they are events."""
        method, target = line.split(" ")
        connection = http.client.HTTPConnection("localhost")
        with socket.socket(socket.AF_UNIX) as connection.sock:
            connection.sock.settimeout(TIMEOUT_SECONDS)
            connection.sock.connect(self.path)
            data = body if body is None or isinstance(body, bytes) else json.dumps(body)
            connection.request(method, f"/v{VERSION}{target}", data, {"Content-Type": "application/json"})
            response = connection.getresponse()
            values = [json.loads(it) for it in response.read().splitlines()]
        return response.status, values if target.startswith("/events") else next(iter(values), None)

    def must(self, line: str, body: Any = None) -> Any:
        status, value = self.send(line, body)
        assert status < 300, f"{self.path}: {line}: {status} {value}"
        return value


def until(what: str, find: Callable[[], Any]) -> Any:
    """Waits for `find` to return something, and returns that."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (found := find()):
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)
    return found
