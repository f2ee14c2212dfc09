"""Counted resources: placement, queueing and the devices that a process sees."""


import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, Cluster, cli, until


@pytest.mark.slow
def test_sessions_share_the_gpus_of_an_agent_and_wait_for_them(tmp_path):
    def start(name, trainers):
        return client.start("train", tmp_path / name, id=name, sizes={"trainer": trainers})

    def devices(name, trainers):
        files = [tmp_path / f"{name}.{index + 1}" for index in range(trainers)]
        until(lambda: all(file.exists() and file.read_text() for file in files))
        return {file.read_text().strip() for file in files}

    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        cluster.deploy(APPS / "devices" / "train.py")
        cluster.deploy(APPS / "scenarios" / "scenarios.py")
        too_large, first, second, third = (
            start("too-large", 4),
            start("first", 2),
            start("second", 2),
            start("third", 1),
        )
        # The agent without resources runs other sessions meanwhile.
        assert client.start("scenarios", {"scenario": "plain", "directory": tmp_path, "value": 1}).result(TIMEOUT) == 1
        assert (first.status().status, "gpu=2" in first.status().reason) == ("queued", True)

        cluster.environment["CUDA_VISIBLE_DEVICES"] = "4,5,7"
        cluster.start_agent("gpus", "--resource", "gpu=3")
        of_first, of_third = devices("first", 2), devices("third", 1)
        assert of_first | of_third == {"4", "5", "7"}
        assert second.status().status == "queued"

        first.terminate()
        assert devices("second", 2) == of_first
        for session in (second, third):
            (tmp_path / session.id).touch()
            assert session.result(TIMEOUT) == ""
        assert (too_large.status().status, "gpu=4" in too_large.status().reason) == ("queued", True)


@pytest.mark.parametrize("resources", [{"gpu": 0}, {"gpu": 0.5}, ["gpu"]])
def test_a_role_requests_whole_amounts(make_app, resources):
    with pytest.raises(rekindle.AppError, match="`resources"):
        make_app().role("a", resources=resources)


@pytest.mark.parametrize("resource", ["gpu", "gpu=0", "gpu=many", "a b=1"])
def test_an_agent_declares_whole_amounts(resource):
    error = cli("agent", "start", "--name", "a", "--listen", "127.0.0.1:0", "--resource", resource, status=2).stderr
    assert f"invalid value '{resource}'" in error
