"""A rollback keeps or names what a client or an operator has seen. `apps/losses` has the workflows."""

import re
from collections import Counter

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, until


@pytest.fixture(scope="module", autouse=True)
def deployed(shared_cluster):
    shared_cluster.deploy(APPS / "losses" / "losses.py")


@pytest.fixture
def start(client, tmp_path):
    (tmp_path / "effects").touch()
    return lambda workflow: client.start(f"losses.{workflow}", str(tmp_path))


def effects(directory):
    """Counts the idempotency keys of each effect."""
    return Counter(line.split()[0] for line in set((directory / "effects").read_text().splitlines()))


def reaches(handle, status):
    return until(lambda: (info := handle.status()).status == status and info)


def listed(handle, status="completed"):
    return sorted((step.name, step.fate) for step in reaches(handle, status).orphaned_steps)


def leave_agent(handle):
    handle.pause()
    reaches(handle, "paused")
    handle.resume()


def test_an_orphan_that_a_pause_has_shown_stays_listed_although_it_is_claimed(start, tmp_path):
    reaches(handle := start("detour"), "paused")
    handle.resume()
    assert listed(handle) == [("charge", "kept")] * 2
    assert effects(tmp_path) == {"ada": 1, "bob": 1}


def test_a_call_that_the_operator_has_undone_runs_again_under_a_new_key(start, cluster, tmp_path):
    reason = reaches(handle := start("detour"), "paused").reason
    for name, problem in [("charge", "several calls"), ("book", "no call")]:
        with pytest.raises(rekindle.InvalidRequest, match=problem):
            handle.resume(undone=name)
    cluster.json("session", "resume", handle.id, "--undone", re.findall(r" \[(detour:\S+)\]", reason)[1])
    assert listed(handle) == [("charge", "compensated"), ("charge", "kept")]
    assert effects(tmp_path) == {"ada": 1, "bob": 2}


def test_a_stop_that_skips_the_cleanup_lists_the_leftovers(start, tmp_path):
    handle = start("locking")
    until(lambda: handle.status().questions)
    handle.pause()
    reaches(handle, "paused")
    handle.cancel()
    assert listed(handle, "cancelled") == [("charge", "kept")]
    assert effects(tmp_path) == {"lock": 1}


def test_a_stop_lists_the_steps_that_its_role_cannot_replay(start, tmp_path):
    reaches(handle := start("straying"), "paused")
    handle.cancel()
    assert listed(handle, "cancelled") == [("book", "uncompensated")]
    assert effects(tmp_path) == {"seat": 1}


def test_only_an_equal_wait_keeps_its_deadline_and_a_rewind_renews_it(start, cluster, tmp_path):
    def deadline(number):
        until(lambda: [it for it in handle.status().questions if it.number == number])
        return cluster.json("session", "show", handle.id)["questions"][0]["expires_ms"]

    (tmp_path / "subject").write_text("one")
    handle = start("waiting")
    first = deadline(1)
    leave_agent(handle)
    assert deadline(2) == first
    handle.rewind(step="book")
    assert (rewound := deadline(3)) > first
    (tmp_path / "subject").write_text("another")
    leave_agent(handle)
    assert deadline(4) > rewound


def test_a_signal_after_the_deadline_does_not_answer_the_repeated_wait(start, tmp_path):
    handle = start("escalating")
    until(lambda: effects(tmp_path))
    handle.send("approve", "late")
    handle.send("go")
    assert handle.result(TIMEOUT, or_paused=True) == "expired"


def test_a_role_that_may_diverge_is_not_replayed_after_its_return(start):
    handle = start("returning")
    word = next(iter(handle.outputs("sink")))
    leave_agent(handle)
    handle.send("go")
    assert handle.result(TIMEOUT, or_paused=True) == word


def test_a_uuid_that_has_reached_the_effect_of_another_role_is_not_renewed(start, tmp_path):
    handle = start("drawing")
    until(lambda: len(effects(tmp_path)) == 2 and handle.status().questions)
    handle.send("go")
    assert listed(handle) == []
    # The charge, the booking, its compensation, and a booking under another UUID.
    assert list(effects(tmp_path).values()) == [1] * 4


def test_a_uuid_from_before_the_line_is_listed_if_it_returns_with_other_arguments(start, tmp_path):
    assert listed(start("relocating")) == [("linger", "compensated")]
    assert effects(tmp_path) == {"linger": 2, "release": 1}


def test_a_call_that_shares_its_uuid_with_a_compensated_late_success_is_listed(start, tmp_path):
    handle = start("insisting")
    until(lambda: (tmp_path / "lingering").exists() and handle.status().questions)
    (tmp_path / "finish").touch()
    until(lambda: effects(tmp_path)["release"])
    handle.send("go")
    assert listed(handle) == [("linger", "compensated")]


def test_a_late_success_stays_once_an_equal_call_has_confirmed_it(start, tmp_path):
    handle = start("insisting")
    until(lambda: (tmp_path / "lingering").exists() and handle.status().questions)
    handle.send("go")
    until(lambda: effects(tmp_path)["end"])
    (tmp_path / "finish").touch()
    assert listed(handle) == []
    assert effects(tmp_path)["release"] == 0


@pytest.mark.parametrize(("times_out", "fate"), [(False, "unsettled"), (True, "uncompensated")])
def test_a_rewound_step_that_still_succeeds_is_compensated_and_not_listed(start, tmp_path, times_out, fate):
    if times_out:
        (tmp_path / "hurry").touch()
    handle = start("overrunning")
    until(lambda: (tmp_path / "lingering").exists() and (handle.status().questions or not times_out))
    (tmp_path / "hurry").unlink(missing_ok=True)
    for plan in (handle.rewind(step="timeout", confirm=["timeout", *["linger"] * times_out]), *until(lambda: handle.status().rollbacks)):
        assert [step.fate for step in plan.steps if step.name == "linger"] == [fate]
    (tmp_path / "finish").touch()
    until(lambda: effects(tmp_path)["release"])
    handle.send("go")
    assert listed(handle) == [("timeout", "uncompensated")]


@pytest.mark.parametrize("has_finished", [False, True])
def test_another_member_of_a_pool_claims_a_child(start, client, tmp_path, has_finished):
    handle = start("delegating")
    [info] = until(lambda: list(client.list(labels={"parent": handle.id})))
    child = client.session(info.id)
    if has_finished:
        child.send("go")
        child.result(TIMEOUT)
    handle.send("go", role="lead")
    if not has_finished:
        until((tmp_path / "calling-2").exists)
        child.send("go")
    assert handle.result(TIMEOUT, or_paused=True) == child.id
    assert (listed(handle), effects(tmp_path)) == ([], {"errand": 1})


def test_a_kept_effect_keeps_its_foundation_in_a_sender_that_rolls_back_later(start, tmp_path):
    handle = start("staggering")
    until(lambda: handle.status().rollbacks)
    handle.send("go", role="source")
    until(lambda: len(handle.status().rollbacks) > 1)
    handle.send("claim", role="sink")
    handle.result(TIMEOUT, or_paused=True)
    assert list(effects(tmp_path).values()) == [1, 1]


def test_a_replay_that_has_to_move_does_not_stop_before_its_interrupted_step(start, cluster, tmp_path):
    handle = start("moving")
    until((tmp_path / "replaying").exists)
    cluster.json("session", "restart", handle.id, "--role=moving")
    (tmp_path / "finish").touch()
    handle.result(TIMEOUT, or_paused=True)
    assert not [line.text for line in handle.logs() if "replay differs" in line.text]


@pytest.mark.slow
def test_a_settlement_that_never_ends_is_not_overtaken_by_a_compensation(start, tmp_path):
    handle = start("unanswered")
    info = until(lambda: (it := handle.status()).status in ("paused", "completed") and it)
    assert (info.status, effects(tmp_path)) == ("paused", {})
    assert "book_without_a_reply" in info.reason
    (tmp_path / "reply").touch()


def test_a_cleanup_that_runs_again_after_its_end_lists_its_new_effects(start, tmp_path):
    assert listed(start("failing"), "failed") == [("charge", "uncompensated")]
    assert effects(tmp_path) == {"room": 1, "undo-room": 1, "fee": 2}
