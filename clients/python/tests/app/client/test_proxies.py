"""The clients behind a server that allows fewer streams than a node, as a proxy does."""

import asyncio
import contextlib
import socketserver
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

import rekindle
from rekindle.client import apps_pb2 as pb
from tools.cluster import TIMEOUT, Commands

WAITS = 130


@pytest.fixture
def endpoint():
    """Its waits end only once all of them and another call have arrived."""
    everyone = threading.Barrier(WAITS + 1, timeout=TIMEOUT)

    def answering(reply):
        def answer(_request, _context):
            everyone.wait()
            return reply.SerializeToString()

        return grpc.unary_unary_rpc_method_handler(answer)

    finished = pb.AppSession(status=pb.APP_STATUS_COMPLETED, finished_ms=1)
    handlers = {"Wait": answering(finished), "Control": answering(pb.AppControlReply())}
    service = grpc.method_handlers_generic_handler("rekindle.v1.Applications", handlers)
    server = grpc.server(ThreadPoolExecutor(2 * WAITS), [service], options=[("grpc.max_concurrent_streams", 100)])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    yield f"127.0.0.1:{port}"
    everyone.abort()
    server.stop(0).wait()


def test_waits_of_threads_do_not_hold_up_other_calls(endpoint):
    with ThreadPoolExecutor(WAITS) as threads, rekindle.Client(endpoint) as client:
        waits = [threads.submit(client.session("s").result, TIMEOUT) for _ in range(WAITS)]
        client.session("s").upgrade()
        assert [wait.result() for wait in waits] == [None] * WAITS


def test_waits_of_tasks_do_not_hold_up_other_calls(endpoint):
    async def main():
        async with rekindle.AsyncClient(endpoint) as client:
            handle = client.session("s")
            return await asyncio.gather(*(handle.result(TIMEOUT) for _ in range(WAITS)), handle.upgrade())

    assert asyncio.run(main()) == [None] * (WAITS + 1)


def refuse(connection, status):
    """Answers each request of one HTTP/2 connection with this status and an error page."""

    def frame(kind, flags, stream, body=b""):
        return len(body).to_bytes(3, "big") + bytes([kind, flags]) + stream + body

    data, headers, settings = 0, 1, 4
    ends_stream, ends_headers = 1, 4
    with connection, connection.makefile("rb") as incoming, contextlib.suppress(ConnectionError):
        incoming.read(len(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"))
        connection.sendall(frame(settings, 0, bytes(4)))
        while header := incoming.read(9):
            incoming.read(int.from_bytes(header[:3], "big"))
            if header[3] == headers:
                connection.sendall(frame(headers, ends_headers, header[5:], b"\x08\x03%d" % status))
                connection.sendall(frame(data, ends_stream, header[5:], b"<html>refused</html>"))


@contextlib.contextmanager
def refusing_proxy(status):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), lambda connection, *_: refuse(connection, status)) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


@pytest.mark.parametrize(("status", "code"), [(403, "FORBIDDEN"), (413, "LIMIT")])
def test_a_refusal_by_a_proxy_is_not_retried(status, code):
    with refusing_proxy(status) as proxy, rekindle.Client(proxy) as client, pytest.raises(rekindle.ClientError, match=str(status)) as error:
        client.session("s").cancel()
    assert error.value.code == code


def test_the_cli_reports_a_refusal_by_a_proxy():
    with refusing_proxy(403) as proxy:
        run = Commands().run("session", "list", "--endpoints", proxy)
    assert "answered with HTTP status 403" in run.stderr
    assert "no leader" not in run.stderr
