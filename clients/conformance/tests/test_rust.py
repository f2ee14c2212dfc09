"""What only the Rust SDK has: panics, its misuse errors, named compensations, its client and its example."""

import json
import subprocess

import pytest
from suites import BINARY, IS_ATTACHED, LANGUAGES, Session, result

import rekindle
from tools.cluster import TIMEOUT

SCENARIOS = LANGUAGES["rust"].format("scenarios")


@pytest.fixture
def session(cluster, tmp_path):
    return Session(cluster, SCENARIOS, tmp_path)


def test_a_panic_restarts_only_its_role(session):
    handle = session.start("steps", "panic")
    assert result(handle) == session.effects() == ["a", "b"]
    recoveries = handle.status().recoveries
    assert [recovery.restarted for recovery in recoveries] == [["main"], ["main"]]
    assert "crash at a" in recoveries[0].cause
    # Only a panic hook learns the line, and an attached worker sets none.
    assert ("job.rs" in recoveries[0].cause) != IS_ATTACHED


def test_mistakes_are_typed_errors_and_are_not_retried(session):
    handle = session.start("mistakes")
    codes, texts = zip(*result(handle))
    assert codes == ("PAYLOAD", "LIMIT", "STEP", "PAYLOAD", "STEP", "TERMINAL", "USAGE", "USAGE")
    assert "inside a step" in texts[2] and "in a step" in texts[4] and "spawned task" in texts[6]
    assert [step.attempts for step in handle.status().steps] == [1] * 4


def test_compensations_survive_a_checkpoint(session, crash):
    reason = "crash" if crash == "kill" else crash
    with pytest.raises(rekindle.SessionFailed, match=f"restored: true, after: .*{reason}"):
        result(session.start("long_saga", crash))
    assert session.effects() == [f"undo {number}" for number in reversed(range(6))]


def test_the_client_passes_over_an_unreachable_node(cluster, session, tmp_path):
    endpoints = {"REKINDLE_ENDPOINTS": f"127.0.0.1:0,{cluster.environment['REKINDLE_ENDPOINTS']}"}
    subprocess.run(
        [SCENARIOS, "check-client", tmp_path], env=cluster.environment | endpoints, check=True, timeout=TIMEOUT
    )


def test_the_example_runs(cluster):
    command = [BINARY, "run", LANGUAGES["rust"].format("checkout"), "--input", '{"id": 17, "cents": 990}']
    printed = subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=TIMEOUT).stdout
    assert json.loads(printed)["order"] == 17
