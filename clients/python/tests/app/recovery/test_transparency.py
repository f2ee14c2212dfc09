"""After a rollback, the outside world is that of one run.

The workflows are declared at the top level, so that their calls are saved as they would be for another process.
"""

import asyncio
import threading
from collections import Counter
from datetime import timedelta

import pytest

import rekindle
from rekindle import testing
from rekindle.ai import steps as framework_steps
from rekindle.worker.transport.link import Link
from tools.cluster import TIMEOUT, until

app = rekindle.App("transparent", on_orphan="pause")
nondeterministic = app.workflow(deterministic=False)
passes = Counter()


class Provider:
    """An external system that honours idempotency keys."""

    def __init__(self):
        self.lock = threading.Lock()
        self.effects, self.undone = {}, []

    def key(self, what):
        """The crash runs of a test share their keys, so each books a seat with a new number."""
        return f"{rekindle.idempotency_key()} {what if isinstance(what, int) else ''}"

    def apply(self, what):
        self.effects.setdefault(key := self.key(what), what)
        return key

    def look_up(self, what):
        if (key := self.key(what)) not in self.effects:
            raise rekindle.NotExecuted
        return key

    def undo(self, key):
        self.undone.append(key)

    def standing(self):
        return [what for key, what in self.effects.items() if key not in self.undone]


provider = Provider()


@pytest.fixture(autouse=True)
def fresh_world():
    provider.__init__()
    passes.clear()


@pytest.fixture
def warnings(monkeypatch):
    texts = []
    monkeypatch.setattr(Link, "warn", lambda _, text: texts.append(text))
    return texts


def count(name):
    passes[name] += 1
    return passes[name]


def choose(first, later):
    return first if count("choice") == 1 else later


def crash_once():
    if count("crash") == 1:
        raise ConnectionError("crash")


@app.on_load
def load():
    return {"lock": threading.Lock()}


@rekindle.step(idempotent=True)
async def charge(what):
    return provider.apply(what)


@rekindle.step(idempotent=True, compensate=provider.undo)
async def book(what):
    return provider.apply(what)


@rekindle.step(readonly=True)
async def query(text):
    return count("query")


class MailClient:
    def __init__(self, host):
        self.host = host

    def send(self):
        return provider.apply(self.recipient)


@nondeterministic
async def addressed(ctx, later):
    client = MailClient("smtp")
    client.recipient = choose("ada", later)
    await ctx.step("mail", client.send, idempotent=True)
    crash_once()


def test_a_call_on_an_equal_client_is_claimed():
    assert not testing.simulate(addressed, "ada").orphaned_steps
    assert provider.standing() == ["ada"]


def test_all_attributes_of_a_client_count_whatever_its_name():
    with pytest.raises(rekindle.SessionPaused, match="step `mail"):
        testing.run(addressed, "bob")
    assert provider.standing() == ["ada"]


@nondeterministic
async def swapped(ctx):
    await asyncio.gather(*map(charge, choose(["ada", "bob"], ["bob", "ada"])))
    crash_once()


def test_concurrent_charges_that_swap_their_order_run_once():
    assert testing.simulate(swapped).orphaned_steps == []
    assert provider.standing() == ["ada", "bob"]


async def other_function(ctx):
    function = choose(lambda: provider.apply("ada"), lambda: provider.apply("bob"))
    await ctx.step("charge", function, idempotent=True)
    crash_once()


app.workflow("pausing", deterministic=False)(other_function)
app.workflow("reporting", deterministic=False, on_orphan="report")(other_function)


def test_another_function_under_the_same_name_pauses_before_it_runs():
    with pytest.raises(rekindle.SessionPaused, match="rolled back across step `charge"):
        testing.run(app.workflows["pausing"])
    assert provider.standing() == ["ada"]


@app.workflow
async def billing(ctx, customer: str):
    await charge(customer)


async def other_child(ctx):
    await ctx.call(billing, choose("alice", "bob"), key="bill")
    crash_once()


app.workflow("candid", deterministic=False)(other_child)
app.workflow("discreet", deterministic=False, record_arguments=False)(other_child)


@pytest.mark.parametrize(("workflow", "is_shown"), [("candid", True), ("discreet", False)])
def test_a_pause_shows_the_inputs_of_both_children_if_arguments_are_recorded(workflow, is_shown):
    with pytest.raises(rekindle.SessionPaused, match="rolled back across child") as pause:
        testing.run(app.workflows[workflow])
    assert [name in pause.value.reason for name in ("alice", "bob")] == [is_shown, is_shown]
    assert provider.standing() == ["alice"]


@rekindle.step(idempotent=True, varies=["text"])
async def notify(text):
    return provider.apply(text)


@app.workflow(on_divergence="rollback")
async def mails_another_text(ctx):
    verdict = choose("approved", "rejected")
    await rekindle.step(name=verdict, readonly=True)(int)()
    await notify(verdict)
    crash_once()


def test_a_pause_says_that_exempt_arguments_count_after_a_rollback():
    with pytest.raises(rekindle.SessionPaused, match="`varies` exempts only in a replay"):
        testing.run(mails_another_text)
    assert provider.standing() == ["approved"]


def test_a_test_sees_the_orphans():
    assert testing.simulate(app.workflows["reporting"]).orphaned_steps == ["charge"]
    assert provider.standing() == ["ada", "bob"]


@app.workflow(deterministic=False, on_orphan="report")
async def fickle(ctx):
    await charge(count("amount"))


def test_a_test_sees_the_orphans_of_its_crashes():
    report = testing.simulate(fickle, crash=("fickle", 1))
    assert (report.orphaned_steps, list(report.crash_orphans.values())) == ([], [["charge"]])


@nondeterministic
async def founded(ctx):
    bucket = await book("bucket")
    await charge(f"upload to {bucket}")
    crash_once()


def test_a_kept_effect_does_not_rest_on_an_undone_one():
    testing.run(founded)
    assert (len(provider.effects), provider.undone) == (2, [])


@nondeterministic
async def reading(ctx):
    await query(choose("one", "other"))
    ctx.label(f"run-{passes['choice']}", "yes")
    await book("seat")
    crash_once()
    return await ctx.step("forward", lambda readonly: readonly, readonly="kept")


def test_reads_and_labels_of_a_lost_run_leave_no_trace():
    report = testing.simulate(reading)
    assert (report.result, report.orphaned_steps, report.labels) == ("kept", [], {"run-2": "yes"})
    assert (passes["query"], provider.standing()) == (2, ["seat"])


@nondeterministic
async def assistant(ctx):
    await framework_steps.run("model", lambda: query("plan"), framework_steps.READ, choose("one", "other"))
    await framework_steps.run("tool", lambda: charge("ada"), {}, "ada")
    crash_once()


def test_a_frameworks_model_call_may_differ_and_its_tool_runs_once():
    assert testing.simulate(assistant).orphaned_steps == []
    assert (passes["query"], provider.standing()) == (2, ["ada"])


def test_contradictory_options_are_refused():
    with pytest.raises(rekindle.UsageError, match="no effect to compensate"):
        rekindle.step(readonly=True, compensate=print)
    with pytest.raises(rekindle.AppError, match="on_orphan"):
        rekindle.App("app", on_orphan="ignore")


async def invoice(ctx):
    callback = ctx.callback(str)
    await book([choose(9, 990), callback.path])
    payment = await callback
    crash_once()
    return payment


app.workflow("invoiced", deterministic=False, on_orphan="report")(invoice)
app.workflow("invoiced-strictly", deterministic=False)(invoice)
invoiced = app.workflows["invoiced"]


def test_the_loss_of_a_delivered_callback_pauses_before_any_further_effect():
    with pytest.raises(rekindle.SessionPaused, match="a callback that had been delivered"):
        testing.run(app.workflows["invoiced-strictly"], signals={"callback": "paid 9"})
    assert [amount for amount, _ in provider.standing()] == [9]


def test_the_webhook_of_a_voided_invoice_does_not_pay_its_replacement():
    outcome = testing.simulate(invoiced, signals=[("callback", "paid 9"), ("callback", "paid 990")])
    [lost] = outcome.orphaned_steps
    assert outcome.result == "paid 990" and "callback" in lost
    voided, replacement = provider.effects.values()
    assert voided[1] != replacement[1] and provider.standing() == [replacement]


def test_a_test_answers_again_if_its_crash_has_withdrawn_the_callback():
    passes["crash"] = 1
    assert testing.simulate(invoiced, signals={"callback": "paid"}, crash="everywhere").crashes > 2


@nondeterministic
async def mailed(ctx):
    callback = ctx.callback(str)
    await ctx.step("mail", lambda: provider.apply(callback.path))
    answer = await callback
    crash_once()
    return answer, callback.path


def test_a_callback_stays_with_the_step_that_handed_it_out():
    assert testing.run(mailed, signals={"callback": "yes"}) == ["yes", *provider.standing()]


@nondeterministic
async def impatient(ctx):
    wait = asyncio.ensure_future(ctx.signal("approve", timeout="1d", default="expired"))
    if choose(True, False):
        await ctx.sleep(1)
        wait.cancel()
        await ctx.sleep(1)
        crash_once()
    return await wait


def test_a_cancelled_wait_does_not_end_its_successor():
    assert testing.run(impatient, signals=[("approve", "yes", "1h")]) == "yes"


@nondeterministic
async def dated(ctx):
    await ctx.sleep(date := ctx.now() + timedelta(hours=choose(1, 3)))
    crash_once()
    return ctx.now() >= date


def test_a_fired_timer_does_not_end_a_sleep_until_another_date():
    assert testing.run(dated) is True


@nondeterministic
async def interrupted(ctx, kind):
    seat, lock = count("seat"), ctx.loaded["lock"]
    if kind == "decorated":
        await book(seat)
    elif kind == "lookup":
        await ctx.step("book", provider.apply, seat, unknown=provider.look_up, compensate=provider.undo)
    else:

        def release(key):
            with lock:
                provider.undo(ctx.session and key)

        await ctx.step("book", lambda: provider.apply(ctx.session and seat), idempotent=True, compensate=release)


@pytest.mark.parametrize(("kind", "undone"), [("decorated", 2), ("closure", 2), ("lookup", 1)])
def test_an_interrupted_step_is_settled_and_compensated(kind, undone, warnings):
    report = testing.simulate(interrupted, kind, crash="everywhere")
    assert (report.inconclusive, report.crash_orphans, warnings) == (0, {}, [])
    assert (len(provider.standing()), len(provider.undone)) == (1 + report.crashes, undone)


def test_a_settlement_runs_the_replacement_of_a_step():
    testing.run(interrupted, "decorated", crash="everywhere", steps={book: lambda _: provider.apply("mock")})
    assert (set(provider.effects.values()), len(provider.undone)) == ({"mock"}, 2)


TEAM = "global protocol T(role planner, role coder) { task(P) from planner to coder; done() from coder to planner; }"
team = app.add_protocol("team", rekindle.Protocol(TEAM))


@team.role(deterministic=False)
async def planner(ctx):
    await ctx.send("coder", "task", choose("rewrite", "patch"))
    await query("ends while the coder's step is in flight")
    crash_once()
    await ctx.receive("coder")


@team.role()
async def coder(ctx):
    await book((await ctx.receive("planner")).payload)
    await ctx.send("planner", "done")


def test_a_rollback_during_the_step_of_another_role_does_not_pause():
    testing.run(team)
    assert (list(provider.effects.values()), provider.standing()) == (["rewrite", "patch"], ["patch"])


@app.workflow
async def saga(ctx):
    for seat in range(ctx.restored or 0, 3):
        await ctx.checkpoint(seat)
        await ctx.step("book", provider.apply, seat, compensate=lambda _, seat=seat: provider.undo((ctx.role, seat)))
        await ctx.step("pay", provider.apply, seat, compensate=lambda _, seat=seat: provider.undo(seat))
    crash_once()
    raise rekindle.TerminalError("sold out")


def test_lambdas_compensate_after_a_restore():
    with pytest.raises(rekindle.SessionFailed, match="sold out"):
        testing.run(saga)
    assert provider.undone == [2, ("saga", 2), 1, ("saga", 1), 0, ("saga", 0)]


@nondeterministic
async def unsaved(ctx):
    ctx.callback()
    await ctx.checkpoint(1)
    await query("no effect")
    await charge(1)


def test_a_warning_names_the_effect_whose_checkpoint_was_not_saved(warnings):
    testing.run(unsaved)
    [warning] = warnings
    assert "a callback" in warning and "`charge`" in warning


DEPLOYED = """
import os
from pathlib import Path
import rekindle

app = rekindle.App("one-run", on_orphan="pause", evict_after=0.05)

def release(path):
    Path(path).unlink(missing_ok=True)

def reserve(directory, name, dies):
    (path := Path(directory, f"effect {name} {rekindle.idempotency_key()}")).touch()
    if dies and not Path(directory, "died").exists():
        Path(directory, "died").touch()
        os._exit(1)
    return str(path)

def choose():
    return os.urandom(8).hex()

@app.workflow(deterministic=False)
async def trip(ctx, directory):
    plan = choose()
    await ctx.step("book", lambda: reserve(directory, plan, True), idempotent=True, compensate=lambda it: release(it))
    return [plan]

async def payouts(ctx, directory):
    plans, ballast = ctx.restored or ([choose()], list(range(50_000)))
    while len(plans) < 5:
        await ctx.checkpoint((plans, ballast))
        await ctx.step("pay", reserve, directory, plans[-1], len(plans) == 3, idempotent=True)
        plans.append(choose())
    return plans[:-1]

app.workflow("large", deterministic=False)(payouts)
app.workflow("rare", deterministic=False, checkpoint_every="1h")(payouts)

@app.workflow(deterministic=False)
async def approval(ctx):
    approved, plan = ctx.restored or ([], choose())
    while len(approved) < 2:
        await ctx.publish(plan)
        await ctx.signal("approve", about=plan, state=(approved, plan))
        approved, plan = [*approved, plan], choose()
    return approved
"""


@pytest.fixture(scope="module")
def deployed(shared_cluster, tmp_path_factory):
    (path := tmp_path_factory.mktemp("one-run") / "one_run.py").write_text(DEPLOYED)
    shared_cluster.deploy(path)


@pytest.mark.parametrize("workflow", ["trip", "large", "rare"])
def test_a_worker_that_dies_in_a_step_leaves_the_effects_of_one_run(deployed, client, tmp_path, workflow):
    plans = client.start(f"one-run.{workflow}", str(tmp_path)).result(TIMEOUT, or_paused=True)
    assert (tmp_path / "died").exists()
    assert sorted(path.name.split()[1] for path in tmp_path.glob("effect *")) == sorted(plans)


def test_a_role_that_saves_with_its_wait_is_evicted_and_keeps_the_approved_plan(deployed, client):
    handle, approved = client.start("one-run.approval"), []

    def new_questions_after_eviction():
        info = handle.status()
        return info.status == "waiting" and [it for it in info.questions if it.payload not in approved]

    for _ in range(2):
        [question] = until(new_questions_after_eviction)
        approved.append(question.payload)
        handle.send("approve", True, question=question)
    assert handle.result(TIMEOUT, or_paused=True) == approved
