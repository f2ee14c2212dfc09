"""`rekindle worker --health`, behind a proxy that forwards only gRPC."""

import contextlib
import http.client
import re
import select
import socket
import socketserver
import threading

import pytest
from suites import served

from tools.cluster import Cluster, until

pytestmark = pytest.mark.slow


class Proxy(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection(self.server.target.split(":")) as far:
            first = self.request.recv(1 << 16)
            if not first.startswith(b"P"):
                return self.request.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            far.sendall(first)
            peers = {self.request: far, far: self.request}
            while data := (source := select.select(peers, [], [])[0][0]).recv(1 << 16):
                peers[source].sendall(data)


def get(address, path):
    with contextlib.suppress(OSError), contextlib.closing(http.client.HTTPConnection(address)) as connection:
        connection.request("GET", path)
        response = connection.getresponse()
        return f"{response.status} {response.read().decode().strip()}"
    return ""


@pytest.fixture
def proxy(tmp_path):
    with Cluster(tmp_path, nodes=1, agents=()) as cluster, socketserver.ThreadingTCPServer(("127.0.0.1", 0), Proxy) as server:
        server.cluster, server.target = cluster, cluster.endpoints[0]
        server.daemon_threads = True
        server.address = f"127.0.0.1:{server.server_address[1]}"
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("language", ["py", "ts", "rs"])
def test_a_worker_is_ready_only_while_it_is_attached(proxy, language):
    cluster, health = proxy.cluster, proxy.cluster.ports.reserve()
    cluster.start_agent("distant", "--advertise", cluster.ports.reserve())
    cluster.wait_for_agent("distant")
    # After its timeout, a TypeScript worker exits and the others keep trying.
    flags = ["--timeout=2s"] * (language != "ts")
    cluster.spawn("worker", "worker", served(cluster, "workflows", language), "--endpoints", proxy.address, "--health", health, *flags)
    log = cluster.directory / "worker.log"
    cluster.wait_for("worker", lambda: re.match("503 .*does not accept attached workers.*plain TCP", get(health, "/readyz")))
    if flags:
        until(lambda: re.search("sessions stay queued: .*agent", log.read_text()))
    assert (get(health, "/livez"), "serving app" in log.read_text()) == ("200 ok", False)

    cluster.start_agent("near")
    until(lambda: get(health, "/readyz") == "200 ok" and "serving app" in log.read_text())
    cluster.kill("near")
    until(lambda: get(health, "/readyz").startswith("503"))
