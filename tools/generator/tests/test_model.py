"""The model accepts what the manual allows, and rejects histories that differ from that only slightly."""

import pytest

from tools.generator.history import Event, History
from tools.generator.model import check
from tools.generator.programs import Checkpoint, Child, Op, Program, Round, Step, Tasks

A, B = "1/0/a", "1/0/b"
"""Receipts of step 1 with two idempotency keys."""
NOISY_A, NOISY_B = "1/1/a", "1/2/b"


def rules(program, events, status="completed", result=None, **facts):
    """An event is (event, id, value), and optionally its process and role. Each takes `pace` seconds."""

    def event(at, event, id, value=None, process="p", role="main"):
        return Event(at, event, id, "s", role, value, process, at * facts.get("pace", 1))

    known = {name: value for name, value in facts.items() if name != "pace"}
    history = History("s", [event(at, *it) for at, it in enumerate(events)], {"s": status}, result, **known)
    history.gone |= history.killed
    return sorted({violation.rule for violation in check(program, history)})


def runs(receipt, process="p", role="main"):
    id, token, _ = receipt.split("/")
    events = [("begin", int(id), int(token)), ("call", int(id), receipt), ("effect", int(id), receipt)]
    return [(*event, process, role) for event in events]


def returns(receipt, process="p", role="main"):
    return [*runs(receipt, process, role), ("value", int(receipt.split("/")[0]), receipt, process, role)]


def undoes(receipt, key="u"):
    return [("undo", int(receipt.split("/")[0]), [receipt, f"{key}{receipt}"])]


def step(recovery="none", id=1, **options):
    return Step("step", id, f"step-{id}", recovery, **options)


REPORTED = {"s": [("main", "step-1")]}
RESTART = [("start", 0, [False, 0], "q")]


def test_only_an_idempotent_step_may_have_its_effect_twice_and_only_under_one_key():
    twice = runs(A) + RESTART + returns(A, "q")
    assert rules(Program([step("idempotent")]), twice, result=[A], killed={"p"}) == []
    assert rules(Program([step("lookup")]), twice, result=[A], killed={"p"}) == ["effect"]
    assert rules(Program([step("idempotent")]), twice, result=[A]) == ["attempts"]
    assert rules(Program([step("idempotent")]), runs(A) + returns(B, "q"), result=[B], killed={"p"}) == ["key"]


def test_an_unknown_outcome_needs_a_kill_during_the_step():
    events = [*runs(A), ("value", 1, "unknown", "q")]
    program = Program([step(compensate=True)], "fail")
    assert rules(program, events, "failed", killed={"p"}, orphans=REPORTED) == []
    assert rules(program, events, "failed", killed={"p"}) == ["undo"]
    assert rules(program, events, "failed", killed={"q"}) == ["result", "undo"]


def test_a_timeout_needs_its_time():
    program, events = Program([step(timeout="hang")]), [*runs(A)[:2], ("value", 1, "timeout")]
    assert rules(program, events, result=["timeout"]) == []
    assert rules(program, events, result=["timeout"], pace=0.01) == ["result"]


def test_a_step_that_returned_is_undone_if_and_only_if_the_session_stops():
    ops = [step(compensate=True)]
    assert rules(Program(ops, "fail"), returns(A) + undoes(A), "failed") == []
    assert rules(Program(ops, "fail"), returns(A), "failed", killed={"p"}) == ["undo"]
    assert rules(Program(ops, "fail"), returns(A) + 2 * undoes(A), "failed") == ["undo"]
    assert rules(Program(ops), returns(A) + undoes(A), result=[A]) == ["undo"]


def test_compensations_run_newest_first():
    program, second = Program([step(compensate=True), step(id=2, compensate=True)], "fail"), "2/0/c"
    assert rules(program, returns(A) + returns(second) + undoes(second) + undoes(A), "failed") == []
    assert rules(program, returns(A) + returns(second) + undoes(A) + undoes(second), "failed") == ["order"]


def test_a_late_success_is_undone_or_reported():
    program = Program([step("idempotent", compensate=True, timeout="late")])
    events = [*runs(A)[:2], ("value", 1, "timeout"), ("effect", 1, A)]
    assert rules(program, events + undoes(A), result=["timeout"]) == []
    assert rules(program, events, result=["timeout"], orphans=REPORTED) == []
    assert rules(program, events, result=["timeout"], gone={"p"}) == ["late"]


def test_a_closure_pauses_only_in_doubt_and_before_a_checkpoint_of_its_role():
    pause = [("resume", 0, "step `step-1` may have taken effect, and cannot be compensated", "", "")]
    booking = step("idempotent", compensate=True, timeout="hang")
    program = Program([booking, Checkpoint("checkpoint", 2, repeat=True)], "fail")
    doubt = [*runs(A), ("value", 1, "timeout"), *pause]
    assert rules(program, doubt, "failed", orphans=REPORTED) == []
    assert rules(program, doubt, "failed") == ["late"]
    for without in (Program([booking], "fail", helper_checkpoint="head"), Program(program.ops[::-1], "fail")):
        assert rules(without, doubt, "failed", orphans=REPORTED) == ["status"]
    assert rules(program, returns(A) + pause + undoes(A), "failed") == ["status"]


@pytest.mark.parametrize(("receipt", "broken"), [(B, []), (A, ["undo"])])
def test_a_resumed_step_does_not_return_its_compensated_effect(receipt, broken):
    program = Program([step("idempotent", compensate=True, timeout="late", catch=False)])
    failure = [("start", 0, [False, 0]), ("begin", 1, 0), ("raise", 1, "timeout")]
    events = runs(A) + undoes(A) + 6 * failure + [("resume", 0, "it raised", "", "")] + returns(receipt)
    assert rules(program, events, result=[receipt]) == broken


@pytest.mark.parametrize(
    ("recovery", "ending", "is_allowed"),
    [("idempotent", "raise", True), ("none", "raise", False), ("idempotent", "noise", False)],
)
def test_only_an_exception_lets_a_failed_idempotent_step_run_again(recovery, ending, is_allowed):
    program = Program([step(recovery, errors=1), Op("raise", 2)])
    events = [*runs(A)[:2], ("refusal", 1), ("value", 1, "error"), (ending, 2), *RESTART, *returns(A), ("value", 2)]
    assert (not rules(program, events, result=[A, None])) == is_allowed


def test_draws_replay_alike_and_do_not_collide():
    program = Program([Op("draw", 1), Op("draw", 2)])
    assert rules(program, [("value", 1, ["x"]), ("value", 2, ["y"])], result=[["x"], ["y"]]) == []
    assert rules(program, [("value", 1, ["x"]), ("value", 2, ["x"])], result=[["x"], ["x"]]) == ["uuid"]
    events = [("value", 1, ["z"]), ("value", 1, ["x"]), ("value", 2, ["y"])]
    assert rules(program, events, result=[["x"], ["y"]]) == ["replay"]


def test_a_lost_round_needs_failures_and_keeps_its_compensations():
    program = Program([Round("helper", 2, [step(compensate=True)], abandon=False)], "fail")
    booked, lost = returns(A, role="helper"), [("value", 2, ["failed", 0, None])]
    failures = 2 * [("raise", 2, None, "p", "helper")]
    assert rules(program, booked + failures + lost + undoes(A), "failed") == []
    assert rules(program, booked + failures + lost, "failed") == ["undo"]
    assert rules(program, booked + lost + undoes(A), "failed") == ["result"]


def test_limited_steps_do_not_overlap():
    program = Program([Tasks("gather", 3, [[step(limited=True)], [step(id=2, limited=True)]])])
    first, second, result = returns(A), returns("2/0/c"), [[A], ["2/0/c"]]
    assert rules(program, [*first, *second, ("value", 3, result)], result=[result]) == []
    assert rules(program, [*first[:2], *second, *first[2:], ("value", 3, result)], result=[result]) == ["limit"]


def test_signals_replies_and_outputs_arrive_once():
    program = Program([Op("signal", 1), Op("request", 2), Op("output", 3)])
    events, right = [("value", 1, 1), ("value", 2, 2), ("value", 3, 0)], {"replies": {2: -2}, "outputs": [[3, 0]]}
    assert rules(program, events, result=[1, 2, 0], **right) == []
    assert rules(program, events, result=[1, 2, 0], **right | {"replies": {}}) == ["reply"]
    assert rules(program, events, result=[1, 2, 0], **right | {"outputs": 2 * [[3, 0]]}) == ["outputs"]
    assert rules(program, [("value", 1, 4), *events[1:]], result=[4, 2, 0], **right) == ["result"]


def test_a_child_runs_in_one_session():
    program = Program([Child("child", 1, "child", Program([]))])
    starts = [Event(at, "start", 1, id, "main", [False, 0], "p", 0) for at, id in enumerate("cd")]
    for count, broken in ((1, []), (2, ["child"])):
        events = [*starts[:count], Event(2, "value", 1, "s", "main", [0, []], "p", 0)]
        history = History("s", events, dict.fromkeys("scd", "completed"), [[0, []]])
        assert [violation.rule for violation in check(program, history)] == broken


def rolled_back(op, first, between, second, **facts):
    events = [*returns(first), ("raise", 2), *between, *RESTART, *returns(second), ("value", 2)]
    return rules(Program([op, Op("raise", 2)], rollback="nondeterministic"), events, result=[second, None], **facts)


def test_a_rollback_compensates_a_step_before_it_runs_again_under_a_new_key():
    assert rolled_back(step(compensate=True), A, undoes(A), B) == []
    assert rolled_back(step(compensate=True), A, [], B) == ["undo"]
    assert rolled_back(step("idempotent", compensate=True), A, undoes(A), A) == ["undo"]


def test_another_step_runs_again_only_with_other_arguments_and_a_report():
    resume = [("resume", 0, "role `main` was rolled back across step `step-1(1)`", "", "")]
    assert rolled_back(step("idempotent"), NOISY_A, [], NOISY_B, orphans=REPORTED) == []
    assert rolled_back(step("idempotent"), NOISY_A, [], NOISY_B) == ["effect"]
    assert rolled_back(step("idempotent"), A, [], B, orphans=REPORTED) == ["effect"]
    assert rolled_back(step(), NOISY_A, resume, NOISY_B, orphans=REPORTED) == []
    assert rolled_back(step("idempotent"), NOISY_A, resume, NOISY_B, orphans=REPORTED) == ["status"]


def test_an_interrupted_step_that_is_rolled_back_is_compensated_or_reported():
    program = Program([step("idempotent", compensate=True)], rollback="nondeterministic")
    rerun, facts = RESTART + returns(NOISY_B, "q"), {"result": [NOISY_B], "killed": {"p"}}
    assert rules(program, runs(NOISY_A) + undoes(NOISY_A) + rerun, **facts) == []
    assert rules(program, runs(NOISY_A) + rerun, orphans=REPORTED, **facts) == []
    assert rules(program, runs(NOISY_A) + rerun, **facts) == ["undo"]


def test_a_kept_outcome_answers_only_the_same_arguments():
    events = [*returns(NOISY_A), *RESTART, ("begin", 1, 2), ("value", 1, NOISY_A)]
    assert rules(Program([step()], rollback="nondeterministic"), events, result=[NOISY_A]) == ["arguments"]


@pytest.mark.parametrize(("served", "broken"), [([[1, 2]], []), ([[1, 1], [1, 2]], ["orphan"])])
def test_no_orphan_message_survives(served, broken):
    program, value = Program([Round("helper", 1, [], abandon=False)], rollback="divergent"), ["done", 2, [served, []]]
    assert rules(program, [("value", 1, value)], result=[value]) == broken


@pytest.mark.parametrize(("released", "broken"), [(2, []), (1, ["outputs"])])
def test_no_output_of_an_execution_that_was_rolled_back_is_released(released, broken):
    program, events = Program([Op("output", 1)], rollback="nondeterministic"), [("value", 1, 1), ("value", 1, 2)]
    assert rules(program, events, result=[2], outputs=[[1, released]]) == broken
