"""The model rejects histories that differ only slightly from those that the manual allows."""

import pytest

from tools.generator.model import Event, History, check
from tools.generator.programs import Op, Program, Round, Step


def violations(recovery, value, *, killed, role="main", label="done"):
    """A step has its effect in process 1, its role continues in process 2, and the session fails without undoing it."""
    step = Step("step", 1, "a", recovery, compensate=True)
    events = [Event("call", 1, "key", "s", role, 1), Event("effect", 1, "key", "s", role, 1)]
    events += [Event("value", 1, value, "s", role, 2)] if value else []
    ops = [step]
    if role != "main":
        ops = [Round(role, 2, ops, abandon=label != "done")]
        events.append(Event("value", 2, label, "s", "main", 3))
    history = History("s", events, {"s": "failed"}, killed=killed)
    return [violation.rule for violation in check(Program(ops, "fail"), history)]


def test_a_result_that_a_kill_has_lost_excuses_the_compensation():
    assert violations("none", "unknown", killed={1}) == []
    assert violations("lookup", None, killed={1}, role="helper", label="failed") == []


@pytest.mark.parametrize("role", ["main", "helper"])
def test_a_step_that_returned_must_be_undone(role):
    assert violations("none", "receipt 1", killed={1}, role=role) == ["undo"]


def test_the_kill_of_a_later_process_excuses_nothing():
    assert "undo" in violations("none", "unknown", killed={2})


def test_a_lost_round_alone_excuses_nothing():
    assert violations("lookup", None, killed=set(), role="helper", label="failed") == ["undo"]
    assert violations("lookup", "receipt 1", killed={1}, role="helper", label="failed") == ["undo"]


@pytest.mark.parametrize(
    ("recovery", "ending", "is_allowed"), [("idempotent", "raise", True), ("none", "raise", False), ("idempotent", "start", False)]
)
def test_only_an_exception_lets_a_failed_idempotent_step_run_again(recovery, ending, is_allowed):
    program = Program([Step("step", 1, "a", recovery, errors=1), Op("raise", 2)])
    first = [("call", 1, "key"), ("value", 1, "error"), (ending, 2, None)]
    second = [("start", 0, False), ("call", 1, "key"), ("effect", 1, "key"), ("value", 1, "receipt 1"), ("value", 2, None)]
    events = [Event(*fields, "s", "main", 1) for fields in first + second]
    assert (not check(program, History("s", events, {"s": "completed"}, ["receipt 1", None]))) == is_allowed
