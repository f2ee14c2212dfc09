"""Web callbacks and blocking steps in the Rust SDK."""

import urllib.error

import pytest
from suites import LANGUAGES, post, reaches, result

from tools.cluster import until


@pytest.fixture
def app(cluster):
    return cluster.deploy(LANGUAGES["rust"].format("workflows"))


def is_refused(url, body):
    try:
        post(url, body)
    except urllib.error.HTTPError as error:
        error.close()
        return error.code == 400
    return False


def test_a_web_callback_takes_the_first_good_delivery(cluster, app):
    handle = cluster.admin.start(f"{app}.hook")
    url = until(handle.query)
    until(lambda: is_refused(url, b"1"))
    until(lambda: is_refused(f"{url}?signed", b"[]"))
    post(f"{url}?signed", b"2")
    assert result(handle) == 2
    post(f"{url}?signed", b"2")


def test_a_thread_learns_of_a_cancellation_and_keeps_the_key(cluster, app, tmp_path):
    old, new = (cluster.admin.start(f"{app}.blocking", str(tmp_path), key="k") for _ in range(2))
    until((tmp_path / "began").exists)
    old.cancel()
    until((tmp_path / "told").exists)
    reaches(old, "cancelled")
    assert result(cluster.admin.start(f"{app}.double", 1)) == 2
    assert new.status() == "queued"
    (tmp_path / "release").touch()
    assert result(new) is None
