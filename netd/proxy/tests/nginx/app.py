"""Describes each request. gunicorn and uWSGI import `application`; as a script it sends responses that they would not."""

import socketserver
import sys


def application(environ, respond):
    length = environ.get("CONTENT_LENGTH")
    body = environ["wsgi.input"].read(int(length)) if length else environ["wsgi.input"].read()
    target = environ.get("RAW_URI") or environ["REQUEST_URI"]
    text = f"{environ['REQUEST_METHOD']} {target} {len(body)} {environ.get('HTTP_X_A', '')}".encode("latin-1")
    respond("200 OK", [("Content-Length", str(len(text)))])
    return [] if environ["REQUEST_METHOD"] == "HEAD" else [text]


OK = b"HTTP/1.1 200 OK\r\nConnection: close\r\n"
RESPONSES = {
    b"/until-close": OK + b"\r\nbody",
    b"/http-1.0": b"HTTP/1.0 200 OK\r\n\r\nbody",
    b"/no-reason": b"HTTP/1.1 200\r\nConnection: close\r\n\r\nbody",
    b"/bare-newlines": b"HTTP/1.1 200 OK\nConnection: close\n\nbody",
    b"/chunks": OK + b"Transfer-Encoding: chunked\r\n\r\n2;a=b\r\nbo\r\n2\r\ndy\r\n0\r\nX-A: b\r\n\r\n",
    b"/many-headers": OK + b"Set-Cookie: a=b\r\n" * 300 + b"\r\nbody",
    b"/long-header": OK + b"X-A: " + b"b" * 50000 + b"\r\n\r\nbody",
    b"/latin-1": OK + b"X-A: \xfc\r\n\r\nbody",
    b"/not-modified": b"HTTP/1.1 304 X\r\nConnection: close\r\nContent-Length: 4\r\n\r\n",
    b"/status-599": b"HTTP/1.1 599 X\r\nConnection: close\r\n\r\nbody",
    b"/two-lengths": OK + b"Content-Length: 4\r\nContent-Length: 3\r\n\r\nbody",
    b"/space-in-name": OK + b"X A: b\r\n\r\nbody",
    b"/no-head": b"body\r\n",
    b"/nothing": b"",
}


class Scripted(socketserver.StreamRequestHandler):
    def handle(self):
        words = self.rfile.readline().split()
        while self.rfile.readline().strip():
            pass
        if words:
            self.wfile.write(RESPONSES[words[1]])


if __name__ == "__main__":
    socketserver.ThreadingTCPServer(("127.0.0.1", int(sys.argv[1])), Scripted).serve_forever()
