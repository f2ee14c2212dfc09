"""Hangs, drains, terminations and replays that need real worker processes. `apps/faults` has the scenarios."""

import contextlib
import os

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, Cluster, Dev, until

APP = APPS / "faults" / "faults.py"


class Session:
    def __init__(self, client, scenario, directory):
        directory.mkdir(exist_ok=True)
        self.directory = directory
        (directory / "notes").touch()
        self.handle = client.start("faults", {"scenario": scenario, "directory": str(directory)})

    def notes(self):
        return (self.directory / "notes").read_text().splitlines()

    def release(self):
        (self.directory / "release").touch()

    def result(self):
        return self.handle.result(TIMEOUT, or_paused=True)

    def reaches(self, status):
        return until(lambda: (info := self.handle.status()).status == status and info)

    def logs(self):
        return [line.text for line in self.handle.logs()]


@contextlib.contextmanager
def client_of(**variables):
    with Dev(APP, **variables) as cluster, cluster.client() as client:
        yield client


@pytest.fixture(scope="module")
def client():
    with client_of() as client:
        yield client


def is_alive(pid):
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


def test_a_rejected_signal_can_be_sent_again_with_its_key(client, tmp_path):
    session = Session(client, "late_question", tmp_path)
    with pytest.raises(rekindle.StaleQuestion):
        session.handle.signal("user", "go", question=1, idempotency_key="event")
    session.release()
    until(lambda: session.handle.status().questions)
    for _ in range(2):
        session.handle.signal("user", "go", question=1, idempotency_key="event")
    session.result()


def test_an_answered_question_is_not_listed_before_an_agent_takes_the_answer(client, tmp_path):
    session = Session(client, "late_question", tmp_path)
    session.release()
    until(lambda: session.handle.status().questions)
    session.handle.pause()
    assert session.reaches("paused").questions
    session.handle.signal("user", "go", question=1)
    assert not session.handle.status().questions
    session.handle.resume()
    session.result()


def test_an_eviction_repeats_no_log_line(client, tmp_path):
    session = Session(client, "logs", tmp_path)
    session.reaches("waiting")
    session.handle.signal("user", "go")
    session.result()
    assert [text for text in session.logs() if "the wait" in text] == ["before the wait", "after the wait"]


def test_attempts_are_counted_across_restarts_and_resumes(client, tmp_path):
    session = Session(client, "failing_step", tmp_path)
    assert [step.attempts for step in session.reaches("paused").steps] == [len(session.notes())] == [4]
    session.handle.resume()
    assert [step.attempts for step in session.reaches("paused").steps] == [len(session.notes())] == [7]


def test_no_new_step_runs_in_the_place_of_an_interrupted_one(client, tmp_path):
    session = Session(client, "renamed_step", tmp_path)
    with pytest.raises(rekindle.SessionPaused, match="step `charge` was interrupted.*a new step `renamed`"):
        session.result()
    assert session.notes() == ["charge"]


def test_a_resume_asks_a_failed_lookup_again_instead_of_running_its_step(client, tmp_path):
    session = Session(client, "failing_lookup", tmp_path)
    until(lambda: session.handle.status().status in ("paused", "completed"))
    assert session.notes() == ["charge"]
    session.release()
    session.handle.resume()
    assert (session.handle.result(TIMEOUT), session.notes()) == ("found", ["charge"])


def test_an_asyncio_timer_that_cancelled_a_call_wins_again_on_replay(client, tmp_path):
    session = Session(client, "cancelled_call", tmp_path)
    until(session.notes)
    session.handle.signal("user", "go")
    assert session.result() == "timer"


def test_a_replay_differs_in_the_middle_of_a_large_message(client, tmp_path):
    session = Session(client, "large_message", tmp_path)
    session.reaches("waiting")
    session.handle.signal("user", "go")
    with pytest.raises(rekindle.SessionPaused, match=r"differs at faults\.py:\d+: `item` .* another payload"):
        session.result()


def test_a_timer_that_fires_during_a_checkpoint_does_not_change_the_restored_time(client, tmp_path):
    client.start("faults.overtaken", str(tmp_path)).result(TIMEOUT, or_paused=True)
    first, restored = (tmp_path / "notes").read_text().splitlines()
    assert first == restored


def test_a_step_that_outlives_its_round_is_compensated(client, tmp_path):
    session = Session(client, "skipped_round", tmp_path)
    until(session.notes)
    session.handle.signal("peer", "skip")
    assert session.result() == "skipped"
    session.release()
    until(lambda: session.notes()[1:] == ["undo"])
    # Only the role whose rounds the runtime may end is warned about a compensation that cannot be saved.
    assert [line.role for line in session.handle.logs() if "cannot be compensated" in line.text] == ["peer"]
    assert any("the compensation of step `unsaved` is lost" in line for line in session.logs())


def test_a_late_success_is_compensated_although_the_role_has_crashed(client, tmp_path):
    session = Session(client, "late_success_and_crash", tmp_path)
    until((tmp_path / "crashed").exists)
    session.release()
    session.result()
    assert session.notes()[2:] == ["undo"]


def test_a_step_whose_late_success_was_compensated_runs_again_under_a_new_key(client, tmp_path):
    session = Session(client, "late_success", tmp_path)
    until(lambda: any("failed in attempt 1" in line for line in session.logs()))
    session.release()
    session.reaches("paused")
    session.handle.resume()
    key = session.handle.result(TIMEOUT)
    late, *rest = [line for line in session.notes() if not line.startswith("waiting")]
    assert rest == ["undo", key] and key != late


def test_a_blocked_event_loop_is_logged_with_its_stack(client, tmp_path):
    session = Session(client, "blocking_role", tmp_path)
    until(lambda: any("blocks the event loop" in text and "in wait_for_release" in text for text in session.logs()))
    session.release()
    session.result()
    assert not session.handle.status().recoveries


def test_the_timeout_of_a_step_that_blocks_the_event_loop_holds(client, tmp_path):
    session = Session(client, "blocking_step", tmp_path)
    assert session.result() == 2
    assert "StepTimeout" in session.handle.status().steps[0].errors[0]


def test_stall_timeout_restarts_a_blocked_worker(tmp_path):
    with client_of(STALL_TIMEOUT="2s") as client:
        session = Session(client, "blocking_once", tmp_path)
        session.result()
        assert "`stall_timeout`" in session.handle.status().recoveries[0].cause


def test_terminate_interrupts_no_step_of_another_session(tmp_path):
    # `rekindle dev` replaces the app's `abort_timeout`.
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        cluster.environment["ABORT_TIMEOUT"] = "200ms"
        cluster.deploy(APP)
        victim, slow = (Session(client, "slow_step", tmp_path / name) for name in ("victim", "slow"))
        assert until(victim.notes) == until(slow.notes)
        slow.handle.terminate()

        def has_new_process():
            probe = Session(client, "slow_step", tmp_path / f"probe-{len(list(tmp_path.iterdir()))}")
            probe.release()
            probe.result()
            return probe.notes() != victim.notes()

        until(has_new_process)
        victim.release()
        victim.result()
        until(lambda: not is_alive(int(slow.notes()[0].split()[1])))


def test_a_drain_repeats_no_work_and_the_agent_counts_its_roles(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:

        def roles():
            return [agent["roles"] for agent in cluster.json("agent", "list")["agents"]]

        until(roles)
        cluster.deploy(APP)
        session = Session(client, "rounds", tmp_path / "session")
        until(lambda: "peer 5" in session.notes())
        assert roles() == [2]
        assert len(cluster.json("agent", "show", "agent")["runs"]) == 2
        cluster.cli("agent", "drain", "agent")
        until(lambda: roles() == [0])
        session.release()
        cluster.cli("agent", "uncordon", "agent")
        rounds = session.result()
        assert session.notes() == [f"{role} {number}" for number in range(rounds) for role in ("main", "peer")]
