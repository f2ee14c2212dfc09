"""A stopped role cleans up before it is compensated. See `apps/stops.py`."""

import re

import pytest
from suites import LANGUAGES, Session, reaches

from tools.cluster import until

only_rust = pytest.mark.parametrize("language", ["rust"])


class Stops(Session):
    def open(self):
        (self.directory / "open").touch()

    def cancel(self, scenario, crash="none"):
        """Cancels a scenario once it waits."""
        handle = self.start(scenario, crash)
        until(lambda: "waiting" in self.effects())
        handle.cancel()
        return handle

    def drop(self, scenario, crash="none"):
        """Has a scenario drop its future once that waits."""
        handle = self.start(scenario, crash)
        until(lambda: "waiting" in self.effects())
        handle.send("drop")
        return handle

    def ending(self, handle):
        """The status, the effects after the role's first step, and the fates of the listed steps."""
        info = until(lambda: (info := handle.status()).status in ("completed", "failed", "cancelled", "paused") and info)
        assert self.effects()[0] == "reserve-a"
        return info.status, " ".join(self.effects()[1:]), [step.fate for step in info.orphaned_steps]


@pytest.fixture
def stops(cluster, language, tmp_path):
    stops = Stops(cluster, LANGUAGES[language].format("stops"), tmp_path)
    stops.app += ".play"
    return stops


@pytest.mark.parametrize("crash", ["none", "kill"])
def test_a_cleanup_keeps_its_retries_and_precedes_the_compensations(stops, crash):
    stops.open()
    assert stops.ending(stops.cancel("running_step", crash)) == ("cancelled", "waiting book-b unlock release-b release-a", [])


def test_a_cleanup_that_is_under_way_continues(stops):
    handle = stops.cancel("under_way")
    stops.open()
    assert stops.ending(handle) == ("cancelled", "waiting unlock release-a", [])


def test_a_failed_cleanup_is_listed_and_the_compensations_follow(stops):
    stops.open()
    status, effects, fates = stops.ending(stops.cancel("failed_cleanup"))
    assert (status, effects, fates.count("failed")) == ("cancelled", "waiting release-a", 1)


def test_an_equal_call_in_a_cleanup_takes_over_the_abandoned_step(stops):
    assert stops.ending(stops.cancel("equal_call")) == ("cancelled", "waiting pay release-a", [])


def test_a_finished_branch_of_a_stopped_block_is_listed(stops):
    handle = stops.start("finished_branch")
    until(lambda: "waiting" in stops.effects() and sum(step.succeeded for step in handle.status().steps) == 2)
    handle.cancel()
    until(lambda: handle.status().orphaned_steps)
    stops.open()
    status, _, fates = stops.ending(handle)
    assert (status, fates) == ("cancelled", ["unreceived"] * 2)


@pytest.mark.parametrize("language", ["python", "typescript"])
@pytest.mark.parametrize(("kept", "effects"), [([], "reserve-b release-b"), (["reserve"], "reserve-b")])
def test_a_reservation_that_no_code_has_taken_pauses_the_session(stops, kept, effects):
    handle = stops.start("failed_block")
    assert stops.ending(handle) == ("paused", "reserve-b", ["unreceived"])
    handle.resume(keep=kept, undo=[] if kept else ["reserve"])
    until(lambda: handle.status().finished)
    assert stops.ending(handle) == ("completed", effects, [])


@pytest.mark.parametrize("language", ["python", "typescript"])
def test_a_block_that_gives_every_outcome_to_the_role_does_not_pause(stops):
    assert stops.ending(stops.start("settled_block")) == ("completed", "reserve-b", [])


@only_rust
def test_the_last_success_of_a_join_that_tokio_has_ended_is_listed(stops):
    handle = stops.start("unrecorded_wake")
    until(lambda: "waiting" in stops.effects() and sum(step.succeeded for step in handle.status().steps) == 2)
    (stops.directory / "expired").touch()
    status, _, fates = stops.ending(handle)
    assert (status, fates) == ("completed", ["unreceived"] * 2)


def test_a_replay_listens_again_for_a_wait_that_the_crashed_run_has_withdrawn(stops):
    handle = stops.start("withdrawn_wait", "exception")
    handle.send("crash")
    until(lambda: (info := handle.status()).finished or (info.recoveries and len(info.questions) == 2))
    assert "approved" not in stops.effects()
    handle.send("drop")
    assert stops.ending(handle) == ("completed", "approved", [])


def test_a_child_cleans_up_before_its_parent(stops):
    stops.open()
    assert stops.ending(stops.cancel("parent")) == ("cancelled", "reserve-a waiting unlock release-a parent release-a", [])


def test_the_uncaught_failure_of_a_child_fails_its_parent(stops):
    assert stops.ending(stops.start("failing_child")) == ("failed", "reserve-a release-a release-a", [])


@pytest.mark.parametrize("language", ["typescript", "rust"])
def test_a_role_that_keeps_asking_after_a_lasting_stop_is_ended(stops):
    stops.open()
    assert stops.ending(stops.cancel("loop")) == ("cancelled", "waiting release-a", ["refused", "failed"])


@only_rust
@pytest.mark.parametrize(
    ("scenario", "effects", "fates"),
    [
        ("timer_branch", "waiting release-a", ["refused"]),
        ("branches", "waiting unlock release-a", ["refused"]),
    ],
)
def test_another_branch_makes_no_call_after_the_stop(stops, scenario, effects, fates):
    stops.open()
    assert stops.ending(stops.cancel(scenario)) == ("cancelled", effects, fates)


@only_rust
def test_a_wait_that_a_crash_has_dropped_stays_open(stops):
    handle = stops.start("crashed_wait", "exception")
    until(lambda: "waiting" in stops.effects())
    handle.send("crash")
    # The running step delays the report of the crash.
    until((stops.directory / "crash-beside").exists)
    stops.open()
    until(lambda: handle.status().recoveries)
    handle.send("drop")
    assert stops.ending(handle) == ("completed", "waiting pay", [])


@only_rust
def test_a_cleanup_that_the_stop_drops_finishes_its_step_and_is_listed(stops):
    handle = stops.cancel("dropped_cleanup")
    until(lambda: handle.status().orphaned_steps)
    stops.open()
    assert stops.ending(handle) == ("cancelled", "waiting unlock release-a", ["failed", "unreceived"])


@only_rust
@pytest.mark.parametrize("crash", ["none", "kill"])
@pytest.mark.parametrize(
    ("scenario", "effects", "fates"),
    [
        ("unreceived", "waiting pay next last", ["unreceived"]),
        ("compensated", "waiting pay next last release-b", []),
        ("checkpoint", "waiting pay next release-b last", []),
        ("claimed", "waiting pay next last", []),
    ],
)
def test_the_success_of_a_dropped_step_is_claimed_compensated_or_listed(stops, crash, scenario, effects, fates):
    assert stops.ending(stops.drop(scenario, crash)) == ("completed", effects, fates)


@only_rust
def test_a_dropped_step_is_interrupted_after_its_grace(stops):
    assert stops.ending(stops.drop("interrupted")) == ("completed", "waiting next", ["uncompensated"])


def retry(stops, scenario):
    """Has a scenario drop its running step, and call it again."""
    handle = stops.start(scenario)
    until((stops.directory / "called").exists)
    handle.send("drop")
    return handle


@only_rust
def test_a_retry_gets_past_a_hung_attempt_of_a_hedged_step_under_the_same_key(stops):
    status, effects, fates = stops.ending(retry(stops, "hung"))
    assert (status, fates) == ("completed", [])
    assert len(effects.split()) == 3 and len(set(effects.split())) == 1


@only_rust
def test_a_retry_never_cuts_a_slow_attempt_short_or_adds_to_its_stream(stops):
    handle = retry(stops, "slow")
    items = handle.stream()
    assert next(items).value == "frame"
    until(lambda: sum("the key is in use" in line.text for line in handle.logs()) >= 3)
    stops.open()
    assert stops.ending(handle)[::2] == ("completed", [])
    assert list(items) == []


@only_rust
def test_the_error_of_a_slow_attempt_waits_for_the_hedged_one(stops):
    assert stops.ending(retry(stops, "late_failure")) == ("completed", "", [])


@only_rust
@pytest.mark.parametrize("scenario", ["hung_unhedged", "hung_unsafe", "hung_reversible"])
def test_a_retry_only_waits_for_a_step_that_is_not_hedged_and_warns_once(stops, scenario):
    def warnings():
        return [line.text for line in handle.logs() if "kept a retry waiting" in line.text]

    handle = retry(stops, scenario)
    assert next(iter(handle.outputs())) == "overdue"
    until(warnings)
    stops.open()
    status, effects, fates = stops.ending(handle)
    assert (status, len(effects.split()), fates) == ("completed", 1, [])
    assert [("`timeout`" in text, "`hedge`" in text) for text in warnings()] == [(True, scenario == "hung_unhedged")]


@only_rust
def test_a_dropped_child_cleans_up_before_the_next_effect(stops):
    stops.open()
    assert stops.ending(stops.drop("dropped_child")) == ("completed", "reserve-a waiting unlock release-a next", [])


@only_rust
@pytest.mark.parametrize("crash", ["exception", "panic"])
def test_a_crash_cancels_no_child(stops, crash):
    assert stops.ending(stops.drop("crash", crash)) == ("completed", "reserve-a waiting pay", [])
    assert stops.crashes() == ["beside"]


@only_rust
def test_a_wait_beside_an_older_one_gets_a_warning_with_its_line(stops):
    handle = stops.start("second_wait")
    assert stops.ending(handle) == ("completed", "", [])
    (warning,) = [line.text for line in handle.logs() if line.level == "warning"]
    assert re.search(r"stops\.rs:\d+:\d+: an older wait for the signal `drop`", warning)


def test_a_rust_role_with_an_old_journal_takes_the_current_rules_at_its_next_checkpoint(cluster, tmp_path):
    def deploy(edition):
        cluster.cli("deploy", LANGUAGES["rust"].format("stops"), "--env", f"_REKINDLE_JOURNAL_EDITION={edition}")

    def play(name):
        (effects := tmp_path / name / "effects").parent.mkdir()
        handle = cluster.admin.start("stops-rust.rounds", {"scenario": "", "directory": str(effects.parent), "crash": "none"})
        until(lambda: handle.status().questions)
        return handle, lambda: effects.read_text().split()

    deploy("2")
    (early, early_effects), (late, late_effects) = play("early"), play("late")
    deploy("3")
    early.cancel()
    late.pause()
    reaches(late, "paused")
    late.upgrade()
    late.resume()
    late.send("next")
    until(lambda: len(late_effects()) == 2 and late.status().questions)
    late.cancel()
    assert not reaches(early, "cancelled").orphaned_steps and early_effects() == ["round", "late"]
    assert [step.fate for step in reaches(late, "cancelled").orphaned_steps] == ["refused"]
    assert late_effects() == ["round", "round"]
