"""An attached worker against a scripted node and agent, which need no Linux binary and can withhold any answer."""

import asyncio
import contextlib
import json
import queue
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest

import rekindle
from rekindle.client import apps_pb2 as pb
from rekindle.worker.transport import lease
from rekindle.worker.transport.connection import PREFIX

TIMEOUT = 120
LEASE_SECONDS = 1000


class Peer:
    """The agent's end of one connection. It answers `attach` and `drain`, and queues the other frames."""

    def __init__(self, stream, greeting):
        self.stream, self.frames = stream, queue.Queue()
        self.answers = {"attach": greeting, "drain": {"type": "close", "code": "drained", "message": ""}}
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        with self.stream, self.stream.makefile("rb") as file, contextlib.suppress(OSError):
            while prefix := file.read(PREFIX.size):
                _, header_bytes, body_bytes = PREFIX.unpack(prefix)
                header = json.loads(file.read(header_bytes)) | {"body": file.read(body_bytes)}
                if header["type"] in self.answers:
                    self.send(0, **self.answers[header["type"]])
                self.frames.put(header)
        self.frames.put({"type": "closed"})

    def send(self, instance, body=b"", **header):
        head = json.dumps(header).encode()
        self.stream.sendall(PREFIX.pack(instance, len(head), len(body)) + head + body)

    def until(self, kind):
        """The last frame of each type, up to one of this type."""
        seen = {}
        while kind not in seen:
            frame = self.frames.get(timeout=TIMEOUT)
            seen[frame["type"]] = frame
        return seen

    def start(self, body=b"", content_type=""):
        identity = {"session": "s", "generation": 1, "role": "flow", "workflow": "flow", "incarnation": 1}
        self.send(1, body, type="start", seed="00", now=0, content_type=content_type, **identity)

    def run_step(self):
        self.start()
        self.send(1, type="run", request=self.until("step")["step"]["request"])


class Scripted:
    def __init__(self):
        self.peers, self.refusal = queue.Queue(), None
        self.listener = socket.create_server(("127.0.0.1", 0))
        agent = pb.WorkerAgent(name="agent", address=f"127.0.0.1:{self.listener.getsockname()[1]}")
        replies = {"RegisterWorker": pb.RegisterWorkerReply(app="app"), "LocateAgents": pb.LocateAgentsReply(agents=[agent])}
        methods = {
            name: grpc.unary_unary_rpc_method_handler(lambda *_, reply=reply: reply.SerializeToString())
            for name, reply in replies.items()
        }
        service = grpc.method_handlers_generic_handler("rekindle.v1.Applications", methods)
        self.node = grpc.server(ThreadPoolExecutor(1), [service])
        self.endpoint = f"127.0.0.1:{self.node.add_insecure_port('127.0.0.1:0')}"
        self.node.start()
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self):
        with contextlib.suppress(OSError):
            for number in range(1, 100):
                stream, _ = self.listener.accept()
                attached = {"type": "attached", "connection": f"c{number}", "lease_ms": LEASE_SECONDS * 1000}
                self.peers.put(Peer(stream, self.refusal or attached))

    def peer(self):
        return self.peers.get(timeout=TIMEOUT)

    def serve(self, function, **options):
        app = rekindle.App("app")
        app.workflow(name="flow")(function)
        return app.serve(endpoints=self.endpoint, timeout=TIMEOUT, **options)


@pytest.fixture
def scripted():
    cluster = Scripted()
    yield cluster
    cluster.node.stop(0).wait()
    with cluster.listener, contextlib.suppress(OSError):
        cluster.listener.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def skip_time(monkeypatch):
    """Moves the clock of leases forward by a fraction of one."""
    real, skipped = lease.now, []
    for module in ("worker.transport.lease", "serving.agents", "serving.connection", "serving.worker"):
        monkeypatch.setattr(f"rekindle.{module}.now", lambda: real() + sum(skipped) * LEASE_SECONDS)
    yield skipped.append
    skipped.clear()


def one_step(function, **options):
    async def flow(ctx):
        await ctx.step("step", function, **options)

    return flow


def test_a_large_value_travels_both_ways(scripted):
    async def echo(ctx, data: bytes):
        return data

    data = bytes(range(256)) * 40_000
    with scripted.serve(echo, version="7", token="t"):
        peer = scripted.peer()
        peer.start(data, "application/octet-stream")
        seen = peer.until("done")
    assert seen["done"]["body"] == data
    assert (seen["attach"]["version"], seen["attach"]["authorization"]) == ("7", "Bearer t")


def test_a_refusal_is_raised(scripted):
    scripted.refusal = {"type": "close", "code": "forbidden", "message": "another app"}
    with pytest.raises(rekindle.Forbidden, match="another app"), scripted.serve(one_step(print)):
        pass


def test_a_step_is_cancelled_before_an_unrenewed_lease_expires(scripted, skip_time):
    events = queue.Queue()

    async def hang():
        events.put("began")
        try:
            await asyncio.Event().wait()
        finally:
            events.put("cancelled")

    def script():
        peer = scripted.peer()
        peer.run_step()
        assert events.get(timeout=TIMEOUT) == "began"
        skip_time(0.81)
        assert scripted.peer().until("ended")["ended"]["connection"] == "c1"
        assert events.get_nowait() == "cancelled"
        assert "complete" not in peer.until("closed")

    async def main():
        async with scripted.serve(one_step(hang)):
            await asyncio.to_thread(script)

    asyncio.run(main())


def test_a_thawed_worker_does_not_start_a_step_that_was_granted(scripted, skip_time):
    began = threading.Event()
    with scripted.serve(one_step(began.set)):
        peer = scripted.peer()
        peer.start()
        request = peer.until("step")["step"]["request"]
        skip_time(2)
        with contextlib.suppress(OSError):
            peer.send(1, type="run", request=request)
        scripted.peer().until("ended")
    assert not began.is_set()


def test_a_lost_connection_is_confirmed_only_after_its_thread_and_compensates_nothing(scripted, skip_time):
    began, finish, undone = threading.Event(), threading.Event(), threading.Event()
    with scripted.serve(one_step(lambda: began.set() or finish.wait(TIMEOUT), compensate=lambda: undone.set())):
        first = scripted.peer()
        first.run_step()
        assert began.wait(TIMEOUT)
        first.send(1, type="abort", abandoned=True)
        first.until("aborted")
        first.stream.shutdown(socket.SHUT_RDWR)
        second = scripted.peer()
        seen = second.until("renew")
        skip_time(0.2)
        assert "ended" not in seen | second.until("renew")
        finish.set()
        second.until("ended")
    assert not undone.is_set()


def test_a_role_that_blocks_keeps_the_lease_and_is_reported(scripted, skip_time):
    finish = threading.Event()

    async def blocking(ctx):
        finish.wait(TIMEOUT)

    with scripted.serve(blocking):
        peer = scripted.peer()
        peer.start()
        assert peer.until("log")["log"]["level"] == "rekindle-stall"
        for _ in range(4):
            skip_time(0.25)
            peer.send(0, type="renewed", number=peer.until("renew")["renew"]["number"])
        finish.set()
        assert "closed" not in peer.until("done")


def test_a_step_that_outlasts_the_grace_period_is_not_recorded_as_failed(scripted):
    began = threading.Event()

    async def hang():
        began.set()
        await asyncio.Event().wait()

    with scripted.serve(one_step(hang), grace=0):
        peer = scripted.peer()
        peer.answers = {"ended": peer.answers["drain"]}
        peer.run_step()
        assert began.wait(TIMEOUT)
    assert "complete" not in peer.until("closed")
