"""The model rejects a missing compensation unless a kill has lost the step's result for good."""

import pytest

from tools.generator.model import Event, History, check
from tools.generator.programs import Program, Round, Step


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
