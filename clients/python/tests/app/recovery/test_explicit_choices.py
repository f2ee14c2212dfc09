"""No command of an operator repeats an effect or reuses an answer unless a flag names it."""

import uuid
from collections import defaultdict

import httpx
import pytest
from helpers import APPS

import rekindle
from rekindle import InvalidRequest
from tools.cluster import TIMEOUT, Dev, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")

app = rekindle.App(f"choices-{uuid.uuid4().hex}", max_restarts=0)
PRICES = defaultdict(lambda: 9)
PAID = defaultdict(list)
URLS = defaultdict(list)


@rekindle.step(readonly=True)
async def quote(order: str) -> int:
    return PRICES[order]


@rekindle.step(idempotent=True)
async def mail(order: str, url: str) -> int:
    URLS[order].append(url)
    return PRICES[order]


@rekindle.step(idempotent=True)
async def pay(order: str, cents: int) -> None:
    PAID[order].append(cents)


@app.workflow
async def charged(ctx):
    await pay(ctx.session, await quote(ctx.session))
    await ctx.output("paid")
    await ctx.signal("end")


@app.workflow
async def approved(ctx):
    cents = await quote(ctx.session)
    await ctx.signal("approve")
    await ctx.signal("end", about=cents)


@app.workflow
async def asked(ctx):
    approval = ctx.callback(bool)
    cents = await mail(ctx.session, approval.url)
    await approval
    await ctx.signal("end", about=cents)


@app.workflow
async def billing(ctx, job: list):
    approval = ctx.callback(bool)
    await mail(job[0], approval.url)
    await approval
    await pay(*job)


@app.workflow
async def ticket(ctx):
    cents = await quote(ctx.session)
    await ctx.call(billing, [ctx.session, cents // 10], key="billing")


@pytest.fixture(scope="module")
def cluster():
    """It has the HTTP API, which serves the URLs."""
    with Dev(APPS / "links" / "links.py") as running:
        yield running


@pytest.fixture(scope="module")
def admin(cluster):
    with app.serve(endpoints=cluster.endpoints) as client:
        yield client


def asks(handle, label, about=None):
    return until(lambda: [it for it in handle.status().questions if (it.label, it.payload) == (label, about)])[0]


def pause(handle):
    return until(lambda: (info := handle.status()) == "paused" and info.reason)


def post(url, body):
    return httpx.post(url, json=body, trust_env=False, timeout=TIMEOUT)


def waiting_child(admin, parent):
    """The child and its link."""
    [url] = until(lambda: URLS[parent.id])
    [child] = admin.list(labels={"parent": parent.id})
    asks(handle := admin.session(child.id), "callback")
    return handle, url


def test_every_interface_refuses_a_rewind_past_a_charge_and_an_output(admin, cluster):
    handle = admin.start(charged)
    first = asks(handle, "end")
    with pytest.raises(InvalidRequest, match=r"(?s)cannot undo: `pay`.*`--confirm pay`.*`--confirm output`"):
        handle.rewind(step="quote")
    assert "`--confirm output`" in cluster.cli("session", "rewind", handle.id, "--step=quote", "--confirm=pay", status=1).stderr
    route = f"{cluster.web}/api/v1/sessions/{handle.id}/rewind"
    refusal = post(route, {"step": "quote", "confirm": ["output"]})
    assert refusal.status_code == 400 and "`--confirm pay`" in refusal.text
    assert (handle.status().rollbacks, asks(handle, "end").number) == ([], first.number)

    assert post(route, {"step": "quote", "confirm": ["pay", "output"]}).status_code == 200
    until(lambda: PAID[handle.id] == [9, 9])


@pytest.mark.parametrize("choice", ["keep", "ask_again"])
def test_a_rewind_needs_a_choice_for_an_approval(admin, choice):
    handle = admin.start(approved)
    handle.send("approve")
    asks(handle, "end", 9)
    PRICES[handle.id] = 900
    assert [(it.name, it.fate) for it in handle.rewind(step="quote", dry_run=True).steps][-1] == ("approve", "undecided")
    with pytest.raises(InvalidRequest, match="`--keep approve` if that answer still counts, or else `--ask-again approve`"):
        handle.rewind(step="quote")
    handle.rewind(step="quote", **{choice: ["approve"]})
    if choice == "ask_again":
        asks(handle, "approve")
        handle.send("approve")
    asks(handle, "end", 900)


def test_a_rewind_loses_a_delivered_callback_only_on_request(admin):
    handle = admin.start(asked)
    post(until(lambda: URLS[handle.id])[0], True)
    asks(handle, "end", 9)
    for choices, problem in [({}, "--ask-again callback"), ({"keep": ["callback"]}, "its value cannot be kept")]:
        with pytest.raises(InvalidRequest, match=problem):
            handle.rewind(step="mail", confirm=["mail"], **choices)
    handle.rewind(step="mail", confirm=["mail"], ask_again=["callback"])
    until(lambda: len(set(URLS[handle.id])) == 2)


def test_another_result_for_the_step_that_mailed_a_link_needs_a_choice(admin):
    handle = admin.start(asked)
    asks(handle, "callback")
    with pytest.raises(InvalidRequest, match="`--keep callback` if an answer to that URL still counts"):
        handle.repair("mail", result=900)
    handle.repair("mail", result=900, keep=["callback"])
    until(lambda: handle.status().rollbacks)
    assert post(URLS[handle.id][0], True).is_success
    asks(handle, "end", 900)


def test_a_click_during_a_repair_does_not_pay_for_the_replaced_child(admin, cluster):
    parent = admin.start(ticket)
    child, url = waiting_child(admin, parent)
    parent.repair("quote", result=900)
    assert f"session resume {parent.id} --confirm {child.id}`" in pause(parent)
    assert f"held by the repair of session `{parent.id}`" in pause(child)
    assert post(url, True).is_success
    for handle, problem in [(child, "finish that repair first"), (parent, f"`--confirm {child.id}`")]:
        with pytest.raises(InvalidRequest, match=problem):
            handle.resume()
    cluster.cli("session", "resume", parent.id, "--confirm", child.id)
    until(lambda: child.status() == "cancelled")
    post(until(lambda: URLS[parent.id][1:])[0], True)
    parent.result(TIMEOUT)
    assert PAID[parent.id] == [90]


def test_a_held_child_continues_once_an_equal_call_claims_it(admin):
    parent = admin.start(ticket)
    _, url = waiting_child(admin, parent)
    parent.repair("quote", result=8)
    assert post(url, True).is_success
    parent.result(TIMEOUT)
    assert (PAID[parent.id], URLS[parent.id]) == ([0], [url])


def test_a_pause_covers_a_child(admin):
    parent = admin.start(ticket)
    child, url = waiting_child(admin, parent)
    parent.pause()
    assert pause(child) == f"paused with its ancestor `{parent.id}`"
    assert post(url, True).is_success
    assert (child.status(), PAID[parent.id]) == ("paused", [])
    parent.resume()
    parent.result(TIMEOUT)
