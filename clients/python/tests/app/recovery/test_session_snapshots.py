"""`session snapshot` and `session start --from` for apps."""

import json
import shutil

import pytest
from helpers import APPS
from helpers.pools import finish_pool

import rekindle
from tools.cluster import TIMEOUT, Cluster, ClusterError, until

JOBS = APPS / "jobs"


def cluster_in(directory):
    directory.mkdir()
    return Cluster(directory, nodes=1, blobs=directory / "blobs")


def test_a_waiting_session_continues_on_another_cluster(tmp_path):
    effects, file = tmp_path / "effects", tmp_path / "saved.json"
    with cluster_in(tmp_path / "first") as cluster, cluster.client() as client:
        cluster.deploy(JOBS / "booking.py")
        original = client.start("booking", str(effects), id="original")
        until(lambda: original.status().status == "waiting")
        cluster.cli("session", "snapshot", "original", file)
        original.signal("manager", "approve")
        result = original.result(timeout=TIMEOUT)
        with pytest.raises(ClusterError, match="has finished"):
            cluster.cli("session", "snapshot", "original", file)
    shutil.rmtree(tmp_path / "first")

    with cluster_in(tmp_path / "second") as cluster, cluster.client() as client:
        cluster.deploy(JOBS / "booking.py")
        for id in ("approved", "approved", "cancelled"):
            printed = cluster.cli("session", "start", "--app", "booking", "--session", id, "--from", file)
        assert "`rekindle session resume cancelled`" in printed.stderr
        client.session("approved").signal("manager", "approve")
        assert client.session("approved").status().status == "paused"
        client.session("approved").resume()
        assert client.session("approved").result(timeout=TIMEOUT) == result
        assert effects.read_text() == "reserve\n"
        client.session("cancelled").cancel()
        with pytest.raises(rekindle.SessionCancelled):
            client.session("cancelled").result(timeout=TIMEOUT)
        assert effects.read_text() == "reserve\nrelease\n"


@pytest.mark.slow
def test_a_running_pool_is_copied_and_a_wrong_file_is_rejected(tmp_path):
    file, job = tmp_path / "saved.json", shutil.copytree(JOBS, tmp_path / "job")
    with cluster_in(tmp_path / "cluster") as cluster, cluster.client() as client:
        cluster.deploy(job / "score.py")
        original = client.start("score", str(tmp_path / "limit"), id="original", sizes={"worker": 3})
        next(output for output in original.outputs("writer") if output["item"] > 50)
        cluster.cli("session", "snapshot", "original", file)
        original.terminate()
        saved = json.loads(file.read_text())
        assert saved["positions"]["writer"] > 50

        cluster.cli("session", "start", "--app", "score", "--session", "copy", "--from", file)
        client.session("copy").resume()
        copy = client.session("copy")
        next(iter(copy.outputs("writer")))
        count = finish_pool(copy, tmp_path / "limit")
        later = [output["item"] for output in copy.outputs("writer")]
        earlier = {output["item"] for output in original.outputs("writer")}
        assert len(set(later)) == len(later)
        assert 0 not in later
        assert earlier.union(later) == set(range(count))

        def start(app="score", **changes):
            (tmp_path / "other.json").write_text(json.dumps(saved | changes))
            cluster.cli("session", "start", "--app", app, "--from", tmp_path / "other.json")

        with pytest.raises(ClusterError, match="checksum"):
            start(state="AAAA" + saved["state"])
        with pytest.raises(ClusterError, match="has format 2"):
            start(rekindle_app_snapshot=2)
        with pytest.raises(ClusterError, match="is of app `score`"):
            start(app="train")
        (job / "jobs.scr").write_text((JOBS / "jobs.scr").read_text().replace("on failure 3", "on failure 2"))
        cluster.deploy(job / "score.py")
        with pytest.raises(ClusterError, match="another protocol"):
            start()
