"""Retry delays that a step names, and the priorities, labels and turns of children. See `apps/pacing.py`."""

import time
from pathlib import Path

import pytest
from suites import LANGUAGES, Session, completes, reaches

from tools.cluster import Dev

HOUR_MS = 3_600_000


@pytest.fixture
def throttled(cluster: Dev, language: str, tmp_path: Path) -> Session:
    session = Session(cluster, LANGUAGES[language].format("pacing"), tmp_path)
    session.app += ".throttled"
    return session


def test_a_step_without_a_policy_is_retried_after_its_delay_under_one_key(throttled: Session) -> None:
    assert completes(throttled.start("plain", value=[0, 600])) == "fetched"
    keys, times_ms = zip(*map(str.split, throttled.effects()), strict=True)
    assert len(keys) == 3 and len(set(keys)) == 1
    # The cluster's clock may differ a little from the worker's.
    assert float(times_ms[2]) - float(times_ms[1]) > 300


def test_the_delay_overrides_the_wait_and_the_filter_of_a_policy_but_not_its_attempts(throttled: Session) -> None:
    assert completes(throttled.start("policy", value=[1, 1])) == "rate limit"
    assert len(throttled.effects()) == 2


def test_a_long_delay_is_a_timer_that_holds_no_worker(cluster: Dev, throttled: Session) -> None:
    handle = throttled.start("policy", value=[24 * HOUR_MS])
    reaches(handle, "waiting")
    wakes_ms = cluster.json("session", "show", handle.id)["wakes_ms"]
    assert round((wakes_ms - time.time() * 1000) / HOUR_MS) == 24
    assert len(throttled.effects()) == 1
    handle.terminate()


def test_a_compensation_is_retried_after_its_delay(throttled: Session) -> None:
    throttled.app = throttled.app.replace(".throttled", ".refunded")
    reaches(throttled.start("plain", value=[1500]), "failed")
    keys, times_ms = zip(*map(str.split, throttled.effects()), strict=True)
    assert len(keys) == 2 and len(set(keys)) == 1
    assert float(times_ms[1]) - float(times_ms[0]) > 1200


def test_a_child_inherits_labels_and_its_turn_unless_the_call_overrides_them(cluster: Dev, language: str) -> None:
    app = cluster.deploy(LANGUAGES[language].format("pacing"))
    given = {"tenant": "ada", "plan": "free"}
    handle = cluster.admin.start(f"{app}.labelling", key="ada", labels=given)
    of_child = {"tenant": "ada", "plan": "paid", "stage": "late"}
    assert completes(handle) == [of_child, of_child, given]
    children = cluster.json("session", "tree", handle.id)["descendants"]
    assert [(it["key"], it["fair_key"]) for it in children] == [("inherits", "ada"), ("overrides", "own")]


def test_a_role_reads_the_time_of_its_tick(cluster: Dev, language: str) -> None:
    app = cluster.deploy(LANGUAGES[language].format("pacing"))
    assert completes(cluster.admin.start(f"{app}.scheduled")) is None
    cluster.admin.schedules.set(f"{app}.scheduled", "leap", "0 0 29 2 *")
    (id,) = cluster.json("schedule", "backfill", app, "leap", "--from", "2024-01-01", "--to", "2024-12-31")["started"]
    assert completes(cluster.admin.session(id)) == 1_709_164_800


def test_an_app_or_a_call_passes_a_priority_on(cluster: Dev, language: str) -> None:
    app = cluster.deploy(LANGUAGES[language].format("pacing"))
    assert completes(cluster.admin.start(f"{app}.heir", priority=10)) == [10, 0, 0, 11]
