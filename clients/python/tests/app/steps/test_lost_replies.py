"""The errors of real clients are classified by what may have reached the server."""

import asyncio
import contextlib
import socket
import struct
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import aiohttp
import grpc
import httpx
import pytest
import requests

import rekindle
from rekindle import testing
from rekindle.worker.steps.misses import cause_of

PATIENT = 60


def with_urllib(url, timeout):
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b"x", timeout)


def with_httpx(url, timeout):
    httpx.post(url, timeout=httpx.Timeout(PATIENT, read=timeout), trust_env=False, verify=False)


def with_requests(url, timeout):
    with requests.Session() as session:
        session.trust_env = False
        session.post(url, timeout=(PATIENT, timeout))


def with_aiohttp(url, timeout):
    async def post():
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(sock_read=timeout)) as session:
            await session.post(url)

    asyncio.run(post())


@contextlib.contextmanager
def provider(behaviour):
    """The URL of a server that refuses, never answers, or reads a request and then closes or resets the connection."""

    def hang_up():
        with listener.accept()[0] as connection:
            connection.recv(1 << 16)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", behaviour == "reset", 0))

    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        if behaviour != "refuse":
            listener.listen()
        if behaviour in ("close", "reset"):
            threading.Thread(target=hang_up, daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}/"


@pytest.mark.parametrize("post", [with_urllib, with_httpx, with_requests, with_aiohttp])
@pytest.mark.parametrize(("behaviour", "cause"), [("refuse", "raised"), ("silent", "unsure"), ("close", "unsure"), ("reset", "unsure")])
def test_a_request_that_has_reached_the_server_is_in_doubt(post, behaviour, cause):
    with provider(behaviour) as url, pytest.raises(Exception) as caught:  # noqa: PT011
        post(url, 0.2 if behaviour == "silent" else PATIENT)
    assert cause_of(caught.value) == cause, repr(caught.value)


def test_a_timeout_of_connecting_is_a_plain_failure(monkeypatch):
    def time_out(*_):
        raise TimeoutError

    monkeypatch.setattr(socket.socket, "connect", time_out)
    for post in (with_urllib, with_httpx, with_requests):
        with pytest.raises(Exception) as caught:  # noqa: PT011
            post("http://127.0.0.1:1/", PATIENT)
        assert cause_of(caught.value) == "raised", repr(caught.value)


@pytest.mark.parametrize(("code", "cause"), [(grpc.StatusCode.DEADLINE_EXCEEDED, "unsure"), (grpc.StatusCode.NOT_FOUND, "raised")])
def test_the_code_of_a_grpc_error_decides(code, cause):
    method = grpc.unary_unary_rpc_method_handler(lambda _, context: context.abort(code, "timed out"))
    server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("Bank", {"Charge": method})])
    address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
    server.start()
    with grpc.insecure_channel(address, [("grpc.enable_http_proxy", 0)]) as channel, pytest.raises(grpc.RpcError) as caught:
        channel.unary_unary("/Bank/Charge")(b"")
    server.stop(None)
    assert cause_of(caught.value) == cause


def chained(error, cause=None, context=None, is_suppressed=False):
    error.__context__ = context
    if cause is not None or is_suppressed:
        error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        (ValueError("the connection was reset after a timeout"), "raised"),
        (socket.gaierror(), "raised"),
        (ConnectionError(), "unsure"),
        (chained(ConnectionError(), socket.gaierror()), "raised"),
        (chained(RuntimeError(), httpx.ReadTimeout("")), "unsure"),
        (chained(RuntimeError(), context=TimeoutError()), "unsure"),
        (chained(RuntimeError(), context=TimeoutError(), is_suppressed=True), "raised"),
        (chained(httpx.ConnectTimeout(""), TimeoutError()), "raised"),
        (chained(httpx.ConnectError(""), context=httpx.ReadTimeout("")), "unsure"),
        (chained(ConnectionResetError(), context=ConnectionRefusedError()), "unsure"),
        (chained(rekindle.TerminalError("failed"), TimeoutError()), "unsure"),
        (rekindle.TerminalError("declined"), "terminal"),
    ],
    ids=repr,
)
def test_the_whole_chain_of_causes_counts(error, cause):
    assert cause_of(error) == cause


@pytest.mark.parametrize(("arrives", "events"), [(True, ["call", "charge", "lookup"]), (False, ["call", "lookup", "call", "charge"])])
def test_the_retry_after_a_lost_connection_begins_with_the_lookup(arrives: bool, events: list[str]) -> None:
    async def main(ctx: rekindle.Context) -> str:
        return await ctx.step("charge", charge, arrives, unknown=find_charge, retry=rekindle.Retry(attempts=3))

    LEDGER.clear()
    assert testing.run(rekindle.App("lost").workflow(main)) == "receipt"
    assert events == LEDGER


LEDGER: list[str] = []


def charge(arrives: bool) -> str:
    is_first = not LEDGER
    LEDGER.extend(["call", "charge"] if arrives or not is_first else ["call"])
    if is_first:
        raise ConnectionResetError
    return "receipt"


def find_charge(_: bool) -> str:
    LEDGER.append("lookup")
    if "charge" not in LEDGER:
        raise rekindle.NotExecuted
    return "receipt"
