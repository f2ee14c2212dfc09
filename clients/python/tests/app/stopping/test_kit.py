"""The test kit: cancellations at every point, replays at every wait, and abandoned steps."""

import asyncio
import itertools

import pytest

import rekindle
from rekindle import testing

LEDGER: list[str] = []


@pytest.fixture(autouse=True)
def empty_ledger():
    LEDGER.clear()


@rekindle.step(idempotent=True)
async def do(what):
    LEDGER.append(what)
    return what


@rekindle.step(readonly=True)
async def look(what):
    return what


def workflow(function, **options):
    return rekindle.App("kit", **options).workflow(function)


def ledgers(target, **options):
    """The effects of each run, by its point."""
    found = {}

    def check(outcome):
        found[outcome.point] = (outcome.status, LEDGER.copy())
        LEDGER.clear()

    report = testing.simulate(target, cancel="everywhere", check=check, **options)
    assert [outcome.point for outcome in report.cancellations] == list(found)[1:]
    return found


async def locked(ctx):
    try:
        await do("lock")
        await ctx.sleep("1d")
        await ctx.signal("go")
        await do("work")
    finally:
        await do("unlock")


def test_a_run_is_cancelled_at_each_step_and_wait():
    runs = ledgers(workflow(locked), signals={"go": True})
    whole, early = ["lock", "work", "unlock"], ["lock", "unlock"]
    assert list(runs.values()) == [("completed", whole), *[("cancelled", it) for it in (early, early, early, whole, whole)]]
    assert list(runs)[3].endswith("waits for the signal `go` (its request 3)")


def test_the_check_finds_a_lock_that_is_taken_before_its_try():
    async def careless(ctx):
        await do("lock")
        try:
            await ctx.sleep("1d")
        finally:
            await do("unlock")

    seen = []

    async def check(outcome):
        seen.append(outcome)
        assert LEDGER.pop() == "unlock"

    with pytest.raises(AssertionError, match="lock"):
        testing.run(workflow(careless), cancel="everywhere", check=check)
    assert "step `do`" in seen[-1].point and seen[-1].orphaned_steps == ["do"]


def test_a_child_is_cancelled_at_its_points_and_cleans_up_first():
    app = rekindle.App("kit")
    app.workflow(locked)

    @app.workflow
    async def parent(ctx):
        try:
            await ctx.call(locked)
        finally:
            await do("report")

    runs = ledgers(parent, signals={"go": True})
    in_child = [effects for point, (_, effects) in runs.items() if point and "/" in point]
    assert len(in_child) == 5 and all(effects[-2:] == ["unlock", "report"] for effects in in_child)


def test_each_run_has_its_own_idempotency_keys():
    keys = []

    async def pay(ctx):
        await do("pay")
        await ctx.sleep("1d")

    testing.run(workflow(pay), cancel="everywhere", steps={do: lambda _: keys.append(rekindle.idempotency_key())})
    assert len(set(keys)) == 3


@pytest.mark.parametrize("options", [{"cancel": "main"}, {"cancel": "everywhere", "crash": "everywhere"}])
def test_unusable_options_are_refused(options):
    with pytest.raises(rekindle.UsageError, match="`cancel`"):
        testing.run(workflow(locked), **options)


@pytest.mark.parametrize("waits", [True, False])
def test_a_nondeterministic_workflow_fails_its_first_test(waits):
    counter = itertools.count()

    async def drifting(ctx):
        await do(next(counter))
        if waits:
            await ctx.sleep("1d")

    with pytest.raises(testing.Nondeterminism):
        testing.run(workflow(drifting))
    testing.run(workflow(drifting), replay=False)


@pytest.mark.parametrize("saves", [True, False])
def test_replays_leave_the_report_and_the_effects_unchanged(saves):
    starts = []

    async def rounds(ctx):
        starts.append(ctx.restored)
        for round in range(ctx.restored or 0, 3):
            if saves:
                await ctx.checkpoint(round)
            await asyncio.gather(do(round), look(round))
            await look(await look(round))
            await ctx.output(round)
            await ctx.stream(round)
            await ctx.publish(round)
            await ctx.sleep("1d")
        return await ctx.signal("go")

    plain, replayed = (testing.simulate(workflow(rounds), signals={"go": 7}, replay=it) for it in (False, None))
    assert replayed == plain and LEDGER == [0, 1, 2] * 2
    assert len(starts) == 1 + 6


@pytest.mark.parametrize("crash", [None, "everywhere"])
def test_an_abandoned_step_is_interrupted_after_its_grace(crash):
    async def hang():
        await asyncio.Event().wait()

    async def impatient(ctx):
        try:
            return await asyncio.wait_for(ctx.step("hang", hang, idempotent=True), 0.05)
        except asyncio.TimeoutError:
            await ctx.sleep("1d")
            return await do("fallback")

    report = testing.simulate(workflow(impatient, cancel_grace=0.05), crash=crash)
    assert (report.result, report.elapsed.days) == ("fallback", 1)


def test_the_next_effect_waits_only_for_the_grace_and_the_late_success_is_compensated():
    async def book():
        while "fallback" not in LEDGER:
            await asyncio.sleep(0.01)
        LEDGER.append("book")

    async def impatient(ctx):
        booking = asyncio.ensure_future(ctx.step("book", book, compensate=lambda _: LEDGER.append("unbook")))
        await asyncio.wait([booking, asyncio.ensure_future(look(1))], return_when=asyncio.FIRST_COMPLETED)
        booking.cancel()
        await do("fallback")

    testing.run(workflow(impatient, cancel_grace=0.05))
    assert LEDGER == ["fallback", "book", "unbook"]


def test_a_running_step_learns_of_the_stop():
    async def patient():
        while len(outcomes) == 1 and not rekindle.step_cancelled():
            await asyncio.sleep(0.01)
        LEDGER.append("ended")

    async def main(ctx):
        await ctx.step("patient", patient)

    outcomes = []
    testing.run(workflow(main, cancel_grace="1h"), cancel="everywhere", check=outcomes.append)
    assert ([it.status for it in outcomes], LEDGER) == (["completed", "cancelled"], ["ended"] * 2)
