"""Repairs that pass checkpoints."""

import uuid
from collections import defaultdict
from datetime import timezone

import pytest

import rekindle
from rekindle import InvalidRequest
from tools.cluster import TIMEOUT, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")

PROTOCOL = """global protocol Panel(role chair, role judge[N], role manager) {
  rec Round {
    choice at chair { draft() from chair to judge[*]; verdict(int) from judge[*] to chair; continue Round; }
    or { stop() from chair to judge[*]; ask(Any) from chair to manager; approve() from manager to chair; }
  }
}"""
app = rekindle.App(f"rounds-{uuid.uuid4().hex}", protocol=rekindle.Protocol(PROTOCOL), max_restarts=0)
app.external("manager")
CALLS = defaultdict(list)
"""What has reached the provider, by session."""
URLS = defaultdict(list)
PRICES = defaultdict(lambda: 10)
UNREADABLE = set()
"""The sessions that cannot continue from the checkpoint of their last month, until they have saved it again."""


def note(text):
    CALLS[rekindle.current().session].append(text)
    return text


@rekindle.step(readonly=True)
async def price(month: int) -> int:
    note(f"price {month}")
    return PRICES[rekindle.current().session]


async def refund(receipt: str) -> None:
    note(f"undo {receipt}")


@rekindle.step(idempotent=True, compensate=refund)
async def charge(month: int, cents: int) -> str:
    return note(f"charge {month}: {cents}")


@rekindle.step(idempotent=True)
async def mail(url: str) -> None:
    URLS[rekindle.current().session].append(url)


@app.workflow(checkpoint_every=1, keep_checkpoints=2)
async def subscription(ctx, months: int):
    month, total = ctx.restored or (0, 0)
    if month == months and ctx.session in UNREADABLE:
        raise ValueError("unreadable")
    UNREADABLE.discard(ctx.session)
    while True:
        await ctx.checkpoint((month, total))
        if month == months:
            break
        await ctx.signal("next", about=month)
        cents = await price(month)
        await charge(month, cents)
        month, total = month + 1, total + cents
    await ctx.signal("end", about=total)
    return total


async def offer(ctx, padding: int):
    if ctx.restored is None:
        ctx.label("stage", "new")
        await ctx.step("pad", "x".__mul__, padding, idempotent=True)
        if (cents := await price(0)) == 10:
            ctx.label("stage", "expensive")
            ctx.label("review", "needed")
            await ctx.publish("expensive")
        await ctx.checkpoint(cents)
    else:
        cents = ctx.restored
    await ctx.signal("end", about=cents)
    return cents


app.workflow(checkpoint_every=1)(offer)
app.workflow(name="unkept", checkpoint_every=1, keep_checkpoints=0)(offer)


@app.role("chair")
async def chair(ctx):
    await ctx.send("judge[*]", "draft")
    is_good = min(it.payload for it in await ctx.gather("judge")) > 5
    await ctx.send("judge[*]", "stop")
    await mail(await ctx.link("manager", "ask", is_good))
    await ctx.receive("manager")
    return is_good


@app.role("judge", count=2, checkpoint_every=1)
async def judge(ctx):
    while (await ctx.receive("chair")).label == "draft":
        await ctx.send("chair", "verdict", await price(ctx.index))
        await ctx.checkpoint()


@pytest.fixture(scope="module")
def served(shared_cluster):
    with app.serve(endpoints=shared_cluster.endpoints) as client:
        yield client


@pytest.fixture
def admin(served, cluster, monkeypatch):
    monkeypatch.setenv("REKINDLE_PUBLIC_URL", "http://127.0.0.1")
    return served


def asks(handle, label, about, after=0):
    return until(lambda: [it for it in handle.status().questions if (it.label, it.payload) == (label, about) and it.number > after])[0]


def subscribe(admin, months):
    handle = admin.start(subscription, months)
    for month in range(months):
        handle.send("next", question=asks(handle, "next", month).number)
    asks(handle, "end", 10 * months)
    CALLS[handle.id].clear()
    return handle


def finish(handle, total):
    handle.send("end", question=asks(handle, "end", total).number)
    return handle.result(TIMEOUT)


def steps(cluster, handle):
    return [it for it in cluster.json("session", "show", handle.id, "--steps")["timeline"]["entries"] if it["kind"] == "step"]


def test_a_repair_reaches_the_rounds_whose_journals_are_kept(cluster, admin):
    handle = subscribe(admin, 3)
    prices = [it for it in steps(cluster, handle) if it["name"] == "price"]
    assert [it.get("refuses_result", False) for it in prices] == [True, False, False]
    with pytest.raises(InvalidRequest, match="keep_checkpoints"):
        handle.repair(prices[0]["key"], result=7)
    plan = handle.repair(prices[1]["key"], result=7, dry_run=True)
    assert [it.fate for it in plan.steps] == ["supplied", "compensated", "repeated", "compensated"]
    handle.repair(prices[1]["key"], result=7)
    assert finish(handle, 27) == 27
    assert CALLS[handle.id] == ["undo charge 2: 10", "undo charge 1: 10", "charge 1: 7", "price 2", "charge 2: 10"]
    assert handle.status().orphaned_steps == []


def test_a_repair_passes_the_last_checkpoint_by_default_and_reverts_what_was_shown(admin):
    asks(handle := admin.start(f"{app.name}.offer", 0), "end", 10)
    assert handle.status().labels == {"stage": "expensive", "review": "needed"}
    with pytest.raises(InvalidRequest, match="since the last checkpoint"):
        handle.fork(f"{handle.id}-fork", step="price")
    handle.repair("price", result=7)
    asks(handle, "end", 7)
    assert (handle.status().labels, handle.query(wait=0)) == ({"stage": "new"}, None)
    assert finish(handle, 7) == 7


@pytest.mark.parametrize(("workflow", "padding"), [("unkept", 0), ("offer", 65 << 10), ("offer", 1 << 20)])
def test_no_copy_is_kept_of_a_large_journal_or_if_the_app_declines(admin, workflow, padding):
    asks(handle := admin.start(f"{app.name}.{workflow}", padding), "end", 10)
    with pytest.raises(InvalidRequest, match="keep_checkpoints"):
        handle.repair("price", result=7)
    handle.terminate()


def test_a_bad_release_is_repaired_in_every_round(cluster, admin):
    handle = subscribe(admin, 2)
    PRICES[handle.id] = 7
    since, end = (it.time.astimezone(timezone.utc).isoformat().replace("+00:00", "Z") for it in handle.status().steps[::3])
    cluster.cli("session", "repair", "--app", f"{app.name}.subscription", "--step", "price", "--since", since, "--until", end)
    assert finish(handle, 14) == 14
    assert CALLS[handle.id] == ["undo charge 1: 10", "undo charge 0: 10", "price 0", "charge 0: 7", "price 1", "charge 1: 7"]


def test_a_session_continues_from_before_an_unusable_checkpoint(admin):
    handle = subscribe(admin, 2)
    handle.pause()
    until(lambda: handle.status() == "paused")
    UNREADABLE.add(handle.id)
    handle.resume()
    until(lambda: "unreadable" in handle.status().reason)
    handle.repair("checkpoint")
    assert (finish(handle, 20), CALLS[handle.id]) == (20, [])


@pytest.mark.parametrize("verdict", [9, 1])
def test_a_verdict_before_a_checkpoint_is_corrected_alone(admin, verdict):
    handle = admin.start(app)
    question = asks(handle, "ask", True)
    until(lambda: URLS[handle.id] and all(it.succeeded for it in handle.status().steps))
    with pytest.raises(InvalidRequest, match="name a role"):
        handle.repair("price", result=verdict)
    handle.repair("price", role="judge[1]", result=verdict)
    if verdict == 1:
        until(lambda: "would leave behind step `mail(" in handle.status().reason)
        handle.resume(confirm=["mail"])
        until(lambda: len(URLS[handle.id]) == 2)
    handle.signal("manager", "approve", question=asks(handle, "ask", verdict > 5, question.number).number)
    assert handle.result(TIMEOUT) == (verdict > 5)
    assert (len(set(URLS[handle.id])), sorted(CALLS[handle.id])) == (1 + (verdict == 1), ["price 1", "price 2"])
    assert len(URLS[handle.id]) == len(set(URLS[handle.id]))
