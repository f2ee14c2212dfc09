"""Typed Rust roles on a real cluster."""

from pathlib import Path

import pytest
from suites import LANGUAGES, Session, result

import rekindle
from tools.cluster import Dev, until


def workflow(cluster: Dev, directory: Path, name: str) -> Session:
    session = Session(cluster, LANGUAGES["rust"].format("typed"), directory)
    session.app += f".{name}"
    return session


def test_a_restored_role_enters_at_the_loop_of_its_checkpoint(cluster: Dev, tmp_path: Path, crash: str) -> None:
    session = workflow(cluster, tmp_path, "meter")
    assert result(session.start("meter", crash)) == "15 kWh"
    assert session.effects() == [
        *["total 1", "total 3", "total 6", "total 10", "resumed reading", "total 15"],
        *["due 15", "due 12", "due 9", "due 6", "resumed billing", "due 3"],
    ]


@pytest.mark.parametrize(("crash", "filing"), [("kill", "filed"), ("exception", "lost")])
def test_an_interrupted_receive_hands_its_state_back(cluster: Dev, tmp_path: Path, crash: str, filing: str) -> None:
    session = workflow(cluster, tmp_path, "approval")
    handle = session.start("approval", crash, filing)
    until(session.crashes)
    handle.send("nudge", "nudged", role="clerk")
    until(lambda: "nudged" in session.effects())
    handle.signal("manager", "approve", "Ada")
    assert result(handle) == f"Ada: {filing}"
    assert session.effects() == ["timed out", "nudged"]
    assert session.crashes() == ["approved", "timeout"]


def test_members_that_a_resize_adds_enter_at_the_loop(cluster: Dev, tmp_path: Path) -> None:
    session = workflow(cluster, tmp_path, "poll")
    handle = session.start("poll")
    assert until(session.effects)[0] == "[10]"
    handle.resize(voter=3)
    answers, quorum = result(handle)
    assert answers == [10, 200, 300]
    assert quorum in ({"1": 10}, {"2": 100}, {"3": 100})


def test_a_scatter_needs_one_value_for_each_member(cluster: Dev, tmp_path: Path) -> None:
    with pytest.raises(rekindle.SessionFailed, match="each of the 2 members of `voter`, but got 7"):
        result(workflow(cluster, tmp_path, "poll").start("miscount", sizes={"voter": 2}))


def test_a_new_session_takes_a_patch(cluster: Dev, tmp_path: Path) -> None:
    assert result(workflow(cluster, tmp_path, "release").start("release")) == "vetted draft"
