"""Answers the HTTP probes of `rekindle worker --health`, which tell whether the worker is alive and ready for sessions."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer

from ..errors import UsageError
from . import forks

_REQUEST_TIMEOUT = 5


def listen(address: str, problem: Callable[[], str | None]) -> None:
    """Answers until the process ends. `problem` returns why the worker is not ready."""
    host, _, port = address.rpartition(":")
    if not (host and port.isdecimal() and int(port) < 1 << 16):
        raise UsageError(f"--health takes an address, such as `0.0.0.0:8080`, but got `{address}`")

    class Server(ThreadingTCPServer):
        address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        allow_reuse_address = True
        daemon_threads = True

    class Probe(BaseHTTPRequestHandler):
        timeout = _REQUEST_TIMEOUT

        def handle(self) -> None:
            with contextlib.suppress(ConnectionError):
                super().handle()

        def do_GET(self) -> None:
            status, text = _answer(self.path.partition("?")[0], problem())
            self.send_response(status)
            self.send_header("Content-Type", "text/plain; charset=utf-8")
            self.end_headers()
            self.wfile.write(f"{text}\n".encode(errors="replace"))

        def log_message(self, format: str, *args: object) -> None:
            """Probes would fill the log."""

    try:
        server = Server((host.strip("[]"), int(port)), Probe)
    except OSError as error:
        raise UsageError(f"--health cannot listen on {address}: {error.strerror}") from None
    forks.parent_only.add(server.socket)
    threading.Thread(target=server.serve_forever, name="rekindle-health", daemon=True).start()


def _answer(path: str, problem: str | None) -> tuple[HTTPStatus, str]:
    if path not in ("/livez", "/readyz"):
        return HTTPStatus.NOT_FOUND, "use /livez or /readyz"
    if path == "/readyz" and problem is not None:
        return HTTPStatus.SERVICE_UNAVAILABLE, problem
    return HTTPStatus.OK, "ok"
