"""A workflow's own retry of a step in doubt keeps its idempotency key. The conformance suite has the rules for all SDKs."""

import contextlib
import datetime
import threading
import uuid

import pytest

import rekindle
from tools.cluster import TIMEOUT, until

KEYS = []
BOOKINGS = []
LOOKED_UP = threading.Event()
RETRIED = threading.Event()


@pytest.fixture
def app():
    KEYS.clear()
    BOOKINGS.clear()
    return rekindle.App(f"retry-{uuid.uuid4().hex}")


@rekindle.step(idempotent=True)
def charge(*_):
    KEYS.append(rekindle.idempotency_key())
    if len(KEYS) == 1:
        raise ConnectionResetError
    return "receipt"


@rekindle.step(idempotent=True, varies=["note"])
def annotate(note):
    return charge.__wrapped__()


def test_a_time_budget_charges_once(app):
    @app.workflow
    async def pay(ctx):
        deadline = ctx.now() + datetime.timedelta(minutes=10)
        while ctx.now() < deadline:
            try:
                return await charge()
            except (ConnectionError, rekindle.StepTimeout):
                await ctx.sleep("4m")

    keys = {}

    def provider():
        own = keys.setdefault(rekindle.current().session, [])
        own.append(rekindle.idempotency_key())
        if len(own) == 1:
            raise ConnectionResetError
        return f"{len(set(own))} charge"

    assert rekindle.testing.run(pay, steps={charge: provider}) == "1 charge"


@pytest.mark.parametrize(("second", "keys"), [("a", 1), ("b", 2)])
def test_an_argument_that_varies_still_counts(app, cluster, second, keys):
    @app.workflow
    async def pay(ctx):
        with contextlib.suppress(ConnectionError):
            await annotate("a")
        await annotate(second)

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(pay)
        until(lambda: handle.status().finished)
        assert (len(set(KEYS)), len(handle.status().orphaned_steps)) == (keys, keys - 1)


def test_a_call_that_cannot_be_compared_pauses_before_it_runs(app, cluster):
    @app.workflow
    async def pay(ctx):
        with contextlib.suppress(ConnectionError):
            await charge(item for item in "a")
        await charge(item for item in "a")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(pay)
        info = until(lambda: (info := handle.status()).status in ("paused", "completed") and info)
        assert (info.status, len(KEYS)) == ("paused", 1)
        assert f"`rekindle session resume {handle.id}` makes the new call under a new key" in info.reason
        handle.resume()
        until(lambda: handle.status().finished)
        assert (len(set(KEYS)), [step.name for step in handle.status().orphaned_steps]) == (2, ["charge"])


def find():
    LOOKED_UP.set()
    if not BOOKINGS:
        raise rekindle.NotExecuted
    return BOOKINGS[0]


def cancel(booking):
    BOOKINGS.remove(booking)


@rekindle.step(unknown=find, compensate=cancel, timeout=1)
def book():
    KEYS.append(rekindle.idempotency_key())
    if len(KEYS) == 1:
        RETRIED.wait(TIMEOUT)
        # A lookup that did not wait for this thread would come now.
        LOOKED_UP.wait(0.5)
    BOOKINGS.append(booking := f"room {len(KEYS)}")
    return booking


def test_the_lookup_of_a_retry_waits_for_the_thread_that_has_timed_out(app, cluster):
    @app.workflow
    async def stay(ctx):
        while True:
            with contextlib.suppress(rekindle.StepTimeout, rekindle.OutcomeUnknown):
                return await book()
            RETRIED.set()

    with app.serve(endpoints=cluster.endpoints) as client:
        assert [client.start(stay).result(TIMEOUT)] == BOOKINGS


@pytest.mark.parametrize(("numbers", "status"), [((1, 2), "paused"), ((3, 2), "paused"), ((10, 20), "completed"), ((1001, 1002), "completed")])
def test_a_closure_that_may_capture_the_number_of_its_retry_pauses(app, cluster, numbers, status):
    @app.workflow
    async def pay(ctx):
        for number in numbers:
            with contextlib.suppress(ConnectionError):
                return await ctx.step("charge", lambda: charge.__wrapped__(number), idempotent=True)  # noqa: B023

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(pay)
        info = until(lambda: (info := handle.status()).status in ("paused", "completed") and info)
        assert (info.status, len(KEYS)) == (status, 1 if status == "paused" else 2)


@rekindle.step(idempotent=True)
def charge_and_count(order):
    order["tries"] += 1
    return charge.__wrapped__()


@pytest.mark.parametrize(
    ("way", "status"),
    [("step counts", "paused"), ("role counts", "paused"), ("next order", "completed"), ("next captured order", "completed")],
)
def test_a_call_with_the_changed_objects_of_a_step_in_doubt_pauses(app, cluster, way, status):
    @app.workflow
    async def pay(ctx):
        order = {"id": "a", "tries": 0}
        for _ in range(2):
            with contextlib.suppress(ConnectionError):
                if way == "next captured order":
                    return await ctx.step("charge", lambda: charge.__wrapped__(order), idempotent=True)  # noqa: B023
                return await (charge_and_count if way == "step counts" else charge)(order)
            if way == "role counts":
                order["tries"] += 1
            elif way != "step counts":
                order = {"id": "b", "tries": 0}
            # Long enough for an eviction, so that a replay has to find the objects again.
            await ctx.sleep(1.5)

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(pay)
        info = until(lambda: (info := handle.status()).status in ("paused", "completed") and info)
        assert (info.status, len(KEYS)) == (status, 1 if status == "paused" else 2)
        if status == "paused":
            handle.resume()
            until(lambda: handle.status().finished)
            assert len(set(KEYS)) == 2
