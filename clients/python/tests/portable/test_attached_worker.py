"""An attached worker against a scripted node and agent, which need no Linux binary and can withhold any answer."""

import asyncio
import contextlib
import json
import queue
import socket
import subprocess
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
DRAINED = {"type": "close", "code": "drained", "message": ""}


class Peer:
    """The agent's end of one connection. It answers `attach` and `drain`, and queues the other frames."""

    def __init__(self, stream, greeting, drains):
        self.stream, self.frames = stream, queue.Queue()
        self.answers = {"attach": greeting} | ({"drain": DRAINED} if drains else {})
        self.is_greeted = threading.Event()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        with self.stream, self.stream.makefile("rb") as file, contextlib.suppress(OSError):
            while prefix := file.read(PREFIX.size):
                _, header_bytes, body_bytes = PREFIX.unpack(prefix)
                header = json.loads(file.read(header_bytes)) | {"body": file.read(body_bytes)}
                if header["type"] in self.answers:
                    self.send(0, **self.answers[header["type"]])
                self.is_greeted.set()
                self.frames.put(header)
        self.frames.put({"type": "closed"})

    def send(self, instance, body=b"", /, **header):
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
        ledger = {"matching": {}, "reference": 1, "priority": 0}
        self.send(1, body, type="start", seed="00", now=0, content_type=content_type, ledger=ledger, **identity)

    def run_step(self, **fields):
        self.start()
        self.send(1, type="run", request=self.until("step")["step"]["request"], **fields)

    def grant_step(self, **fields):
        self.run_step(grant="g", takeover_ms=10_000 * LEASE_SECONDS, **fields)

    def reclaim(self, grant="g", streamed=0):
        self.send(0, type="reclaim", instance=7, attempts=[{"grant": grant, "request": 1, "streamed": streamed}])


class Scripted:
    def __init__(self):
        self.peers, self.refusal = queue.Queue(), None
        self.features, self.drains = {}, True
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
                attached = {"type": "attached", "connection": f"c{number}", "lease_ms": LEASE_SECONDS * 1000, **self.features}
                self.peers.put(Peer(stream, self.refusal or attached, self.drains))

    def peer(self):
        peer = self.peers.get(timeout=TIMEOUT)
        assert peer.is_greeted.wait(TIMEOUT)
        return peer

    def reconnect(self, peer):
        peer.stream.shutdown(socket.SHUT_RDWR)
        return self.peer()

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
    for module in ("worker.transport.lease", "serving.agents", "serving.attempts", "serving.connection", "serving.worker"):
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
        assert "in blocking" in peer.until("blocked")["blocked"]["text"]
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


def test_a_granted_attempt_outlasts_its_connection_inside_its_suspended_role(scripted):
    finish, events = threading.Event(), queue.Queue()

    def talk(ctx):
        ctx.stream_sync(0)
        finish.wait(TIMEOUT)
        ctx.stream_sync(1)
        events.put("returned")
        return 42

    async def flow(ctx):
        with contextlib.ExitStack() as stack:
            stack.callback(events.put, "closed")
            await ctx.step("talk", talk, ctx)

    with scripted.serve(flow):
        peer = scripted.peer()
        process = peer.until("attach")["attach"]["process"]
        peer.grant_step()
        peer.until("stream")
        for streamed in (1, 0):
            peer = scripted.reconnect(peer)
            assert peer.until("attach")["attach"]["process"] == process
            peer.reclaim(streamed=streamed)
            finish.set()
            assert int(peer.until("stream")["stream"]["body"]) == streamed
            assert peer.until("complete")["complete"]["body"] == b"42"
        assert [events.get(timeout=TIMEOUT) for _ in range(2)] == ["returned", "closed"]
        peer.reclaim("never received")
        assert not peer.until("unfinished")["unfinished"]["started"]


def test_a_stream_without_an_agent_needs_no_credit_and_keeps_its_last_items(scripted):
    ended = threading.Event()

    async def flow(ctx):
        async def talk():
            for _ in range(12):
                await ctx.stream(bytes(1 << 20))
            ended.set()

        await ctx.step("talk", talk)

    with scripted.serve(flow):
        peer = scripted.peer()
        peer.grant_step()
        peer.until("stream")
        peer = scripted.reconnect(peer)
        assert ended.wait(TIMEOUT)
        peer.reclaim()
        assert peer.until("complete")["skipped"]["next"] == 5


@pytest.mark.parametrize("cause", ["takeover", "abort"])
def test_an_attempt_without_a_connection_is_cancelled_and_has_not_failed(scripted, skip_time, cause):
    began, cancelled = threading.Event(), threading.Event()

    async def hang():
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    with scripted.serve(one_step(hang)):
        scripted.peer().grant_step()
        assert began.wait(TIMEOUT)
        skip_time(9.5)
        peer = scripted.peer()
        assert "ended" not in peer.until("renew") and not cancelled.is_set()
        if cause == "takeover":
            skip_time(0.31)
            assert cancelled.wait(TIMEOUT)
        peer.reclaim()
        peer.send(7, type="abort")
        seen = peer.until("aborted")
        assert seen["unfinished"]["started"] and "complete" not in seen


def test_a_worker_that_shuts_down_reconnects_to_hand_over_its_attempt(scripted):
    began, finish = threading.Event(), threading.Event()
    serving = scripted.serve(one_step(lambda: began.set() or finish.wait(TIMEOUT)), grace=TIMEOUT)

    def agent(peer):
        peer.until("drain")
        peer = scripted.reconnect(peer)
        peer.until("drain")
        peer.reclaim()
        finish.set()
        seen = peer.until("complete")
        peer.send(0, **DRAINED)
        return seen["complete"]["outcome"]

    scripted.drains = False
    with ThreadPoolExecutor() as pool, serving:
        peer = scripted.peer()
        peer.grant_step()
        assert began.wait(TIMEOUT)
        outcome = pool.submit(agent, peer)
    assert outcome.result() == "ok"


@pytest.mark.parametrize(
    ("error", "idempotent", "frame"),
    [
        (OSError("the pool is closed"), True, "unfinished"),
        (OSError("declined"), False, "complete"),
        (rekindle.TerminalError("declined"), True, "complete"),
        (subprocess.CalledProcessError(-15, "convert"), False, "unfinished"),
        (subprocess.CalledProcessError(1, "convert"), False, "complete"),
    ],
)
def test_a_failure_during_a_shutdown_is_an_interruption_if_repeatable_or_signalled(scripted, error, idempotent, frame):
    def fail():
        peer.until("drain")
        raise error

    scripted.drains = False
    with scripted.serve(one_step(fail, idempotent=idempotent), grace=TIMEOUT):
        peer = scripted.peer()
        peer.answers |= {"complete": DRAINED, "unfinished": DRAINED}
        peer.grant_step()
    assert peer.until("closed").keys() & {"complete", "unfinished"} == {frame}


def test_a_large_value_travels_in_parts_between_renewals(scripted):
    async def echo(ctx, data: bytes):
        return data

    data, scripted.features = bytes(range(256)) * 4000, {"parts": True}
    with scripted.serve(echo):
        peer = scripted.peer()
        peer.send(0, data[:500_000], type="part")
        peer.start(data[500_000:], "application/octet-stream")
        received, confirmed = b"", 0
        while (frame := peer.frames.get(timeout=TIMEOUT))["type"] != "done":
            received += frame["body"]
            assert len(received) - confirmed <= 64 << 10
            if frame["type"] == "renew":
                confirmed = len(received)
                peer.send(0, type="renewed", number=frame["number"])
    assert received and received + frame["body"] == data


def test_a_role_whose_thread_outlasts_the_grace_period_is_not_logged_as_failed(scripted, caplog):
    began, finish = threading.Event(), threading.Event()
    with scripted.serve(one_step(lambda: began.set() or finish.wait(TIMEOUT)), grace=0):
        scripted.peer().grant_step()
        assert began.wait(TIMEOUT)
    finish.set()
    assert "failed" not in caplog.text
