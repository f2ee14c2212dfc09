"""What a fork borrows, repeats and refuses, judged by the effects that its steps leave behind."""

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, until

TRIPS = APPS / "forks" / "trips.py"


@pytest.fixture(scope="module", autouse=True)
def deployed(shared_cluster):
    shared_cluster.deploy(TRIPS)


def effects(place, kind):
    return [line.split()[1] for line in (place / "effects").read_text().splitlines() if line.startswith(kind)]


def booked(place):
    return [receipt for receipt in effects(place, "book") if receipt not in effects(place, "release")]


def question(handle, after=0):
    return until(lambda: [it for it in handle.status().questions if it.number > after])[0]


def result(handle):
    return handle.result(TIMEOUT, or_paused=True)


def end(handle):
    until(lambda: handle.status().finished or handle.status() == "paused")
    return handle.status().status


def child_of(client, parent):
    return client.session(until(lambda: list(client.list(labels={"parent": parent.id})))[0].id)


def plan_of(cluster, handle, *flags):
    return cluster.json("session", "fork", handle.id, "--as", "planned", "--dry-run", *flags)["plan"]


def fates(plan):
    return {step["name"]: step["fate"] for step in plan["steps"] + plan["borrowed"]}


def test_the_line_moves_before_a_compensated_step(cluster, client, tmp_path):
    original = client.start("trips.saga", str(tmp_path))
    assert end(original) == "failed"
    plan = plan_of(cluster, original)
    assert [cut["reason"] for cut in plan["cuts"]] == ["the original has undone step `book`"]
    assert fates(plan) == {"mail": "borrowed", "book": "repeated", "look": "repeated", "pay": "repeated"}

    again = original.fork()
    assert end(again) == "failed"
    (tmp_path / "funds").touch()
    assert [result(again.fork())] == booked(tmp_path)
    assert len(effects(tmp_path, "mail")) == 1


def test_a_step_that_failed_beside_a_compensated_one_runs_again(client, tmp_path):
    original = client.start("trips.hasty", str(tmp_path))
    until(lambda: any(step.errors for step in original.status().steps))
    (tmp_path / "vacancy").touch()
    assert end(original) == "failed"
    (tmp_path / "funds").touch()
    assert [result(original.fork())] == booked(tmp_path)


def test_an_irreversible_step_is_repeated_only_on_request(client, tmp_path):
    original = client.start("trips.announced", str(tmp_path))
    assert end(original) == "failed"
    (tmp_path / "funds").touch()
    with pytest.raises(rekindle.InvalidRequest, match=r"before step `book`.*would repeat step `mail`"):
        original.fork("announced-again")
    fork = original.fork("announced-again", step="mail")
    assert fork.created and [result(fork)] == booked(tmp_path)


def test_a_fork_undoes_nothing_of_its_original_but_notices_what_that_has_undone(cluster, client, tmp_path):
    original = client.start("trips.hotel", str(tmp_path))
    first = question(original)
    fork = original.fork(step="look")
    question(fork, first.number)
    fork.cancel()
    assert end(fork) == "cancelled" and len(booked(tmp_path)) == 1
    assert fates(plan_of(cluster, fork))["book"] == "revocable"

    original.cancel()
    assert end(original) == "cancelled"
    (tmp_path / "funds").touch()
    second = fork.fork()
    second.send("confirm")
    assert [result(second)] == booked(tmp_path)


def test_a_fork_pauses_when_its_original_undoes_a_borrowed_step(client, tmp_path):
    original = client.start("trips.hotel", str(tmp_path))
    first = question(original)
    fork = original.fork(step="look")
    question(fork, first.number)
    assert not fork.status().orphaned_steps
    original.cancel()
    assert end(original) == "cancelled" and not booked(tmp_path)
    assert [(step.name, step.fate) for step in fork.status().orphaned_steps] == [("book", "compensated")]
    until(lambda: fork.status().status == "paused", "the fork's pause")
    assert "borrowed step `book`" in fork.status().reason
    fork.cancel()
    assert end(fork) == "cancelled"


def test_a_fork_that_is_cancelled_while_queued_runs_no_cleanup(client, tmp_path):
    original = client.start("trips.suite", str(tmp_path))
    question(original)
    fork = original.fork()
    assert fork.status().status == "queued"
    fork.cancel()
    assert end(fork) == "cancelled"
    assert len(booked(tmp_path)) == 1 and not effects(tmp_path, "mail")


@pytest.mark.parametrize("fate", ["cancelled", "failed", "completed"])
def test_only_a_completed_child_is_borrowed(client, tmp_path, fate):
    original = client.start("trips.trip", str(tmp_path))
    child = child_of(client, original)
    question(child)
    until(lambda: "look" in [step.name for step in original.status().steps])
    with pytest.raises(rekindle.InvalidRequest, match=r"cannot borrow child .* which has not finished"):
        original.fork(step="look")
    assert (child.id, "kept") in [(it.name, it.fate) for it in original.rewind(step="mail", dry_run=True).steps]
    if fate == "completed":
        (tmp_path / "funds").touch()
    if fate == "cancelled":
        original.cancel()
    else:
        child.send("confirm")
    assert end(child) == fate and end(original) != "completed"

    for account in ("funds", "budget"):
        (tmp_path / account).touch()
    fork = original.fork()
    if fate != "completed":
        child_of(client, fork).send("confirm")
    assert [result(fork)] == booked(tmp_path)
    assert len(effects(tmp_path, "mail")) == 1


def fail_with_cancelled_child(client, workflow, place):
    original = client.start(workflow, str(place))
    child = child_of(client, original)
    question(child)
    original.send("depart")
    assert (end(original), end(child)) == ("failed", "cancelled")
    (place / "funds").touch()
    return original, child


def test_a_cancelled_child_with_an_effect_starts_again_and_is_named(cluster, client, tmp_path):
    original, child = fail_with_cancelled_child(client, "trips.journey", tmp_path)
    assert fates(plan_of(cluster, original, "--step=pay")) == {child.id: "uncompensated", "pay": "repeated", "depart": "undecided"}

    fork = original.fork(step="pay", keep=["depart"])
    child_of(client, fork).send("confirm", "granted")
    with pytest.warns(rekindle.OrphanedStepsWarning):
        assert result(fork) == "granted"
    assert [it.name for it in fork.status().orphaned_steps] == [child.id]
    assert len(effects(tmp_path, "mail")) == 2


def test_an_app_that_pauses_on_orphans_must_name_the_cancelled_child(client, tmp_path):
    original, child = fail_with_cancelled_child(client, "trips.careful_journey", tmp_path)
    with pytest.raises(rekindle.InvalidRequest, match="would repeat child"):
        original.fork(step="pay")
    assert end(original.fork(step=child.id, keep=["depart"])) == "completed"


def test_forks_of_a_finished_session_replay_its_id_and_get_its_signals(client):
    original = client.start("trips", id="tour-a")
    original.send("tip", 5)
    result(original)
    fork = original.fork("tour-b", step="two", keep=["tip"])
    assert result(fork) == ["tour-b", "tour-b", 5, *[["tour-a", "tour-b"]] * 2]
    assert result(fork.fork("tour-c", step="three", keep=["tip"])) == ["tour-b", "tour-c", 5, *[["tour-a", "tour-b"]] * 2]
    assert result(fork.fork("tour-d", step="one", keep=["tip"])) == ["tour-d", "tour-d", 5, *[["tour-d", "tour-d"]] * 2]


def test_an_approval_counts_in_a_fork_only_if_the_operator_keeps_it(cluster, client, tmp_path):
    (tmp_path / "price").write_text("9")
    original = client.start("trips.offer", str(tmp_path))
    original.send("approve", "first")
    assert result(original) == ["9", "first"]
    (tmp_path / "price").write_text("900")
    assert fates(plan_of(cluster, original, "--step", "price"))["approve"] == "undecided"
    with pytest.raises(rekindle.InvalidRequest, match="`--keep approve` if that answer still counts"):
        original.fork("refused-offer", step="price")
    with pytest.raises(rekindle.UnknownSession):
        client.session("refused-offer").status()

    assert result(original.fork(step="price", keep=["approve"])) == ["900", "first"]
    cluster.cli("session", "fork", original.id, "--as", "new-offer", "--step", "price", "--ask-again", "approve")
    fork = client.session("new-offer")
    fork.send("approve", "second", question=question(fork))
    assert result(fork) == ["900", "second"]


def test_a_callback_is_borrowed_only_with_its_answer(client, tmp_path):
    original = client.start("trips.invoice", str(tmp_path))
    first = question(original)
    with pytest.raises(rekindle.InvalidRequest, match=r"a callback whose URL.*would repeat step `mail`"):
        original.fork(step="after")
    original.send("callback", "original", question=first)
    assert result(original) == result(original.fork(step="after", keep=["callback"]))

    for step in ("mail", "look"):
        fork = original.fork(f"invoice-{step}", step=step)
        fork.send("callback", step, question=question(fork))
        path, answer = result(fork)
        assert answer == step and f"/{fork.id}/" in path
        assert result(fork.fork(step="after", keep=["callback"])) == [path, answer]
    assert len({path.rpartition("/")[2] for path in effects(tmp_path, "mail")}) == 3


def test_kept_checkpoints_let_a_fork_begin_in_an_earlier_round(cluster, client, tmp_path):
    original = client.start("trips.rounds", str(tmp_path))
    for number, what in enumerate([*"abc", ""]):
        question(original, number)
        original.send("next", what)
    receipts = result(original)

    plan = plan_of(cluster, original, "--step", "1/step/book/1")
    assert [step["key"] for step in plan["steps"] if step["name"] == "book"] == ["1/step/book/1", "2/step/book/1"]
    forked = result(original.fork(step="1/step/book/1", keep=["next"]))
    assert [receipt[0] for receipt in forked] == list("abc") and set(forked) & set(receipts) == {receipts[0]}
    with pytest.raises(rekindle.InvalidRequest, match="no step"):
        original.fork(step="0/step/book/1")


def test_a_checkpoint_whose_steps_are_compensated_is_not_borrowed(client, tmp_path):
    original = client.start("trips.rounds", str(tmp_path))
    first = question(original)
    original.send("next", "a")
    question(original, first.number)
    original.cancel()
    assert end(original) == "cancelled"
    with pytest.raises(rekindle.InvalidRequest, match="compensated steps from before the checkpoint"):
        original.fork()
    fork = original.fork(step="book")
    fork.send("next", "")
    assert result(fork) == booked(tmp_path) != []


def test_a_returned_role_runs_again_only_if_it_goes_back(cluster, client):
    def finish(handle, after=0):
        handle.send("print", question=question(handle, after))
        return result(handle)

    cluster.deploy(APPS / "forks" / "drafts.py")
    original = client.start("drafts")
    first = question(original)
    until(lambda: plan_of(cluster, original, "--step", "edit")["unaffected"] == ["muse"])
    cut = plan_of(cluster, original, "--step", "edit")["cuts"][0]
    assert (cut["role"], cut["reason"]) == ("editor", "it is rewound to before step `0/step/edit/1`")
    assert finish(original.fork(step="edit")) == first.payload
    assert finish(original.fork(step="dream")) != first.payload
    original.rewind(step="dream", confirm=["dream", "edit"])
    assert finish(original, first.number) != first.payload


def test_a_check_neither_awaits_nor_runs_a_pending_compensation(cluster, client, tmp_path):
    handle = client.start("trips.hotel", str(tmp_path))
    question(handle)
    (tmp_path / "unreachable").touch()
    handle.rewind(step="book")
    assert end(handle) == "paused"
    (tmp_path / "unreachable").unlink()
    assert cluster.json("deploy", TRIPS, "--check")["compatible"] == 1
    assert len(booked(tmp_path)) == 1


def test_a_resize_before_the_first_run_keeps_signals_with_their_roles(cluster, client):
    handle = client.start("trips", delay=3600, signal=("tip", 5))
    cluster.cli("session", "resize", handle.id, "guest=3")
    handle.send("note", role="guest[3]")
    refused = cluster.cli("session", "resize", handle.id, "guest=1", status=1)
    assert "a signal `note` for role `guest[3]`" in refused.stderr
    _, _, tip, *seen = result(handle.fork())
    assert (tip, len(seen)) == (5, 3)
