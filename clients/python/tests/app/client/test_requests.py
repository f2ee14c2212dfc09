"""Arguments of the clients, against a running cluster."""

import asyncio
from datetime import datetime, timedelta, timezone

import pytest

import rekindle
from tools.cluster import TIMEOUT

PROTOCOL = """
global protocol Till(role till, role gateway) {
  rec Next { choice at gateway { paid(Amount) from gateway to till; continue Next; } or { close() from gateway to till; } }
}
"""

APP = """
import rekindle

app = rekindle.App("till")
app.external("gateway")

@app.role()
async def till(ctx):
    amounts = []
    while (message := await ctx.receive("gateway")).label == "paid":
        amounts.append(message.payload)
    return amounts
"""


@pytest.fixture(scope="module")
def endpoints(shared_cluster, tmp_path_factory):
    directory = tmp_path_factory.mktemp("till")
    (directory / "till.scr").write_text(PROTOCOL)
    (directory / "till.py").write_text(APP)
    shared_cluster.deploy(directory / "till.py")
    return shared_cluster.endpoints


@pytest.fixture
def client(endpoints, client):
    return client


def test_a_signal_with_a_repeated_key_is_delivered_once_per_session(client, endpoints):
    async def repeat(id):
        async with rekindle.AsyncClient(endpoints) as other:
            await other.session(id).signal("gateway", "paid", 1, idempotency_key="event-1")

    for id in ("first", "second"):
        handle = client.start("till", id=id)
        for event in (1, 2, 1):
            handle.signal("gateway", "paid", event, idempotency_key=f"event-{event}")
        asyncio.run(repeat(id))
        handle.signal("gateway", "close", idempotency_key="event-1")
        assert handle.result() == [1, 2]
        handle.signal("gateway", "close", idempotency_key="event-1")


def test_a_key_is_not_used_up_before_the_session_or_by_an_earlier_run(client):
    with pytest.raises(rekindle.UnknownSession):
        client.session("late").signal("gateway", "close", idempotency_key=1)
    for _ in range(2):
        handle = client.start("till", id="late")
        handle.signal("gateway", "close", idempotency_key=1)
        assert handle.result(timeout=TIMEOUT) == []
        handle.delete()


@pytest.mark.parametrize("arguments", [("approve", True), ("approve", "yes"), ("till", "approve")])
def test_signal_in_place_of_send_names_the_right_call(client, endpoints, arguments):
    async def signal(id):
        async with rekindle.AsyncClient(endpoints) as other:
            await other.session(id).signal(*arguments)

    handle = client.start("till")
    with pytest.raises(rekindle.InvalidRequest, match=r"call `handle\.send"):
        handle.signal(*arguments)
    with pytest.raises(rekindle.InvalidRequest, match=r"call `handle\.send"):
        asyncio.run(signal(handle.id))
    handle.terminate()


def test_a_start_may_be_delayed_until_a_time(client):
    now = datetime.now(timezone.utc)
    assert client.start("till", delay=now + timedelta(days=1)).status() == "delayed"
    assert client.start("till", delay=now - timedelta(days=1)).status() != "delayed"
    with pytest.raises(rekindle.InvalidRequest, match="time zone"):
        client.start("till", delay=datetime(2030, 1, 1))


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda client: client.session("s").signal("paid", {"amount": 1}), "the label must be a string"),
        (lambda client: client.session("s").cancel(ValueError()), "the reason must be a string"),
        (lambda client: client.start("till", labels={1: "a"}), "a label's name must be a string"),
        (lambda client: client.start("till", id="\ud800"), "the id is not valid Unicode"),
        (lambda client: client.start({"amount": 1}), "the app must be a string"),
    ],
)
def test_a_wrong_argument_is_named(client, call, message):
    with pytest.raises(rekindle.InvalidRequest, match=message):
        call(client)
