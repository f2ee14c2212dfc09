"""A node treats each call of a `Batch` stream like a unary call."""

import asyncio
from pathlib import Path

import grpc
import pytest

import rekindle
from rekindle.client import apps_pb2 as pb
from rekindle.client import batching, settings
from tools.cluster import TIMEOUT, Cluster, until

APP = Path(__file__).parents[1] / "apps/mirror/mirror.py"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    directory = tmp_path_factory.mktemp("batch")
    with Cluster(directory, nodes=1, secure=True, blobs=directory / "blobs") as cluster:
        cluster.deploy(APP)
        yield cluster


@pytest.fixture(autouse=True)
def _always_stream(monkeypatch):
    monkeypatch.setattr(batching, "_UNARY_CALLS", 0)
    monkeypatch.setattr(batching, "_INTERVAL_SECONDS", 3600)
    monkeypatch.setattr(batching, "_OPENING_SECONDS", 3600)


def run(cluster, test, token, *flags):
    async def main():
        files = {"token_file": cluster.directory / token, "tls_dir": cluster.directory / "tls/client"}
        async with rekindle.AsyncClient(cluster.endpoints, timeout=TIMEOUT, **files) as client:
            await test(client)

    cluster.cli("cluster", "token", "create", token, token, "--permission", *flags)
    asyncio.run(main())


def exchange(cluster, *messages, is_authenticated=True):
    """Sends the messages, closes the stream, and returns all answers."""
    tls = cluster.directory / "tls"
    resolved = settings.resolve(cluster.endpoints, None, None, None, tls / "secret", tls / "client")
    with grpc.secure_channel(cluster.endpoints[0], resolved.tls, [("grpc.enable_http_proxy", 0)]) as channel:
        path = "/rekindle.v1.Applications/Batch"
        batch = channel.stream_stream(path, pb.AppCalls.SerializeToString, pb.AppAnswers.FromString)
        replies = batch(iter(messages), TIMEOUT, resolved.metadata if is_authenticated else ())
        return [answer for reply in replies for answer in reply.answers]


def test_each_call_is_authorized_and_audited(cluster):
    async def test(client):
        starts = [("mirror.echo", "own/1"), ("mirror.echo", "other/1"), ("absent", "own/2")]
        calls = [client.start(app, "x", id=id) for app, id in starts] + [client.session("other/1").result()]
        handle, *errors = await asyncio.gather(*calls, return_exceptions=True)
        assert [error.code for error in errors] == ["FORBIDDEN", "UNKNOWN_APP", "FORBIDDEN"]
        assert await handle.result() == "x"
        await asyncio.to_thread(cluster.cli, "cluster", "token", "revoke", "scoped")
        errors = await asyncio.gather(handle.result(), client.start("mirror.echo", id="own/3"), return_exceptions=True)
        assert [error.code for error in errors] == ["UNAUTHENTICATED"] * 2

    run(cluster, test, "scoped", "operate", "--sessions", "own/")
    audited = ['"own/1" outcome="accepted"', '"other/1" outcome="refused"', '"own/2" outcome="refused" code=NotFound']
    until(lambda: all(line in (cluster.directory / "1.log").read_text() for line in audited), "the audit lines")


def test_a_read_token_finds_no_callback_url(cluster):
    url = "http://127.0.0.1/callbacks/order/"

    async def write(client):
        assert await (await client.start("mirror.echo", url + "a" * 32, id="url")).result() == url + "a" * 32

    async def read(client):
        assert await client.session("url").result() == url + "*" * 32

    run(cluster, write, "writer", "operate")
    run(cluster, read, "reader", "read")


@pytest.mark.parametrize("size", [300 << 10, 5 << 20])
def test_a_large_result_takes_a_unary_call(cluster, size):
    async def test(client):
        assert len(await (await client.start("mirror.echo", "x" * size, id=size)).result()) == size

    run(cluster, test, f"large-{size}", "operate")
    [answer] = exchange(cluster, pb.AppCalls(calls=[{"wait": {"id": str(size)}}]))
    assert answer.too_large


def test_a_stream_is_bounded_and_a_cancelled_wait_frees_its_place(cluster):
    def waits(numbers, id="late", **more):
        return pb.AppCalls(calls=[{"number": number, "wait": {"id": id}} for number in numbers], **more)

    exchange(cluster, pb.AppCalls(calls=[{"start": {"app": "mirror.echo", "id": "late", "delay_ms": 3_600_000}}]))
    answers = exchange(cluster, waits(range(1024)), waits([2000]), waits([2001], "absent", cancelled=range(1024)))
    codes = {2000: grpc.StatusCode.UNAVAILABLE.value[0], 2001: grpc.StatusCode.NOT_FOUND.value[0]}
    assert {answer.number: answer.error.code for answer in answers} == codes
    refused = {"at most 1024": waits(range(1025)), "two calls": waits([1, 1]), "exceeds": waits([1], "x" * (1 << 20))}
    for text, message in refused.items():
        with pytest.raises(grpc.RpcError, match=text):
            exchange(cluster, message)
    with pytest.raises(grpc.RpcError, match="UNAUTHENTICATED"):
        exchange(cluster, is_authenticated=False)
