"""Workflows without a protocol, and the ways to talk to them. See `apps/workflows.py`."""

import urllib.error

import pytest
from suites import LANGUAGES, post, reaches, result

import rekindle
from tools.cluster import TIMEOUT, until


@pytest.fixture
def app(cluster, language):
    return cluster.deploy(LANGUAGES[language].format("workflows"))


def test_a_callback_a_child_and_an_approval_survive_a_crash(cluster, app, tmp_path):
    handle = cluster.admin.start(f"{app}.refund", str(tmp_path))
    url = until(handle.query)
    assert reaches(handle, "waiting").labels == {"kind": "refund"}
    post(url, b"21")
    [question] = until(lambda: [it for it in handle.status().questions if it.label == "approve"])
    assert question.payload == 42
    with pytest.raises(urllib.error.HTTPError, match="404"):
        post(url, b"22")
    handle.send("approve", True, question=question)
    assert result(handle) == [42, True, None]
    assert (tmp_path / "crashed").exists() and handle.query() == url


def test_a_link_takes_an_answer_in_a_wait_that_follows_a_timeout(cluster, app):
    handle = cluster.admin.start(f"{app}.reminder")
    until(lambda: (info := handle.status()) == "waiting" and [it.number for it in info.questions] == [3])
    post(handle.query(), b"21")
    until(lambda: (info := handle.status()) == "waiting" and [it.label for it in info.questions] == ["end"])
    handle.send("end")
    assert result(handle) == [None, None, 21]


def test_an_entity_replies_once_across_an_eviction(cluster, app):
    handle = cluster.admin.start(f"{app}.counter", signal=("add", 1))
    assert handle.request("add", 2, idempotency_key="first", timeout=TIMEOUT) == 3
    reaches(handle, "waiting")
    assert handle.request("add", 2, idempotency_key="first", timeout=TIMEOUT) == 3
    with pytest.raises(rekindle.InvalidRequest, match="wrong type"):
        handle.request("add", "many", timeout=TIMEOUT)
    assert handle.request("add", 4, timeout=TIMEOUT) == 7
    handle.send("stop")
    assert result(handle) == 7


def test_a_signal_of_the_wrong_type_pauses_until_it_is_discarded(cluster, app):
    handle = cluster.admin.start(f"{app}.counter", signal=("add", "many"))
    assert "[WRONG_TYPE]" in reaches(handle, "paused").reason
    handle.resume(accept_changes=True)
    assert handle.request("add", 2, timeout=TIMEOUT) == 2
    reaches(handle, "waiting")
    handle.send("stop")
    assert result(handle) == 2


def test_a_fork_has_its_own_id_and_callbacks_only_past_its_line(cluster, app):
    original = cluster.admin.start(f"{app}.named")
    token = result(original)[2].rpartition("/")[2]
    fork = original.fork(step="two")
    before, after, url = result(fork)
    assert (before, after) == (original.id, fork.id)
    assert f"/{fork.id}/" in url and token not in url
