"""`session repair`, `session resolve`, and steps that pause their sessions."""

import asyncio
import contextlib
import re
import shlex
import uuid
from collections import defaultdict
from datetime import timezone

import pytest

import rekindle
from rekindle import InvalidRequest
from tools.cluster import TIMEOUT, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")

app = rekindle.App(f"mend-{uuid.uuid4().hex}", max_restarts=0)
CALLS = defaultdict(list)
"""What has reached the provider, by session."""
URLS = defaultdict(list)
KEYS = defaultdict(set)
RATES = defaultdict(lambda: 90)
DOWN = set()


def note(text):
    CALLS[rekindle.current().session].append(text)
    return text


@rekindle.step(readonly=True)
async def score(who: int) -> int:
    note(f"score {who}")
    return 5


@rekindle.step(readonly=True)
async def rate() -> int:
    note("rate")
    return RATES[rekindle.current().session]


async def release(receipt: str) -> None:
    note(f"undo {receipt}")


@rekindle.step(idempotent=True, compensate=release)
async def book(what: int) -> str:
    return note(f"book {what}")


@rekindle.step(idempotent=True)
async def mail(text: str, url: str = "") -> None:
    URLS[rekindle.current().session].append(url)
    KEYS[rekindle.current().session].add(rekindle.idempotency_key())
    note(f"mail {text}")


@rekindle.step(idempotent=True, retry=rekindle.Retry(attempts=2, initial=0, then="pause"))
async def work() -> str:
    if rekindle.current().session in DOWN:
        raise ConnectionError(note("down"))
    return note("work")


@app.workflow
async def review(ctx):
    scores = await asyncio.gather(*(score(who) for who in (1, 2, 3)))
    link = ctx.callback(bool)
    await mail("good" if min(scores) > 2 else "poor", link.url)
    approved = await link.wait()
    await ctx.signal("end", about=scores)
    return [scores, approved]


@app.workflow
async def order(ctx):
    percent = await rate()
    await ctx.sleep(0.01)
    await asyncio.gather(book(1), book(percent))
    await book(2)
    await ctx.signal("end", about=percent)
    return percent


@rekindle.step(idempotent=True, compensate=release)
async def hold(reference: str, percent: int) -> str:
    URLS[rekindle.current().session].append(reference)
    return note(f"hold {percent}")


@app.workflow
async def deposit(ctx):
    await book(percent := await rate())
    await hold(str(ctx.uuid()), percent)
    await ctx.signal("end", about=percent)
    return percent


@app.workflow
async def sale(ctx):
    percent = await rate()
    approved = await ctx.signal("approve")
    await ctx.output(percent)
    await ctx.signal("end", about=percent)
    return [percent, approved]


@app.workflow
async def invoice(ctx):
    await mail(str(percent := await rate()))
    await ctx.signal("end", about=percent)


@app.workflow
async def parcel(ctx, weight: int):
    return note(f"parcel {weight}")


@app.workflow
async def shipment(ctx):
    percent = await rate()
    label = await ctx.call(parcel, 1)
    await book(percent)
    await ctx.signal("end", about=percent)
    return label


@contextlib.asynccontextmanager
async def locked():
    await mail("lock")
    try:
        yield
    finally:
        await mail("unlock")


@app.workflow
async def guarded(ctx):
    async with locked():
        return await work()


@app.workflow
async def buggy(ctx):
    async with locked():
        await book({1: 1}[RATES[ctx.session]])


@rekindle.step(readonly=True)
async def look_up() -> str:
    raise KeyError("unknown customer")


@app.workflow
async def apologetic(ctx):
    try:
        return await look_up()
    finally:
        await mail("sorry")


@pytest.fixture(scope="module")
def served(shared_cluster):
    with app.serve(endpoints=shared_cluster.endpoints) as client:
        yield client


@pytest.fixture
def admin(served, cluster, monkeypatch):
    monkeypatch.setenv("REKINDLE_PUBLIC_URL", "http://127.0.0.1")
    return served


def asks(handle, label, about=None):
    return until(lambda: [it for it in handle.status().questions if (it.label, it.payload) == (label, about)])[0]


def finish(handle, about):
    handle.send("end", question=asks(handle, "end", about).number)
    return handle.result(TIMEOUT)


def pause(handle):
    return until(lambda: (info := handle.status()) == "paused" and info.reason)


def mailed(handle, count):
    """The callback's token in the last of that many mails."""
    until(lambda: len(URLS[handle.id]) == count and asks(handle, "callback"))
    return URLS[handle.id][-1]


def approve(handle, value):
    handle.send("callback", value, question=asks(handle, "callback").number)


def test_one_corrected_score_repeats_no_other_call(cluster, admin):
    handle = admin.start(review)
    mailed(handle, 1)
    before, question = list(CALLS[handle.id]), asks(handle, "callback").number
    plan = handle.repair("0/step/score/1", result=4, reason="misread")
    assert (plan.origin, plan.cause.endswith(": misread")) == ("repair", True)
    assert [it.fate for it in plan.steps if it.fate != "kept"] == ["supplied", "irreversible"]
    until(lambda: asks(handle, "callback").number > question)
    approve(handle, True)
    assert finish(handle, [4, 5, 5]) == [[4, 5, 5], True]
    assert (CALLS[handle.id], handle.status().orphaned_steps) == (before, [])
    shown = cluster.cli("session", "show", handle.id, "--steps").stdout
    assert "a repair of step `0/step/score/1` by" in shown and "rewind" not in shown


def test_an_old_approval_does_not_count_for_a_changed_mail(admin):
    handle = admin.start(review)
    url = mailed(handle, 1)
    approve(handle, True)
    asks(handle, "end", [5, 5, 5])
    with pytest.raises(InvalidRequest, match="--keep callback.*--ask-again callback"):
        handle.repair("score", result=1)
    handle.repair("score", result=1, ask_again=["callback"])
    assert "would leave behind step `mail(" in pause(handle)
    assert len(URLS[handle.id]) == 1
    handle.resume(confirm=["mail"])
    assert mailed(handle, 2) != url and len(KEYS[handle.id]) == 2
    approve(handle, False)
    assert finish(handle, [5, 5, 1]) == [[5, 5, 1], False]
    assert [it.name for it in handle.status().orphaned_steps] == ["mail"]


def test_a_kept_approval_counts_again(admin):
    handle = admin.start(review)
    mailed(handle, 1)
    approve(handle, True)
    asks(handle, "end", [5, 5, 5])
    handle.repair("score", result=4, keep=["callback"])
    assert (finish(handle, [5, 5, 4]), len(URLS[handle.id])) == ([[5, 5, 4], True], 1)


def test_only_the_changed_effect_and_those_after_it_are_redone(admin):
    handle = admin.start(order)
    asks(handle, "end", 90)
    CALLS[handle.id].clear()
    handle.repair("rate", result=9)
    assert finish(handle, 9) == 9
    assert CALLS[handle.id] == ["undo book 2", "undo book 90", "book 9", "book 2"]


def test_a_dry_run_tells_which_calls_are_kept_and_runs_none(cluster, admin):
    handle, mailing = admin.start(order), admin.start(invoice)
    asks(handle, "end", 90)
    asks(mailing, "end", 90)
    before = CALLS[handle.id] + CALLS[mailing.id]
    fates = {it.key: it.fate for it in handle.repair("rate", result=9, dry_run=True).steps}
    assert [fates[f"0/step/book/{number}"] for number in (1, 2, 3)] == ["unchanged", "compensated", "compensated"]
    assert {it.fate for it in handle.repair("rate", result=90, dry_run=True).steps} == {"supplied", "unchanged"}
    shown = cluster.cli("session", "repair", mailing.id, "--step", "rate", "--result", "9", "--dry-run")
    assert "would pause, because role `invoice` now calls step `mail(" in shown.stderr
    assert CALLS[handle.id] + CALLS[mailing.id] == before and handle.status().rollbacks == []


def test_a_step_runs_again_although_it_has_had_a_supplied_result(admin):
    handle = admin.start(order)
    asks(handle, "end", 90)
    handle.repair("rate", result=9)
    asks(handle, "end", 9)
    RATES[handle.id] = 7
    handle.repair("rate")
    assert finish(handle, 7) == 7


def test_an_equal_child_is_kept(admin):
    handle = admin.start(shipment)
    asks(handle, "end", 90)
    assert [it.fate for it in handle.repair("rate", result=9, dry_run=True).steps] == ["supplied", "unchanged", "compensated"]
    handle.repair("rate", result=9)
    assert finish(handle, 9) == "parcel 1"
    assert CALLS[handle.id] == ["rate", "book 90", "undo book 90", "book 9"]
    assert len(list(admin.list(labels={"parent": handle.id}))) == 1


@pytest.mark.parametrize(("decision", "expected"), [("--keep", "old"), ("--ask-again", "new")])
def test_an_answer_and_an_output_need_decisions(cluster, admin, decision, expected):
    handle = admin.start(sale)
    handle.send("approve", "old", question=asks(handle, "approve").number)
    asks(handle, "end", 90)
    command = ["session", "repair", handle.id, "--step", "rate", "--result", "9"]
    warning = cluster.cli(*command, "--dry-run").stderr
    assert "--confirm output" in warning and "--keep approve" in warning and "\\nhint" not in warning
    cluster.cli(*command, decision, "approve", "--confirm", "output")
    if expected == "new":
        asks(handle, "approve")
        handle.send("approve", "new")
    assert finish(handle, 9) == [9, expected]


def test_a_confirmed_effect_causes_no_pause_and_is_not_listed(admin):
    handle = admin.start(invoice)
    asks(handle, "end", 90)
    handle.repair("rate", result=9, confirm=iter(["mail"]))
    finish(handle, 9)
    assert (CALLS[handle.id], handle.status().orphaned_steps) == (["rate", "mail 90", "mail 9"], [])
    assert len(KEYS[handle.id]) == 2


def test_resolved_steps_leave_the_list_also_in_the_history(cluster, admin):
    def is_listed():
        return handle.id in [it.id for it in admin.list(app, orphaned=True)]

    handle = admin.start(invoice)
    for old, new in ((90, 9), (9, 8)):
        asks(handle, "end", old)
        handle.repair("rate", result=new)
        pause(handle)
        handle.resume(confirm=["mail"])
        asks(handle, "end", new)
        assert is_listed()
        if new == 9:
            with pytest.raises(InvalidRequest, match="no orphaned step `rate`"):
                handle.resolve("rate", reason="sent a correction")
            assert [it.name for it in handle.resolve("mail", reason="sent a correction")] == ["mail"]
            assert not is_listed()
    finish(handle, 8)
    assert is_listed() and handle.status().orphaned_step_count == 1
    cluster.cli("session", "resolve", handle.id, "--reason", "called the customer")
    shown = cluster.json("session", "show", handle.id)
    assert [it["reason"] for it in shown["resolved_steps"]] == ["sent a correction", "called the customer"]
    assert shown["orphaned_steps"] == [] and not is_listed()
    assert "unresolved" not in cluster.cli("session", "delete", handle.id).stderr


def test_deleting_unresolved_steps_warns(cluster, admin):
    handle = admin.start(invoice)
    asks(handle, "end", 90)
    handle.repair("rate", result=9)
    pause(handle)
    handle.terminate()
    assert cluster.json("session", "delete", "--search", handle.id)["left"]["orphaned"] == [handle.id]
    assert "unresolved orphaned steps of 1 session" in cluster.cli("session", "delete", handle.id).stderr


@pytest.mark.parametrize("remedy", ["rewind", "renew", "confirm"])
def test_a_changed_step_does_not_reuse_its_uuid_in_silence(admin, remedy):
    asks(handle := admin.start(deposit), "end", 90)
    handle.repair("rate", result=9, confirm=["hold"] if remedy == "confirm" else [])
    if remedy != "confirm":
        assert "would compensate step `hold(" in pause(handle)
        assert CALLS[handle.id] == ["rate", "book 90", "hold 90"]
    if remedy == "rewind":
        handle.rewind(step="rate", result=9)
    elif remedy == "renew":
        handle.repair("rate", result=9, new_uuids=True)
    assert finish(handle, 9) == 9
    assert CALLS[handle.id][3:] == ["undo hold 90", "undo book 90", "book 9", "hold 9"]
    listed = [step.name for step in handle.status().orphaned_steps]
    assert (len(set(URLS[handle.id])), listed) == ((2, []) if remedy != "confirm" else (1, ["hold"]))


def test_a_bad_release_is_repaired_once(cluster, admin):
    def last_step(handle):
        return handle.status().steps[-1].time.astimezone(timezone.utc).isoformat().replace("+00:00", "Z")

    def start(percent):
        RATES[id := str(uuid.uuid4())] = percent
        asks(handle := admin.start(order, id=id), "end", percent)
        RATES[id] = 9
        return handle

    earlier = start(9)
    finished, waiting = start(90), start(90)
    finish(finished, 90)
    command = ["session", "repair", "--app", f"{app.name}.order", "--step", "rate"]
    command += ["--since", last_step(earlier), "--until", last_step(waiting)]
    expected = [("repaired", [waiting.id]), ("finished", [finished.id])]
    for flags in (["--dry-run"], []):
        assert [(it["outcome"], it["sessions"]) for it in cluster.json(*command, *flags)["groups"]] == expected
    asks(waiting, "end", 9)
    assert [it["outcome"] for it in cluster.json(*command)["groups"]] == ["finished"]
    assert [CALLS[it.id].count("rate") for it in (earlier, finished, waiting)] == [1, 1, 2]
    assert finish(waiting, 9) == finish(earlier, 9)


@pytest.mark.parametrize("remedy", ["resume", "repair"])
def test_a_step_pauses_its_session_while_the_lock_is_held(admin, remedy):
    DOWN.add(id := str(uuid.uuid4()))
    handle = admin.start(guarded, id=id)
    assert f"rekindle session resume {id}" in pause(handle)
    handle.resume()
    until(lambda: CALLS[id].count("down") == 4)
    pause(handle)
    if remedy == "resume":
        DOWN.remove(id)
        handle.resume()
    else:
        handle.repair("work", result="by hand")
    assert handle.result(TIMEOUT) == ("work" if remedy == "resume" else "by hand")
    assert CALLS[id] == ["mail lock", *["down"] * 4, *["work"] * (remedy == "resume"), "mail unlock"]
    assert handle.status().orphaned_steps == []


def test_the_hint_after_a_cleanup_does_not_lead_past_the_lock(admin):
    handle = admin.start(buggy)
    assert "KeyError" in pause(handle)
    RATES[handle.id] = 1
    handle.resume()
    reason = until(lambda: "replay differs" in (reason := pause(handle)) and reason)
    assert "--accept-changes" not in reason and "--step 0/step/mail/1 --dry-run" in reason
    handle.terminate()


def test_the_hint_after_a_cleanup_names_a_repair_although_no_effect_precedes_the_error(cluster, admin):
    handle = admin.start(apologetic)
    [command] = re.findall(r"`rekindle (session repair .* --dry-run)`", pause(handle))
    assert "step look_up of apologetic (0/step/look_up/1) runs again" in cluster.cli(*shlex.split(command)).stdout
    handle.terminate()
