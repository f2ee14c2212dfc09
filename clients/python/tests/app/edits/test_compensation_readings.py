"""A compensation of a step that was recorded without a reading runs with changed values only under a declared one."""

import contextlib
import uuid

import pytest
from helpers.journals import SWITCH, write_edition
from helpers.releases import edit, release

import rekindle
from rekindle import testing
from rekindle.worker.steps import snapshots
from tools.cluster import TIMEOUT, Cluster, until
from tools.compat.scratch import LOWEST_SERVED_LEVEL

SOURCE = """
import asyncio, dataclasses
from functools import partial
refunds = []

@dataclasses.dataclass
class Order:
    due: int = 100
    def refund(self): refunds.append(self.due)

def refund(receipt, order): order.refund()
def pay(*_, **__): return "receipt"

@rekindle.step(idempotent=True, compensate=refund, **STEP)
def charge(order): return "receipt"

@app.workflow(checkpoint_every=1, max_restarts=1, **WORKFLOW)
async def job(ctx):
    order, due = (ctx.restored or {"orders": [Order()]})["orders"][0], 100
    if ctx.restored is None:
        await charge(order)
    # before
    await ctx.signal("go")
    order.due = due = 40
    # after
    raise rekindle.TerminalError("sold out")
"""
SAVE = 'await ctx.checkpoint({"orders": [order]})'
CAPTURED = {"await charge(order)": 'await ctx.step("charge", pay, compensate=lambda: refunds.append(due), **STEP)'}
COPIED = CAPTURED | {"# before": SAVE}
SAVED_LATER = {'await ctx.signal("go")': 'ctx.restored or await ctx.signal("go")', "# after": SAVE}
NONDETERMINISTIC = {"checkpoint_every=1": "deterministic=False"}
LIVE, RECORDED = {"compensate_with": "live"}, {"compensate_with": "recorded"}


class Shop:
    """One session, under successive versions of its code."""

    def __init__(self, load, endpoints, client):
        self.serving = contextlib.ExitStack()
        self._load, self._endpoints, self._client = load, endpoints, client
        self._name = f"readings-{uuid.uuid4().hex[:8]}"

    def start(self, changes, edition=1, **options):
        """Only the journal up to the wait has the format of that edition."""
        self._source = edit(SOURCE, changes)
        with pytest.MonkeyPatch.context() as earlier:
            write_edition(earlier, edition)
            self.serve(**options)
            self.handle = self._client.start(f"{self._name}.job")
            until(lambda: self.handle.status().questions)

    def serve(self, step=(), workflow=(), app=(), version="1"):
        self.serving.close()
        head = f"import rekindle\napp = rekindle.App({self._name!r}, evict_after='1h', **{dict(app)})\n"
        module = self._load(f"{head}STEP, WORKFLOW = {dict(step)}, {dict(workflow)}\n{self._source}")
        self.refunds = module.refunds
        self.serving.enter_context(module.app.serve(endpoints=self._endpoints, version=version))

    def outcome(self):
        until(lambda: self.handle.status().status in ("failed", "cancelled", "paused"))
        return self.handle.status().status, self.refunds

    def fail(self):
        self.handle.send("go")
        return self.outcome()

    def resume(self, **options):
        self.serve(**options)
        self.handle.resume()
        return self.outcome()


@pytest.fixture
def shop(cluster, client, monkeypatch, tmp_path):
    shop = Shop(lambda source: release(monkeypatch, tmp_path, source), cluster.endpoints, client)
    with shop.serving:
        yield shop


def step(arguments):
    return {"await charge(order)": f'await ctx.step("charge", pay, {arguments}, **STEP)'}


PAUSES = {
    "argument": ({}, "order", {"step": LIVE}, 40),
    "new version": ({}, "order", {"step": RECORDED, "version": "2"}, 100),
    "keyword": (step("order=order, compensate=refund"), "order", {"app": RECORDED}, 100),
    "partial": (step("compensate=partial(refund, None, order)"), "order", {"app": LIVE}, 40),
    "receiver": (step("compensate=order.refund"), "self", {"step": LIVE}, 40),
    "default": (step("compensate=lambda _, own=order: own.refund()"), "own", {"step": LIVE}, 40),
    "captured": (CAPTURED, "due", {"step": LIVE}, 40),
    "in the state": ({"# before": SAVE}, "order", {"step": LIVE}, 40),
    "beside the state": (COPIED, "due", {"workflow": LIVE}, 40),
    "saved later, live": (CAPTURED | SAVED_LATER, "due", {"workflow": LIVE}, 40),
    "saved later, recorded": (SAVED_LATER, "order", {"workflow": RECORDED}, 100),
    "nondeterministic": (NONDETERMINISTIC, "order", {"workflow": LIVE}, 40),
}


@pytest.mark.parametrize(("changes", "variable", "remedy", "amount"), PAUSES.values(), ids=PAUSES)
def test_a_changed_value_pauses_until_a_reading_is_declared(shop, changes, variable, remedy, amount):
    shop.start(changes)
    assert shop.fail() == ("paused", [])
    reason = shop.handle.status().reason
    for part in f"step `charge` uses `{variable}`", 'compensate_with="live"', 'compensate_with="recorded"':
        assert part in reason
    assert "workflow" not in remedy or "the workflow" in reason
    assert shop.resume(**remedy) == ("failed", [amount])


@pytest.mark.parametrize("changes", [{}, CAPTURED, {"# before": SAVE}], ids=["argument", "captured", "in the state"])
def test_the_default_never_applies_to_a_recorded_step(shop, changes):
    shop.start(changes)
    shop.serve()
    assert shop.fail() == ("paused", [])
    assert shop.resume(app=LIVE) == ("failed", [40])


@pytest.mark.parametrize("edition", [2, 3])
def test_a_step_that_has_recorded_its_reading_needs_no_declaration(shop, edition):
    shop.start({}, edition)
    shop.serve()
    assert shop.fail() == ("failed", [100])


def test_nothing_is_compensated_before_the_pause_or_by_a_bare_resume(shop):
    shop.start({"# before": "order.due = 40; await charge(Order(7))"})
    shop.handle.cancel()
    assert shop.outcome() == shop.resume() == ("paused", [])
    assert shop.resume(step=LIVE) == ("cancelled", [7, 40])


def test_a_live_object_stays_part_of_a_restored_state(shop):
    shop.start({"# before": SAVE}, step=LIVE, app=RECORDED)
    shop.serve(step=LIVE, app=RECORDED)
    assert shop.fail() == ("failed", [40])


def test_a_live_value_that_cannot_be_kept_is_not_replaced_by_an_older_one(shop):
    shop.start(COPIED | {"due = 40": "due = 'x' * 5000"})
    assert shop.fail() == shop.resume(workflow=LIVE) == ("paused", [])
    assert "could not be stored" in shop.handle.status().reason
    assert shop.resume(workflow=RECORDED) == ("failed", [100])


def test_a_change_by_the_previous_compensation_counts(shop):
    halve = {"order): order.refund()": "order): order.refund(); order.due //= 2"}
    shop.start(halve | {"order.due = due = 40": "await charge(order)"})
    assert shop.fail() == ("paused", [100])
    assert shop.resume(step=LIVE) == ("failed", [50])


@pytest.mark.parametrize(
    ("trailer", "options", "amount"),
    [(b"", {"app": RECORDED}, 40), (b"\n\0step 1f order", {"app": LIVE}, 100), (b"\n\0step 1f order", {"step": LIVE}, 40)],
    ids=["0.4.0", "0.5.0", "0.5.0, declared"],
)
def test_a_stored_step_keeps_the_reading_of_its_release(shop, monkeypatch, trailer, options, amount):
    with monkeypatch.context() as earlier:
        earlier.setattr(snapshots, "trailer", lambda *_: trailer)
        shop.start({})
    shop.serve(**options)
    assert shop.fail() == ("failed", [amount])


@pytest.mark.parametrize("remedy", [{"step": LIVE}, {"workflow": LIVE}], ids=["step", "workflow"])
@pytest.mark.parametrize("trailer", [b"\n\0step 1f:recorded", b"\n\0step 1f:checked"], ids=["0.8.0", "this release"])
def test_a_step_without_a_declaration_pauses_for_a_captured_value(shop, monkeypatch, trailer, remedy):
    with monkeypatch.context() as earlier:
        earlier.setattr(snapshots, "trailer", lambda *_: trailer)
        shop.start(CAPTURED, edition=3)
    shop.serve()
    assert shop.fail() == ("paused", [])
    assert shop.resume(**remedy) == ("failed", [40])


def standalone(name, options, changes, environment=()):
    source = edit(SOURCE, {'await ctx.signal("go")': "pass"} | changes)
    return f"import rekindle\napp = rekindle.App({name!r}, environment={dict(environment)})\nSTEP, WORKFLOW = {options}, {{}}\n{source}"


def test_a_deployed_session_continues_after_an_upgrade(cluster, client, tmp_path):
    ledger, file = tmp_path / "refunds", tmp_path / "app" / "refunding.py"
    file.parent.mkdir()
    changes = {"refunds.append(self.due)": f"print(self.due, file=open({str(ledger)!r}, 'a'), flush=True)"}
    file.write_text(standalone("refunding", {}, changes, {SWITCH: "1"}))
    cluster.cli("deploy", file)
    handle = client.start("refunding.job")
    with pytest.raises(rekindle.SessionPaused, match="uses `order`"):
        handle.result(TIMEOUT, or_paused=True)
    file.write_text(standalone("refunding", LIVE, changes))
    cluster.cli("deploy", file)
    handle.upgrade()
    handle.resume()
    with pytest.raises(rekindle.SessionFailed):
        handle.result(TIMEOUT, or_paused=True)
    assert ledger.read_text() == "40\n"


def test_the_test_kit_names_the_variable_too(monkeypatch, tmp_path):
    write_edition(monkeypatch, 1)
    module = release(monkeypatch, tmp_path, standalone("refunding", {}, {}))
    with pytest.raises(testing.Nondeterminism, match="uses `order`"):
        testing.run(module.job)
    assert module.refunds == []


def test_a_wrong_declaration_is_refused():
    with pytest.raises(rekindle.UsageError, match='must be "live" or "recorded"'):
        rekindle.step(compensate=print, compensate_with="latest")(print)
    with pytest.raises(rekindle.UsageError, match="no compensation"):
        rekindle.step(compensate_with="live")(print)
    with pytest.raises(rekindle.AppError, match='must be "live" or "recorded"'):
        rekindle.App("shop", compensate_with=True)


@pytest.mark.slow
def test_the_previous_feature_level_pauses_too(monkeypatch, tmp_path):
    with Cluster(tmp_path, nodes=1, node_flags=[f"--highest-level={LOWEST_SERVED_LEVEL}"]) as cluster, cluster.client() as client:
        shop = Shop(lambda source: release(monkeypatch, tmp_path, source), cluster.endpoints, client)
        with shop.serving:
            shop.start({"# before": SAVE})
            assert shop.fail() == ("paused", [])
            assert shop.resume(step=LIVE) == ("failed", [40])
