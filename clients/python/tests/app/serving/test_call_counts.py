"""The cost of a step and a session, in calls of the SDK's functions. Unlike time, their number does not depend on the machine."""

import itertools
import threading
from pathlib import Path

import pytest

import rekindle
from rekindle.worker import idle
from rekindle.worker.steps import ahead
from tools.cluster import TIMEOUT

PACKAGE = str(Path(rekindle.__file__).parent)
STEPS = 20
SESSIONS = 10


@rekindle.step(idempotent=True)
def in_thread(service, order):
    return {**order, "service": service}


@rekindle.step(idempotent=True)
async def on_loop(service, order):
    return {**order, "service": service}


@pytest.fixture
def calls(monkeypatch):
    """Those of the threads that start from now on. Python 3.12 inlines comprehensions, so they do not count.

    Nor does periodic work, which a slow machine does during every step: the sweep for idle roles, and the thread that keeps the lease.
    Each step takes the path of a quick one, however long it lasts.
    """
    monkeypatch.setattr(idle, "_SWEEP_INTERVAL", 3600)
    monkeypatch.setattr(ahead, "_MAX_EARLY_SECONDS", 3600)
    monkeypatch.setattr(ahead, "_MAX_UNREAD_STOP_SECONDS", 3600)
    names, periodic = [], set()

    def profile(frame, event, _argument):
        code = frame.f_code
        if event == "call" and code.co_filename.startswith(PACKAGE) and not code.co_name.startswith("<"):
            if code.co_name == "_report_stall":
                periodic.add(threading.current_thread())
            if threading.current_thread() not in periodic:
                names.append(code.co_name)

    earlier = threading.getprofile()
    threading.setprofile(profile)
    yield names
    threading.setprofile(earlier)


def cheapest(calls, marks):
    """A confirmation that arrives by itself adds calls between some marks."""
    return min((calls[start:end] for start, end in itertools.pairwise(marks)), key=len)


@pytest.mark.parametrize(("step", "limit"), [(in_thread, 170), (on_loop, 170)], ids=["def", "async"])
def test_a_step_stays_within_its_calls(cluster, calls, step, limit):
    app, marks = rekindle.App(f"calls-{step.__name__}"), []

    @app.workflow
    async def fulfil(ctx, order):
        for _ in range(STEPS):
            marks.append(len(calls))
            order = await step("stock", order)

    with app.serve(endpoints=cluster.endpoints) as client:
        client.start(fulfil, {"number": 1, "items": ["book"]}).result(TIMEOUT, or_paused=True)
    least = cheapest(calls, marks)
    assert limit / 2 < len(least) <= limit, least


def test_a_session_stays_within_its_calls(cluster, calls):
    app, marks, limit = rekindle.App("calls-session"), [], 105

    @app.workflow
    async def accept(ctx, order):
        marks.append(len(calls))
        return order

    with app.serve(endpoints=cluster.endpoints) as client:
        for number in range(SESSIONS):
            client.start(accept, {"number": number}).result(TIMEOUT, or_paused=True)
    least = cheapest(calls, marks)
    assert limit / 2 < len(least) <= limit, least
