"""What every SDK must do. See `apps/scenarios.py`."""

import itertools
import uuid

import pytest
from suites import IS_ATTACHED, reaches, result

import rekindle
from tools.cluster import TIMEOUT, until

VALUES = [0, -1.5, 2**53 - 1, "", 'é\n"\U0001f525', True, None, [1, [None]], {"a": {"b": []}}]


def restarted(handle):
    return sorted(role for recovery in handle.status().recoveries for role in recovery.restarted)


def test_messages_arrive_unchanged(session):
    handle = session.start("messages", value=VALUES)
    assert result(handle) == VALUES
    assert restarted(handle) == []


def test_each_crashed_role_replays_alone(session, crash):
    handle = session.start("messages", crash, VALUES)
    assert result(handle) == VALUES
    assert session.crashes() == ["left", "main", "right"]
    roles_per_crash = 3 if IS_ATTACHED and crash == "kill" else 1
    assert restarted(handle) == sorted(session.crashes() * roles_per_crash)


def test_bytes_travel_as_bytes_beyond_the_initial_credit(session, crash):
    handle = session.start("binary", crash, 9)
    expected = (bytes(range(256)) * 2)[-300:]
    assert result(handle) == expected
    assert list(handle.outputs()) == [expected]
    assert session.crashes() == ["main"]


def test_steps_and_outputs_happen_once(session, crash):
    handle = session.start("steps", crash)
    assert result(handle) == session.effects() == list(handle.outputs()) == session.crashes() == ["a", "b"]


def test_interrupted_steps_recover_as_declared(session):
    assert result(session.start("interrupted", "kill")) == ["ran", "looked up", "unknown"]
    names, keys = zip(*map(str.split, session.effects()))
    assert names == ("again", "again", "asked", "bare")
    assert keys[0] == keys[1] and len(set(map(uuid.UUID, keys))) == 3


def test_attempts_and_their_errors_are_recorded(session, crash):
    handle = session.start("retries", crash)
    done, error, timeout = result(handle)
    assert (done, timeout) == ("done", "timeout") and "no luck" in error
    assert session.effects() == session.effects()[:1] * 3 + ["hopeless"] * 2
    steps = handle.status().steps
    summary = [(step.name, step.attempts, step.succeeded) for step in steps]
    assert summary == [("flaky", 3, True), ("hopeless", 2, False), ("slow", 1, False)]
    assert ["try again" in error for error in steps[0].errors] == [True, True]
    assert session.crashes() == ["main"]


def test_a_timer_advances_the_logical_clock(session, crash):
    assert result(session.start("timers", crash, 50)) >= 50
    assert (session.effects(), session.crashes()) == (["before"], ["main"])


def test_a_sleeping_session_leaves_its_worker(session):
    handle = session.start("timers", value=3_600_000)
    reaches(handle, "waiting")
    handle.terminate()


def test_uuids_random_numbers_and_time_repeat_on_replay(session, crash):
    values = result(session.start("determinism", crash))
    assert (session.effects(), session.crashes()) == ([values], ["main"])
    first, second, number, _ = values.split()
    assert uuid.UUID(first) != uuid.UUID(second) and 0 <= float(number) < 1
    other = result(session.start("determinism")).split()
    assert other[0] != first and other[2] != number


def test_a_signal_outlasts_a_timeout_an_eviction_and_a_crash(session, crash):
    handle = session.start("signals", crash, {"amount": 5})
    until(session.effects)
    (question,) = reaches(handle, "waiting").questions
    assert (question.label, question.payload) == ("ask", {"amount": 5})
    handle.signal("person", "answer", {"approved": True}, question=question)
    assert result(handle) == {"approved": True}
    assert (session.effects(), session.crashes()) == (["reminded"], ["main"])


def test_a_loop_resumes_from_its_checkpoint(session, crash):
    handle = session.start("checkpoints", crash)
    outcome = result(handle)
    assert outcome["restored"] and outcome["seen"] == session.effects() == list(handle.outputs())
    assert len({part for token in outcome["seen"] for part in token.split()}) == 16
    assert session.crashes() == ["2", "7"]


def test_races_resolve_the_same_way_on_replay(session, crash):
    assert result(session.start("races", crash)) == session.effects() == ["b", "c", "a"]
    assert session.crashes() == ["main"]


def test_a_retry_retracts_what_the_attempt_streamed(session):
    handle = session.start("streams")
    events = [(event.value, event.retracted) for event in itertools.islice(handle.stream("main"), 3)]
    assert events == [("token", False), (None, True), ("token", False)]
    (session.directory / "finish").touch()
    assert result(handle) is None


def test_a_terminal_error_runs_compensations_in_reverse(session, crash):
    with pytest.raises(rekindle.SessionFailed, match="out of stock"):
        result(session.start("saga", crash, "fail"))
    assert session.effects() == ["first", "second", "undo second", "undo second", "undo first"]


@pytest.mark.parametrize("crash", ["none", "exception", "kill"])
def test_cancel_runs_cleanup_and_then_compensations(session, crash):
    handle = session.start("saga", crash)
    reaches(handle, "waiting")
    handle.cancel("changed my mind")
    with pytest.raises(rekindle.SessionCancelled, match="changed my mind"):
        result(handle)
    repeated = [] if crash == "none" else ["undo second"]
    assert session.effects() == ["first", "second", "cleanup", *repeated, "undo second", "undo first"]


def test_cancel_interrupts_a_hung_step_and_waits_for_one_with_a_compensation(session):
    handle = session.start("stuck")
    until(lambda: len(session.effects()) == 2)
    handle.cancel()
    with pytest.raises(rekindle.Timeout):
        handle.result(timeout=0.5)
    (session.directory / "slow").touch()
    with pytest.raises(rekindle.SessionCancelled):
        result(handle)
    assert sorted(session.effects()[:2]) == ["hung", "slow"]
    assert session.effects()[2:] == ["cleanup", "undo slow"]
    assert not handle.status().recoveries


def test_a_terminal_error_interrupts_a_hung_step_and_waits_for_one_with_a_compensation(session):
    handle = session.start("stuck", value="fail")
    until(lambda: len(session.effects()) == 2)
    (session.directory / "fail").touch()
    until(lambda: any(step.name == "hung" and step.errors for step in handle.status().steps))
    (session.directory / "slow").touch()
    with pytest.raises(rekindle.SessionFailed, match="out of stock"):
        result(handle)
    assert sorted(session.effects()[:2]) == ["hung", "slow"]
    assert session.effects()[2:] == ["cleanup", "undo slow"]
    assert not handle.status().recoveries


def test_terminate_runs_neither(session):
    handle = session.start("saga")
    reaches(handle, "waiting")
    handle.terminate()
    with pytest.raises(rekindle.SessionTerminated):
        result(handle)
    assert session.effects() == ["first", "second"]


def test_a_lasting_error_pauses_the_session_until_it_is_resumed(session):
    handle = session.start("broken")
    with pytest.raises(rekindle.SessionPaused, match="a bug"):
        result(handle)
    (session.directory / "repaired").touch()
    handle.resume()
    assert handle.result(TIMEOUT) == "repaired"
    assert session.effects() == ["once"]


def test_the_monitor_rejects_a_message_outside_the_protocol(session):
    handle = session.start("violation")
    assert "shout" in reaches(handle, "paused").reason
    handle.terminate()
