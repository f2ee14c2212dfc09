"""No effect happens twice, and no replay differs silently."""

import re

import pytest
from suites import LANGUAGES, Session, reaches, result

import rekindle
from tools.cluster import TIMEOUT, until


@pytest.fixture(params=["typescript", "rust"])
def session(request, cluster, tmp_path):
    return Session(cluster, LANGUAGES[request.param].format("faults"), tmp_path)


def logged(handle, text):
    return until(lambda: any(text in line.text for line in handle.logs()))


def test_an_outcome_stays_unknown_until_a_lookup_answers(session):
    handle = session.start("lookup", "kill")
    assert "no answer" in reaches(handle, "paused").reason
    assert session.effects() == ["charge", "lookup", "lookup"]
    (session.directory / "reachable").touch()
    handle.resume()
    assert handle.result(TIMEOUT) == "found"
    assert session.effects() == ["charge", "lookup", "lookup", "lookup"]


def test_a_step_runs_again_if_its_lookup_finds_nothing(session):
    (session.directory / "reachable").touch()
    assert result(session.start("lookup", "kill", "absent")) == "charged"
    assert session.effects() == ["charge", "lookup", "charge"]


def test_a_replay_that_sends_another_payload_names_the_line(session):
    reason = reaches(session.start("differs", "exception"), "paused").reason
    assert re.search(r"replay differs at \S*faults\.\w+:\d+\S*: `item` to `hidden` has another payload", reason)


def test_a_task_that_crashes_the_role_does_not_lose_its_key_to_a_sibling(session):
    assert result(session.start("swapped", "exception")) == ["a", "b"]
    assert sorted(session.effects()) == ["a", "b"]


def test_a_replay_with_one_more_concurrent_step_gives_each_its_own_result(session):
    assert result(session.start("swapped", "exception", "late")) == ["a", "b"]
    assert session.effects() == ["b", "a"]


def test_a_checkpoint_without_a_state_counts_as_restored(session):
    assert result(session.start("stateless", "exception")) is True
    assert session.effects() == ["setup"]


def test_a_checkpoint_at_the_end_of_a_loop_keeps_keys_and_uuids(session):
    handle = session.start("rounds", "exception")
    result(handle)
    assert session.effects() == ["setup", *handle.outputs()]
    batches, tokens = zip(*map(str.split, handle.outputs()))
    assert len(set(batches)) == 1 and len({*batches, *tokens}) == 4
    assert session.crashes() == ["1", "3", "5"]


@pytest.mark.parametrize(("role", "booked"), [("hidden", ["0", "1", "2"]), ("down", ["0", "1"])])
def test_steps_are_compensated_after_the_runtime_took_a_branch(session, role, booked):
    with pytest.raises(rekindle.SessionFailed, match="roll back"):
        result(session.start(role))
    assert session.effects() == booked + [f"undo {number}" for number in reversed(booked)]


def test_a_compensation_that_a_branch_loses_is_logged(session):
    handle = session.start("unnamed")
    assert result(handle) == "failed"
    assert any("the compensation of step `book` is lost" in line.text for line in handle.logs())


def test_a_restore_repeats_the_time_before_the_loop_and_no_uuid_of_an_earlier_round(session):
    result(session.start("prologue", "exception"))
    numbers, times, uuids = zip(*map(str.split, session.effects()))
    assert session.crashes() == ["main"] and numbers.count("3") > 1
    assert len(set(times)) == 1
    assert len(set(zip(numbers, uuids))) == len(set(uuids)) == 2


def test_a_timer_that_fires_during_a_checkpoint_does_not_change_the_restored_time(session):
    result(session.start("overtaken", "exception"))
    first, restored = session.effects()
    assert first == restored


def test_a_step_whose_late_success_was_compensated_runs_again_under_a_new_key(session):
    handle = session.start("late")
    logged(handle, "failed in attempt 1")
    (session.directory / "finish").touch()
    reaches(handle, "paused")
    late = [line for line in session.effects() if line != "began"]
    handle.resume()
    key = handle.result(TIMEOUT)
    # A machine that is busy enough lets the timeout pass before the function begins.
    if session.effects().count("began") == 2:
        assert late == [late[0], f"undo {late[0]}"] and key != late[0]
    assert session.effects()[-1] == key


def test_a_step_that_blocks_still_times_out(session):
    assert result(session.start("blocks")) == "STEP_TIMEOUT"
    if session.app == "faults-rust":
        (session.directory / "finish").touch()
        until(lambda: session.effects() == ["late", "undo late"])


@pytest.mark.parametrize("session", ["typescript"], indirect=True)
def test_a_timer_that_overtakes_a_call_replays_alike_or_stops(session):
    handle = session.start("timer", "exception")
    try:
        assert [result(handle)] == session.effects()
    except rekindle.SessionPaused as paused:
        assert "timer" in paused.reason and session.effects() == ["timer"]
    assert session.effects() == ["call"] or logged(handle, "replay")
