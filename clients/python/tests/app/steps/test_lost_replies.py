"""The errors of real clients are classified by what may have reached the server."""

import asyncio
import contextlib
import socket
import struct
import threading
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import aiohttp
import asyncpg
import boto3
import botocore.config
import grpc
import httpx
import httpx2
import openai
import psycopg
import psycopg2
import pytest
import requests
import sqlalchemy as sa
from sqlalchemy.ext.asyncio import create_async_engine

import rekindle
from rekindle import testing
from rekindle.worker.steps.misses import cause_of
from tools.cluster.postgres import Postgres

PATIENT = 60


def with_urllib(url, timeout):
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, b"x", timeout)


def with_httpx(url, timeout):
    httpx.post(url, timeout=httpx.Timeout(PATIENT, read=timeout), trust_env=False, verify=False).raise_for_status()


def with_httpx2(url, timeout):
    httpx2.post(url, timeout=httpx2.Timeout(PATIENT, read=timeout), trust_env=False, verify=False).raise_for_status()


def with_openai(url, timeout):
    http = httpx2.Client(trust_env=False, verify=False)
    with openai.OpenAI(base_url=url, api_key="none", max_retries=0, timeout=httpx2.Timeout(PATIENT, read=timeout), http_client=http) as client:
        client.post("/batches", cast_to=object)


def with_stripe(url, timeout):
    stripe = pytest.importorskip("stripe")
    with requests.Session() as session:
        session.trust_env = False
        http = stripe.RequestsClient(timeout=(PATIENT, timeout), session=session)
        stripe.StripeClient("none", base_addresses={"api": url}, max_network_retries=0, http_client=http).v1.charges.create()


def with_boto3(url, timeout):
    config = botocore.config.Config(read_timeout=timeout, retries={"total_max_attempts": 1}, proxies={})
    session = boto3.Session(aws_access_key_id="none", aws_secret_access_key="none", region_name="eu-west-1")
    session.client("sqs", endpoint_url=url, config=config).create_queue(QueueName="orders")


def with_requests(url, timeout):
    with requests.Session() as session:
        session.trust_env = False
        session.post(url, timeout=(PATIENT, timeout)).raise_for_status()


def with_aiohttp(url, timeout):
    async def post():
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(sock_read=timeout)) as session:
            await session.post(url, raise_for_status=True)

    asyncio.run(post())


@contextlib.contextmanager
def provider(behaviour):
    """The URL of a server that refuses, never answers, or reads a request and then closes or resets the connection or sends a status."""

    def hang_up():
        with listener.accept()[0] as connection:
            connection.recv(1 << 16)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", behaviour == "reset", 0))
            if isinstance(behaviour, int):
                connection.sendall(b"HTTP/1.1 %d Failed\r\nConnection: close\r\nContent-Length: 2\r\n\r\n{}" % behaviour)
                while connection.recv(1 << 16):
                    pass

    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        if behaviour != "refuse":
            listener.listen()
        if behaviour not in ("refuse", "silent"):
            threading.Thread(target=hang_up, daemon=True).start()
        yield f"http://127.0.0.1:{listener.getsockname()[1]}/"


@pytest.mark.parametrize("post", [with_urllib, with_httpx, with_httpx2, with_requests, with_aiohttp, with_openai, with_stripe, with_boto3])
@pytest.mark.parametrize(
    ("behaviour", "cause"),
    [("refuse", "raised"), ("silent", "unsure"), ("close", "unsure"), ("reset", "unsure"), (504, "unsure"), (402, "raised"), (503, "raised")],
)
def test_a_request_that_has_reached_the_server_is_in_doubt(post, behaviour, cause):
    with provider(behaviour) as url, pytest.raises(Exception) as caught:  # noqa: PT011
        post(url, 0.2 if behaviour == "silent" else PATIENT)
    assert cause_of(caught.value) == cause, repr(caught.value)


def test_a_timeout_of_connecting_is_a_plain_failure(monkeypatch):
    def time_out(*_):
        raise TimeoutError

    monkeypatch.setattr(socket.socket, "connect", time_out)
    for post in (with_urllib, with_httpx, with_httpx2, with_requests, with_openai, with_boto3):
        with provider("refuse") as url, pytest.raises(Exception) as caught:  # noqa: PT011
            post(url, PATIENT)
        assert cause_of(caught.value) == "raised", repr(caught.value)


def cause_of_call(function, *arguments):
    with pytest.raises(Exception) as caught:  # noqa: PT011
        function(*arguments)
    return cause_of(caught.value)


@contextlib.contextmanager
def redis_server(answer):
    """The URL of a server that accepts a client's greeting, and gives this answer to INCRBY. Without one, it hangs up."""

    def serve():
        with listener.accept()[0] as connection, contextlib.suppress(OSError):
            while request := connection.recv(1 << 16):
                if b"INCRBY" in request and answer is None:
                    return
                connection.sendall(answer if b"INCRBY" in request else b"+OK\r\n" * request.count(b"*"))

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"redis://127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.parametrize("is_async", [False, True])
def test_redis_is_in_doubt_only_once_it_has_sent_the_command(is_async):
    redis = pytest.importorskip("redis")

    def increment(url, timeout=PATIENT):
        client = (redis.asyncio if is_async else redis).from_url(url.replace("http", "redis"), socket_timeout=timeout, protocol=2)
        return asyncio.run(client.incr("orders")) if is_async else client.incr("orders")

    for answer, cause in (None, "unsure"), (b"-WRONGTYPE no number\r\n", "raised"), (b"-LOADING wait\r\n", "raised"):
        with redis_server(answer) as url:
            assert cause_of_call(increment, url) == cause, answer
    with redis_server(b"") as url:
        assert cause_of_call(increment, url, 2) == "unsure"
    for behaviour in ("refuse", "close"):
        with provider(behaviour) as url:
            assert cause_of_call(increment, url) == "raised", behaviour


def test_the_code_of_a_mysql_error_decides():
    pymysql = pytest.importorskip("pymysql")
    errors = pymysql.OperationalError(2013, "lost"), pymysql.OperationalError(1213, "deadlock"), pymysql.IntegrityError(1062, "duplicate")
    assert list(map(cause_of, errors)) == ["unsure", "raised", "raised"]
    with provider("refuse") as url:
        assert cause_of_call(lambda: pymysql.connect(host="127.0.0.1", port=urllib.parse.urlsplit(url).port)) == "raised"


def with_psycopg(url, statement, driver=psycopg):
    with contextlib.closing(driver.connect(url)) as connection:
        connection.cursor().execute(statement)


def with_psycopg2(url, statement):
    with_psycopg(url, statement, psycopg2)


def with_asyncpg(url, statement):
    async def execute():
        connection = await asyncpg.connect(url)
        try:
            await connection.execute(statement)
        finally:
            connection.terminate()

    asyncio.run(execute())


def with_sqlalchemy(url, statement):
    async def execute():
        engine = create_async_engine(sa.make_url(url).set(drivername="postgresql+asyncpg"), poolclass=sa.NullPool)
        async with engine.connect() as connection:
            await connection.exec_driver_sql(statement)

    asyncio.run(execute())


DRIVERS = [with_psycopg, with_psycopg2, with_asyncpg, with_sqlalchemy]


@pytest.mark.parametrize("execute", DRIVERS)
@pytest.mark.parametrize("behaviour", ["refuse", "close", "reset"])
def test_a_database_that_never_got_a_statement_is_a_plain_failure(execute, behaviour):
    with provider(behaviour) as url:
        assert cause_of_call(execute, url.replace("http://", "postgresql://shop@") + "shop", "SELECT 1") == "raised"


@pytest.fixture(scope="module")
def database():
    with Postgres() as server:
        yield server.create_database()


@contextlib.contextmanager
def cutting_proxy(url):
    """The URL of a proxy to the database, which closes the client's connection once it has passed on a statement with `cut`."""
    target = sa.make_url(url)

    def forward(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if b"'cut'" in data:
                    source.shutdown(socket.SHUT_RDWR)
                sink.sendall(data)
            sink.shutdown(socket.SHUT_RDWR)

    def serve():
        with listener.accept()[0] as client, socket.create_connection((target.host, target.port)) as server:
            threading.Thread(target=forward, args=(server, client), daemon=True).start()
            forward(client, server)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield target.set(port=listener.getsockname()[1]).render_as_string(hide_password=False)


@pytest.mark.slow
@pytest.mark.parametrize("execute", DRIVERS)
@pytest.mark.parametrize(
    ("statement", "cause"),
    [
        ("SELECT 'cut'", "unsure"),
        ("SELECT pg_terminate_backend(pg_backend_pid())", "unsure"),
        ("SELECT pg_cancel_backend(pg_backend_pid()), pg_sleep(60)", "raised"),
        ("SELECT 1 / 0", "raised"),
    ],
)
def test_a_statement_is_in_doubt_if_its_connection_is_lost(database, execute, statement, cause):
    with cutting_proxy(database) as url:
        assert cause_of_call(execute, url, statement) == cause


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
        (chained(rekindle.NotExecuted(), TimeoutError()), "raised"),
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


def test_a_failed_saga_undoes_a_charge_that_a_gateway_has_not_confirmed() -> None:
    def charge_once() -> str:
        if not LEDGER:
            LEDGER.append("charge")
            with provider(504) as url:
                with_openai(url, PATIENT)
        return "receipt"

    async def main(ctx: rekindle.Context) -> None:
        try:
            await ctx.step("charge", charge_once, idempotent=True, compensate=lambda receipt: LEDGER.append(f"refund {receipt}"))
        except Exception:
            raise rekindle.TerminalError("no payment") from None

    LEDGER.clear()
    with pytest.raises(rekindle.SessionFailed, match="no payment"):
        testing.run(rekindle.App("lost").workflow(main))
    assert LEDGER == ["charge", "refund receipt"]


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
