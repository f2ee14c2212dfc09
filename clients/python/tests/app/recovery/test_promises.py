"""What clients can rely on when a session is terminated, rolled back, rewound or upgraded."""

import shutil
import sys

import pytest
from helpers import APPS

from rekindle import ClientError, InvalidRequest
from rekindle.loader import load
from tools.cluster import TIMEOUT, Cluster, until

PROGRAMS = APPS / "workflows"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("promises"), nodes=1) as cluster, cluster.client() as cluster.admin:
        (cluster.directory / "app").mkdir()
        deploy(cluster)
        yield cluster


def deploy(cluster, old="", new=""):
    file = cluster.directory / "app/promises.py"
    file.write_text((PROGRAMS / file.name).read_text().replace(old, new))
    cluster.deploy(file)


def waiting(handle):
    until(lambda: handle.status() == "waiting")
    return handle


def test_the_introductory_programs(cluster, tmp_path):
    file = shutil.copy(PROGRAMS / "shop.py", tmp_path / "introduction.py")
    load(str(file))
    cluster.deploy(file)
    client, shop = cluster.admin, sys.modules["introduction"]
    handle = client.start(shop.etl, "https://example.org/rows.csv", id="etl-1")
    assert until(handle.query) == {"rows": 120}
    handle.send("approve", True)
    assert (
        handle.result(TIMEOUT) == 120
        and not client.start("shop.etl", "https://example.org/rows.csv", id="etl-1").created
    )
    order = shop.Order("ada")
    assert client.start(shop.checkout, order, key=order.customer, priority=1).result(TIMEOUT) == "charged ada"


def test_a_terminated_session_keeps_its_key_while_its_step_runs(cluster, tmp_path):
    effects = tmp_path / "effects"
    first, second = (cluster.admin.start("promises.keyed", str(tmp_path), id=id, key="k") for id in ("k1", "k2"))
    until(effects.exists)
    first.terminate()
    # The leader has had a turn to admit the second by the time that it has run another session.
    waiting(cluster.admin.start("promises.two_steps"))
    assert (first.status().status, second.status().status) == ("terminated", "queued")
    (tmp_path / "gate").touch()
    second.result(TIMEOUT)
    assert effects.read_text().splitlines() == ["begin k1", "end k1", "begin k2", "end k2"]


def test_no_rollback_undoes_a_reply_that_a_client_has(cluster, tmp_path):
    handle = cluster.admin.start("promises.lottery", str(tmp_path))
    first = handle.request("draw", True, idempotency_key="first", timeout=TIMEOUT)
    with pytest.raises(InvalidRequest, match="wrong type"):
        handle.request("draw", "yes", timeout=TIMEOUT)
    second = handle.request("draw", False, timeout=TIMEOUT)
    assert handle.status().recoveries and (len(second), second[:1]) == (2, first)
    assert handle.request("draw", True, idempotency_key="first", timeout=TIMEOUT) == first
    handle.terminate()


def test_the_dead_letters_of_a_map_are_counted(cluster):
    assert len(cluster.admin.start("promises.invert", [0, 1, 0, 0, 2]).result(TIMEOUT)["dead_letters"]) == 3
    until(lambda: cluster.metrics(1).get('rekindle_app_dead_letters_total{app="promises"}') == 3)


def test_an_upgrade_without_a_replay_says_so(cluster, tmp_path, caplog):
    for id in ("u1", "u2", "u3"):
        waiting(cluster.admin.start("promises.lottery", str(tmp_path), id=id, labels={"test": "unchecked"}))
    deploy(cluster, "0.01", "0.02")
    cluster.admin.session("u1").upgrade()
    assert "`u1` was not replayed against the new code: it has a role with `deterministic=False`" in caplog.text
    process = cluster.cli("session", "upgrade", "u2")
    assert "warning: session u2 was not replayed" in process.stderr
    report = cluster.json("session", "upgrade", "--label", "test=unchecked")
    assert [it["session"] for it in report["unchecked"]] == ["u3"]


def test_a_rewind_to_new_code_first_replays_what_it_keeps(cluster):
    kept, forced = (waiting(cluster.admin.start("promises.two_steps")) for _ in range(2))
    revision = kept.status().revision
    deploy(cluster, '"first"', '"other"')
    with pytest.raises(ClientError, match="step `first`.*step `other`") as refusal:
        kept.rewind(step="second", upgrade=True, confirm=["second"])
    assert (refusal.value.code, kept.status().revision) == ("INCOMPATIBLE", revision)
    cluster.cli("session", "rewind", forced.id, "--step", "second", "--upgrade", "--force", "--confirm", "second")
    until(lambda: forced.status() == "paused")
    deploy(cluster, '"second"', '"other"')
    kept.rewind(step="second", upgrade=True, confirm=["second"])
    kept.send("finish")
    assert kept.result(TIMEOUT) == ["first", "other"]


@pytest.mark.parametrize("ask_again", [[], ["finish"]])
@pytest.mark.parametrize("command", ["rewind", "repair"])
def test_a_signal_that_follows_a_rewind_or_a_repair_counts_although_no_agent_has_performed_it(cluster, command, ask_again):
    deploy(cluster)
    handle = waiting(cluster.admin.start("promises.two_steps"))
    until(lambda: handle.status().agent is None)
    cluster.stop("agent")
    try:
        getattr(handle, command)(step="second", confirm=["second"], ask_again=ask_again)
        handle.send("finish")
    finally:
        cluster.start_agent()
    assert handle.result(TIMEOUT, or_paused=True) == ["first", "second"]
    assert [it.origin for it in handle.status().rollbacks] == [command]


def test_a_new_agent_that_rolls_a_role_back_delivers_each_signal_once(cluster, tmp_path):
    effects = tmp_path / "effects"
    handle = cluster.admin.start("promises.collect", str(tmp_path))
    handle.send("tick", 1)
    until(effects.exists)
    cluster.restart_agent()
    until(lambda: effects.read_text().count("begin") == 2)
    handle.send("tick", 2)
    (tmp_path / "gate").touch()
    assert handle.result(TIMEOUT) == [1, 2]


def test_a_failed_step_keeps_its_key_if_a_second_rollback_comes_before_its_retry_has_run(cluster, tmp_path):
    handle = cluster.admin.start("promises.crash_twice", str(tmp_path))
    handle.result(TIMEOUT, or_paused=True)
    first, *later = (tmp_path / "effects").read_text().split()
    assert set(later) == {first}
