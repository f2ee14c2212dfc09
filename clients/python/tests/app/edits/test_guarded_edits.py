"""After an edit or a restart, a session does what the old or the new code would do, or it stops."""

from pathlib import Path
from collections.abc import Callable
from typing import Any

import pytest
from helpers.releases import edit, release

import rekindle
from tools.cluster import TIMEOUT, until

Outcome = Callable[..., Any]

HEAD = """
import asyncio, enum, threading, pydantic
from dataclasses import dataclass, field
DONE = []
@rekindle.step(idempotent=True)
async def do(what):
    DONE.append(what)
    return what
"""
ENUM = """
class Decision(enum.Enum):
    APPROVE = enum.auto()
    REJECT = enum.auto()
    DEFER = enum.auto()
@dataclass
class Review:
    decision: Decision
@app.workflow
async def job(ctx, review: Review):
    decision = SOURCE
    await ctx.signal("go")
    return decision.name
"""
SOURCES = {
    "result": 'await ctx.step("decide", lambda: Decision.REJECT)',
    "input": "review.decision",
    "signal": 'await ctx.signal("decision", Decision)',
}
TWO_PLACES = """
@app.workflow
async def job(ctx):
    paid = [await do("early")] if True else []
    await ctx.signal("go")
    return [*paid, *([await do("late")] if False else [])]
"""
PATCHED = {"if True": 'if not await ctx.patched("later")', "if False": 'if await ctx.patched("later")'}
LOOP = """
@app.workflow(checkpoint_every=1)
async def job(ctx):
    answers = ctx.restored or []
    while len(answers) < 3:
        await ctx.checkpoint(answers)
        answer = False
        await (ctx.signal("go") if len(answers) == 1 else do("work"))
        answers.append(answer)
    return answers
"""
WAITS = """
@app.workflow
async def job(ctx):
    reminder = asyncio.ensure_future(ctx.sleep("1h"))
    await ctx.signal("go")
    return await do("refund")
"""
RACE = """
ORDER = [1, 2]
def pay(hidden, amount):
    for barrier in hidden:
        barrier.wait()
    return amount
@app.workflow
async def job(ctx):
    turns = {amount: threading.Event() for amount in (1, 2)}
    both = threading.Barrier(2)
    async def racer(amount):
        await asyncio.to_thread(turns[amount].wait)
        turns[ORDER[1]].set()
        return await ctx.step("pay", pay, iter([both]), amount)
    await ctx.step("pay", pay, iter([]), 2)
    turns[ORDER[0]].set()
    paid = await asyncio.gather(racer(1), racer(2))
    await ctx.signal("go")
    return paid
"""
CLIENT = """
@rekindle.connection_state("token")
class Bill:
    def __init__(self):
        self.lock, self.total, self.receipt, self.token, self.connection = threading.Lock(), 0, None, None, None
    def charge(self, cents):
        if self.token is None:
            self.token, self.connection = "secret", threading.Event()
        self.connection.set()
        self.total, self.receipt = self.total + cents, f"paid {cents}"
@app.workflow
async def job(ctx):
    bill = Bill()
    for cents in 300, 400:
        await ctx.step("charge", bill.charge, cents)
    await ctx.signal("go")
    receipt = bill.receipt
    await ctx.step("charge", bill.charge, 1)
    return [bill.total, receipt]
"""
PRIVATE = """
class Order(pydantic.BaseModel):
    cents: int
    _discount: int = 0
def redeem(order):
    order._discount += 400
@app.workflow
async def job(ctx):
    order = Order(cents=1000)
    await ctx.step("redeem", redeem, order)
    order._note = "gift"
    await ctx.step("show", repr, order)
    await ctx.signal("go")
    return order.cents - order._discount
"""
SEATS = """
class Seat:
    def __init__(self, name):
        self.name, self.lock = name, threading.Lock()
@dataclass
class Order:
    receipt: str | None = None
@app.workflow
async def job(ctx):
    order, moving = Order(), Seat("")
    order.receipt = await ctx.step("pay", str, "receipt", compensate=lambda: DONE.append(order.receipt))
    for seat in Seat("a"), Seat("b"):
        moving.name = seat.name.upper()
        await ctx.step("book", int, compensate=lambda: DONE.append(seat.name + moving.name), compensate_with="recorded")
    await ctx.signal("go")
    raise rekindle.TerminalError("sold out")
"""
OFFER = """
@dataclass
class Offer:
    discount: int = 0
@app.workflow
async def job(ctx):
    await ctx.signal("go")
    return (await ctx.signal("offer", Offer)).discount
"""
CHARGE = """
import os
FEE = 50
WORKER = os.getpid()
@app.workflow
async def job(ctx):
    paid = await ctx.step("charge", lambda: WORKER and int(1000 + FEE))
    await ctx.signal("go")
    return paid
"""
UNREPEATABLE = """
class Item: ...
def fill(cart):
    cart.append(Item())
    return "receipt"
@app.workflow
async def job(ctx):
    try:
        await ctx.step("fill", fill, [], compensate=lambda receipt: DONE.append("undo " + receipt))
    except Exception:
        await do("fallback")
    await do("ship")
"""

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")


@pytest.fixture
def outcome(roll_out: Any) -> Outcome:
    """Returns the result after an edit, or the reason why the session has stopped before any new step."""

    def outcome(source: str, *arguments: Any, edition: int = 3) -> Any:
        handle, module = roll_out(HEAD + source, *arguments, edition=edition)
        if (status := handle.status()).status == "completed":
            return handle.result(TIMEOUT)
        assert (status.status, module.DONE) == ("paused", []), status.reason
        return status.reason

    return outcome


@pytest.mark.parametrize("source", SOURCES)
def test_a_renumbered_enum_stops_the_replay(outcome: Outcome, source: str) -> None:
    code = edit(ENUM, {"SOURCE": SOURCES[source]})
    reason = outcome(code, {"    APPROVE": "    ASK = enum.auto()\n    APPROVE"}, {"decision": 2}, [("decision", 2)], edition=2)
    assert "`Decision.REJECT` would become `APPROVE`" in reason and "`REJECT = 2`" in reason


def test_an_enum_cannot_be_renumbered_while_a_signal_may_be_on_its_way(outcome: Outcome) -> None:
    code = edit(ENUM, {"SOURCE": "Decision.DEFER", 'signal("go")': 'signal("go", Decision | None)', ", review: Review": ""})
    assert "`Decision.APPROVE` would become `ASK`" in outcome(code, {"    APPROVE": "    ASK = enum.auto()\n    APPROVE"})
    assert outcome(code, {"REJECT": "DECLINE", "@dataclass": "    ASK = enum.auto()\n@dataclass"}) == "DEFER"


def test_an_enum_cannot_be_renumbered_while_a_signal_may_be_buffered(outcome: Outcome) -> None:
    code = edit(ENUM, {"SOURCE": "None", "return decision.name": 'return (await ask(ctx)).decision.name', ", review: Review": ""})
    code += 'async def ask(ctx):\n    return await ctx.signal("review", Review)\n'
    early = None, [("review", {"decision": 2})]
    reason = outcome(code, {"    APPROVE": "    ASK = enum.auto()\n    APPROVE"}, *early)
    assert "edited.py:26: the signal `review`" in reason and "`Decision.APPROVE` would become `ASK`" in reason
    assert outcome(code, {"@dataclass": "    ASK = enum.auto()\n@dataclass"}, *early) == "REJECT"


def test_a_renamed_field_of_a_buffered_signal_stops_the_role(outcome: Outcome) -> None:
    rename = {"discount": "rebate"}
    assert "would lose its field `discount`" in outcome(OFFER, rename, None, [("offer", {"discount": 300})])
    assert outcome(OFFER, rename, None, [("offer", {"note": "never a field"})]) == 0


@pytest.mark.parametrize("changes", [{"1000": "1500"}, {"FEE = 50": "FEE = 70"}], ids=["a literal", "a global"])
def test_an_edited_constant_in_a_lambda_stops_the_replay(outcome: Outcome, changes: dict[str, str]) -> None:
    assert "constants of the lambda" in outcome(CHARGE, changes)


def test_a_lambda_may_be_edited_around_its_constants(outcome: Outcome) -> None:
    assert outcome(CHARGE, {"FEE = 50": "FEE = 50\nPRICE = 1000", "int(1000": "round(PRICE", "os.getpid()": "-os.getpid()"}) == 1050


def test_a_signal_may_have_an_enum_that_is_too_large_to_record(outcome: Outcome) -> None:
    members = "".join(f"    REASON_{number} = enum.auto()\n" for number in range(300))
    code = edit(ENUM, {"SOURCE": SOURCES["signal"], "@dataclass": members + "@dataclass"})
    assert outcome(code, {}, {"decision": 2}, [("decision", 2)]) == "REJECT"


def test_a_renamed_member_goes_by_value_and_a_deleted_one_does_not(outcome: Outcome) -> None:
    code = edit(ENUM, {"SOURCE": 'await ctx.step("decide", Decision, 2)'})
    assert outcome(code, {"REJECT": "DECLINE"}, {"decision": 2}) == "DECLINE"
    assert "would become `DEFER`" in outcome(code, {"    REJECT = enum.auto()\n": ""}, {"decision": 1})


def test_one_patch_guards_two_places(outcome: Outcome) -> None:
    assert outcome(TWO_PLACES, PATCHED) == ["early"]


def test_an_earlier_journal_warns_of_a_patch_in_two_places(roll_out: Any) -> None:
    handle, _ = roll_out(HEAD + TWO_PLACES, PATCHED, edition=2)
    assert handle.result(TIMEOUT) == ["early", "late"]
    until(lambda: any("patch `later` is true here, but was false at edited.py" in line.text for line in handle.logs()))


@pytest.mark.parametrize(("option", "last"), [("", False), (", each=True", True)])
def test_a_loop_takes_a_patch_only_if_it_asks_each_time(outcome: Outcome, option: str, last: bool) -> None:
    assert outcome(LOOP, {"answer = False": f'answer = await ctx.patched("new"{option})'}) == [False, False, last]


def test_a_patch_is_false_after_a_checkpoint_of_other_code(outcome: Outcome) -> None:
    assert outcome(LOOP, {"return answers": 'return await ctx.patched("new")'}) is False
    assert outcome(edit(LOOP, {"return answers": 'return await ctx.patched("new")'}), {}) is True


def test_an_ambiguous_draw_stops_the_replay(outcome: Outcome) -> None:
    code = edit(LOOP, {"    answers = ctx": "    order = ctx.uuid()\n    answers = ctx"})
    assert outcome(code, {"    order =": "    trace = ctx.uuid()\n    order ="}) == [False] * 3
    assert "unclear which gets the recorded value" in outcome(code, {"    order =": "    trace = ctx.uuid()\n    order_id ="})


@pytest.mark.parametrize(
    ("changes", "cause"),
    [
        ({'await ctx.signal("go")': "await asyncio.sleep(0)"}, "if question `go` was removed, moved or is now skipped"),
        ({'ctx.sleep("1h")': "asyncio.sleep(0)"}, "does not return to timer `sleep`"),
        ({'"go"': '"proceed"'}, 'wait for `"proceed" if await ctx.patched("proceed") else "go"`'),
    ],
    ids=["a removed wait", "a removed timer", "a renamed signal"],
)
def test_edited_code_returns_to_what_is_open(outcome: Outcome, changes: dict[str, str], cause: str) -> None:
    assert cause in outcome(WAITS, changes)


@pytest.mark.parametrize(
    ("changes", "line"),
    [({'"go"': '"proceed"'}, '"proceed"'), ({'"go"': '"go", about=1'}, "about=1")],
    ids=["a renamed signal", "a new subject"],
)
def test_a_refusal_at_a_wait_names_its_line(roll_out: Any, changes: dict[str, str], line: str) -> None:
    handle, module = roll_out(HEAD + WAITS, changes)
    [number] = [at for at, text in enumerate(Path(module.__file__).read_text().splitlines(), 1) if line in text]
    assert f"edited.py:{number}" in handle.status().reason


def test_an_opaque_call_in_a_race_is_not_confused_with_an_equal_one_before_the_race(outcome: Outcome) -> None:
    assert outcome(RACE, {"ORDER = [1, 2]": "ORDER = [2, 1]"}) == [1, 2]
    twins = edit(RACE, {"iter([both]), amount)": "iter([both]), 2)"})
    assert "cannot be told apart" in outcome(twins, {"ORDER = [1, 2]": "ORDER = [2, 1]"})


def test_a_cancelled_timer_may_be_removed(outcome: Outcome) -> None:
    code = edit(WAITS, {"    await ctx.signal": '    await do("check")\n    reminder.cancel()\n    await ctx.signal'})
    assert outcome(code, {'ctx.sleep("1h")': "asyncio.sleep(0)"}) == "refund"


def test_a_changed_duration_is_reported(roll_out: Any) -> None:
    handle, _ = roll_out(HEAD + WAITS, {"1h": "2h"})
    assert (handle.result(TIMEOUT), list(handle.status().orphaned_steps)) == ("refund", [])
    until(lambda: any("a duration of 3600s, and now has a duration of 7200s" in line.text for line in handle.logs()))


def test_a_refusal_has_the_line_and_a_remedy(outcome: Outcome) -> None:
    reason = outcome(edit(TWO_PLACES, {'"early"': "1000"}), {"1000": "1500"})
    assert "at edited.py:14: step `do(1500)` was `do(1000)`" in reason
    assert '`1500 if await ctx.patched("what") else 1000`' in reason
    assert "keep `Order = Sale` in its module" in outcome(PRIVATE, {"Order": "Sale"})


def test_a_refusal_shows_the_call_that_an_edit_has_removed(outcome: Outcome) -> None:
    reason = outcome(TWO_PLACES, {'[await do("early")]': "[]"})
    assert 'if step `do("early")` was removed, moved or is now skipped, keep it there under `if not await ctx.patched("NAME")`' in reason


def test_a_client_logs_in_again_and_keeps_the_data_beside_it(outcome: Outcome) -> None:
    assert outcome(CLIENT, {}) == [701, "paid 400"]


def test_a_private_field_is_restored_and_its_edit_is_only_reported(roll_out: Any) -> None:
    handle, _ = roll_out(HEAD + PRIVATE, {"gift": "present"})
    assert (handle.result(TIMEOUT, or_paused=True), [it.name for it in handle.status().orphaned_steps]) == (600, ["show"])


def test_a_compensation_gets_plain_objects_as_they_were(roll_out: Any) -> None:
    handle, module = roll_out(HEAD + SEATS, {})
    assert (handle.status().status, module.DONE) == ("failed", ["bB", "aA", "receipt"])


def test_a_change_that_cannot_be_replayed_pauses_the_first_run(cluster: Any, client: Any, monkeypatch: Any, tmp_path: Any) -> None:
    module = release(monkeypatch, tmp_path, f"import rekindle\napp = rekindle.App('unrepeatable'){HEAD}{UNREPEATABLE}")
    with module.app.serve(endpoints=cluster.endpoints):
        handle = client.start("unrepeatable.job")
        with pytest.raises(rekindle.SessionPaused, match="step `fill` changed an object"):
            handle.result(TIMEOUT, or_paused=True)
        assert module.DONE == []
        handle.cancel()
        until(lambda: handle.status().status == "cancelled")
    assert module.DONE == ["undo receipt"]


@pytest.mark.parametrize(("rows", "problem"), [("", "has a header but no rows"), ("12.000\n", "may be 12.000 or 12000")])
def test_a_file_that_would_lose_data_is_refused(roll_out: Any, tmp_path: Any, rows: str, problem: str) -> None:
    (file := tmp_path / "stock.csv").write_text(f"count\n{rows}")
    code = """
@dataclass
class Row:
    count: int
@app.workflow
async def job(ctx, path):
    await ctx.signal("go")
    return await ctx.step("read", lambda: len(list(rekindle.read_csv(path, Row))))
"""
    handle, _ = roll_out(HEAD + code, {}, str(file))
    assert handle.status().status == "failed" and problem in handle.status().reason
