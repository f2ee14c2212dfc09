"""The clients against scripted gRPC servers."""

import asyncio
import contextlib
import runpy
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import grpc
import pytest
from google.protobuf import descriptor_pb2
from google.protobuf.any_pb2 import Any
from google.protobuf.duration_pb2 import Duration

import rekindle
from rekindle.client import apps_pb2 as pb
from tools.cluster import ROOT

PROTOS = ROOT / "proto" / "proto"


def field(number, content):
    if len(content) > 127:
        return bytes([number << 3 | 2, len(content) & 127 | 128, len(content) >> 7]) + content
    return bytes([number << 3 | 2, len(content)]) + content


def reject(context, reason, leader=None, retry_after=None):
    info = field(1, reason.encode())
    if leader:
        info += field(3, field(1, b"leader_endpoint") + field(2, leader.encode()))
    details = [Any(type_url="type.googleapis.com/google.rpc.ErrorInfo", value=info)]
    if retry_after:
        delay = field(1, Duration(seconds=retry_after).SerializeToString())
        details.append(Any(type_url="type.googleapis.com/google.rpc.RetryInfo", value=delay))
    status = b"".join(field(3, detail.SerializeToString()) for detail in details)
    context.set_trailing_metadata([("grpc-status-details-bin", status)])
    context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"rejected with {reason}")


def payload(text):
    return pb.Payload(content_type="application/json", data=text.encode())


@pytest.fixture
def serve():
    servers = []

    def start(**functions):
        handlers = {}
        for name, function in functions.items():
            method = pb.DESCRIPTOR.services_by_name["Applications"].methods_by_name[name]
            wrap = grpc.unary_stream_rpc_method_handler if name == "Stream" else grpc.unary_unary_rpc_method_handler
            handlers[name] = wrap(
                function, getattr(pb, method.input_type.name).FromString, lambda m: m.SerializeToString()
            )
        server = grpc.server(
            ThreadPoolExecutor(4), [grpc.method_handlers_generic_handler("rekindle.v1.Applications", handlers)]
        )
        port = server.add_insecure_port("127.0.0.1:0")
        server.start()
        servers.append(server)
        return f"127.0.0.1:{port}"

    yield start
    for server in servers:
        server.stop(0).wait()


@pytest.fixture
def dead():
    """An endpoint that refuses connections."""
    with contextlib.closing(socket.socket()) as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def test_the_stubs_match_the_proto_file(tmp_path):
    protoc = [
        sys.executable,
        "-m",
        "grpc_tools.protoc",
        f"-I{PROTOS}",
        f"-o{tmp_path / 'set'}",
        "rekindle/v1/apps.proto",
    ]
    subprocess.run(protoc, check=True)
    (expected,) = descriptor_pb2.FileDescriptorSet.FromString((tmp_path / "set").read_bytes()).file
    for message in expected.message_type:
        for part in (message, *message.nested_type):
            for member in part.field:
                member.ClearField("json_name")
    actual = descriptor_pb2.FileDescriptorProto.FromString(pb.DESCRIPTOR.serialized_pb)
    assert actual == expected, "run `python clients/python/generate_stubs.py`"


def test_the_typescript_messages_match_the_proto_file():
    generator = runpy.run_path(str(PROTOS.parents[1] / "clients" / "typescript" / "generate_stubs.py"))
    assert generator["OUTPUT"].read_text() == generator["generate"](), "run `python clients/python/generate_stubs.py`"


def test_a_call_finds_the_leader_and_repeats_the_same_request(serve, dead, monkeypatch, tmp_path):
    requests = []

    def signal(request, context):
        assert dict(context.invocation_metadata())["authorization"] == "Bearer abc"
        requests.append(request)
        return reject(context, "OVERLOADED") if len(requests) < 2 else pb.AppSignalReply()

    leader = serve(Signal=signal)
    follower = serve(Signal=lambda _, context: reject(context, "NOT_LEADER", leader))
    (tmp_path / "token").write_text("abc\n")
    monkeypatch.setenv("REKINDLE_TOKEN_FILE", str(tmp_path / "token"))
    monkeypatch.setenv("REKINDLE_ENDPOINTS", f"{dead}, {follower}")
    with rekindle.Client() as client:
        client.session("s").signal("manager", "approve", {"by": "ann"})
    assert requests[0] == requests[1] and len(requests[0].request_id) == 16


def test_a_call_that_is_refused_until_its_timeout_reports_the_refusal(serve):
    def signal(_request, context):
        threading.Event().wait(0.05)
        return reject(context, "DISK_FULL")

    with rekindle.Client(serve(Signal=signal), timeout=2) as client, pytest.raises(rekindle.ClientError) as raised:
        client.session("s").signal("manager", "approve")
    assert raised.value.code == "DISK_FULL"


@pytest.mark.parametrize(("reason", "connections"), [("NOT_LEADER", 3), ("OUTCOME_UNKNOWN", 3), ("OVERLOADED", 1)])
@pytest.mark.parametrize("is_async", [False, True])
def test_a_retry_has_a_new_connection_unless_the_node_is_only_busy(serve, reason, connections, is_async):
    peers = []

    def start(_request, context):
        peers.append(context.peer())
        return reject(context, reason) if len(peers) < 3 else pb.AppStartReply(created=True)

    async def start_twice():
        async with rekindle.AsyncClient(endpoint) as client:
            return [await client.start("app"), await client.start("app")]

    endpoint = serve(Start=start)
    if is_async:
        asyncio.run(start_twice())
    else:
        with rekindle.Client(endpoint) as client:
            client.start("app")
            client.start("app")
    assert len(peers) == 4 and len(set(peers)) == connections and peers[3] == peers[2]


def test_a_connection_that_has_failed_a_call_still_carries_its_other_calls(serve):
    waits, rejections, is_waiting, may_finish = [], ["NOT_LEADER"], threading.Event(), threading.Event()

    def wait(request, _context):
        waits.append(request.id)
        is_waiting.set()
        may_finish.wait()
        return pb.AppSession(id=request.id, status=pb.APP_STATUS_COMPLETED, result=payload("7"))

    def start(_request, context):
        return reject(context, rejections.pop()) if rejections else pb.AppStartReply(created=True)

    with rekindle.Client(serve(Start=start, Wait=wait)) as client, ThreadPoolExecutor(1) as threads:
        result = threads.submit(client.session("s").result)
        is_waiting.wait()
        client.start("app")
        may_finish.set()
        assert (result.result(), waits) == (7, ["s"])


def test_calls_skip_the_relay_once_the_leader_is_known(serve):
    def relay(_request, context):
        context.send_initial_metadata([("rekindle-leader", leader)])
        return pb.AppStartReply(created=True)

    async def start_twice():
        async with rekindle.AsyncClient(endpoints) as client:
            return [(await client.start("app")).created for _ in range(2)]

    leader = serve(Start=lambda *_: pb.AppStartReply(created=False))
    endpoints = [serve(Start=relay), leader]
    with rekindle.Client(endpoints) as client:
        assert [client.start("app").created for _ in range(2)] == asyncio.run(start_twice()) == [True, False]


def test_rejections_are_typed(serve):
    with rekindle.Client(serve(Start=lambda request, context: reject(context, request.app, retry_after=7))) as client:
        for error in (rekindle.QueueFull, rekindle.UnknownApp, rekindle.SessionExists):
            with pytest.raises(error) as caught:
                client.start(error.code)
            assert (caught.value.code, caught.value.retry_after) == (error.code, 7)
        with pytest.raises(rekindle.PayloadTooLarge, match="256 MiB"):
            client.start("app", bytes(257 << 20))


def test_an_unreachable_cluster_is_named(dead):
    with rekindle.Client(dead, timeout=0.1) as client:
        with pytest.raises(rekindle.Unavailable, match=dead):
            client.session("s").result()
        with pytest.raises(TimeoutError):
            client.session("s").result(timeout=0.1)


def test_a_session_without_a_result_raises_its_reason(serve):
    session = pb.AppSession(id="s", status=pb.APP_STATUS_TIMED_OUT, reason="too slow", input=payload("{"))
    with rekindle.Client(serve(Wait=lambda *_: session)) as client, pytest.raises(rekindle.SessionTimedOut) as caught:
        client.session("s").result()
    assert (caught.value.code, caught.value.reason, caught.value.session) == ("TIMED_OUT", "too slow", "timed_out")


def test_a_stream_resumes_and_retracts_replaced_values(serve):
    def stream(request, context):
        if request.after == 0:
            yield pb.AppStreamEvent(cursor=1, index=0, payload=payload('"a"'))
            yield pb.AppStreamEvent(cursor=2, index=1, payload=payload('"b"'))
            reject(context, "NOT_LEADER")
        yield pb.AppStreamEvent(cursor=3, index=1, payload=payload('"c"'))

    with rekindle.Client(serve(Stream=stream)) as client:
        events = [(event.value, event.retracted, event.index) for event in client.session("s").stream()]
    assert events == [("a", False, 0), ("b", False, 1), (None, True, 1), ("c", False, 1)]


def test_the_async_client_pages_lazily(serve):
    tokens = []

    def pages(request, _context):
        assert list(request.status) == [pb.APP_STATUS_COMPLETED]
        tokens.append(request.page_token)
        sessions = [] if request.page_token == "x" else [pb.AppSession(id=request.page_token, status=request.status[0])]
        return pb.AppListReply(sessions=sessions, next_page_token={"": "x", "x": "y"}.get(request.page_token))

    async def test():
        async with rekindle.AsyncClient(serve(List=pages)) as client:
            sessions = client.list(status="completed")
            assert ((await anext(sessions)).status, tokens) == ("completed", [""])
            assert [session.id for session in await sessions] == ["y"]

    asyncio.run(test())


def test_the_async_client_outlives_an_event_loop(serve):
    client = rekindle.AsyncClient(serve(Start=lambda *_: pb.AppStartReply(created=True)))
    assert [asyncio.run(client.start("app")).created for _ in range(2)] == [True, True]
    asyncio.run(client.close())


def test_both_clients_have_the_same_methods():
    for blocking, asynchronous in [(rekindle.Client, rekindle.AsyncClient), (rekindle.Handle, rekindle.AsyncHandle)]:
        assert {n for n in dir(blocking) if n[0] != "_"} == {n for n in dir(asynchronous) if n[0] != "_"}


def test_the_async_client_has_the_docstrings_of_the_blocking_one():
    for blocking, asynchronous in [(rekindle.Client, rekindle.AsyncClient), (rekindle.Handle, rekindle.AsyncHandle)]:
        for name in (name for name in vars(blocking) if name[0] != "_"):
            assert getattr(asynchronous, name).__doc__ == getattr(blocking, name).__doc__, name


def test_a_range_ends_even_if_the_node_ignores_that(serve):
    page = pb.AppListReply(sessions=[pb.AppSession(id=str(ms), started_ms=ms, status=pb.APP_STATUS_RUNNING) for ms in (3000, 2000, 1999)])
    endpoint, until = serve(List=lambda *_: page), datetime.fromtimestamp(2, timezone.utc)

    async def listed():
        async with rekindle.AsyncClient(endpoint) as client:
            return await client.list(until=until)

    with rekindle.Client(endpoint) as client:
        assert [it.id for it in client.list(until=until)] == [it.id for it in asyncio.run(listed())] == ["1999"]


def test_only_a_bare_number_is_a_unix_time(serve):
    ranges = []
    endpoint = serve(List=lambda request, _: ranges.append((request.since_ms, request.until_ms)) or pb.AppListReply())
    with rekindle.Client(endpoint) as client:
        for time in ("36500d", timedelta.max, 1_800_000_000):
            list(client.list(since=time, until=time))
        with pytest.raises(ValueError, match="use a datetime"):
            list(client.list(since="2027-01-03"))
    assert ranges == [(0, 1), (0, 1), (1_800_000_000_000, 1_800_000_000_000)]


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def test_a_token_file_is_read_as_windows_saves_it(serve, tmp_path, encoding: str) -> None:
    def start(_request: pb.AppStartRequest, context: grpc.ServicerContext) -> pb.AppStartReply:
        return pb.AppStartReply(created=dict(context.invocation_metadata())["authorization"] == "Bearer abc")

    (tmp_path / "token").write_bytes("abc\r\n".encode(encoding))
    with rekindle.Client(serve(Start=start), token_file=tmp_path / "token") as client:
        assert client.start("app").created
