"""Sessions whose roles run on several agents."""

import os
import signal
from collections import namedtuple
from pathlib import Path

import pytest
from helpers import APPS
from helpers.hosts import Hosts

import rekindle
from tools.cluster import TIMEOUT, until

APP = APPS / "spread" / "rounds.py"
Start = namedtuple("Start", "agent device pid")


class Job:
    def __init__(self, client, directory, trainers, key=None):
        directory.mkdir()
        self.directory, self.trainers = directory, range(1, trainers + 1)
        self.session = client.start("rounds", directory, id=directory.name, sizes={"trainer": trainers}, key=key)

    def starts(self, trainer, count=1):
        """Waits until a trainer has started so many times."""

        def read():
            file = self.directory / f"starts.{trainer}"
            lines = file.read_text().splitlines() if file.exists() else []
            return len(lines) >= count and [Start(*line.split()) for line in lines]

        return until(read)

    def trainer_on(self, agent):
        return next(trainer for trainer in self.trainers if self.starts(trainer)[0].agent == agent)

    def finish(self):
        (self.directory / "release").touch()
        assert self.session.result(TIMEOUT) == [True for _ in self.trainers]


def variant(directory, old, new):
    (directory / "app").mkdir()
    (directory / "app" / "rounds.scr").write_text(APP.with_suffix(".scr").read_text())
    (directory / "app" / "rounds.py").write_text(APP.read_text().replace(old, new))
    return directory / "app" / "rounds.py"


@pytest.fixture
def running(tmp_path):
    """A job whose home is agent `a`, with one trainer there and one on `b`."""
    with Hosts(tmp_path) as hosts, hosts.client() as client:
        hosts.add("a", "--resource", "gpu=1", "--label", "head")
        hosts.add("b", "--resource", "gpu=1")
        hosts.deploy(APP)
        job = Job(client, tmp_path / "job", 2)
        yield hosts, job, job.trainer_on("a"), job.trainer_on("b")


@pytest.mark.slow
def test_a_family_takes_the_gpus_of_two_agents_and_the_next_session_waits_for_them(tmp_path):
    with Hosts(tmp_path, secure=True) as hosts:
        secret, tls = tmp_path / "tls" / "secret", tmp_path / "tls" / "client"
        with hosts.client(secret_file=secret, tls_dir=tls) as client:
            hosts.add("a", "--resource", "gpu=1", "--label", "head")
            hosts.deploy(APP)
            first, second = Job(client, tmp_path / "first", 3), Job(client, tmp_path / "second", 3)
            assert first.session.status().reason == "waiting for agents labelled head, with gpu=3 free"

            hosts.add("b", "--resource", "gpu=2")
            starts = {f"trainer[{trainer}]": first.starts(trainer)[0] for trainer in first.trainers}
            assert sorted(start[:2] for start in starts.values()) == [("a", "0"), ("b", "0"), ("b", "1")]
            agents = {"ps": ["a"]} | {role: [start.agent] for role, start in starts.items()}
            assert first.session.status().agents == agents
            shown = hosts.json("session", "show", "first")
            assert {role["name"]: role["agents"] for role in shown["roles"]} == agents
            assert "roles    on b: trainer[" in hosts.cli("session", "show", "first").stdout
            assert second.session.status() == "queued"

            first.finish()
            second.finish()


def test_a_remote_role_restarts_alone_after_the_loss_of_its_process_and_of_its_agent(running):
    hosts, job, local, remote = running
    os.kill(int(job.starts(remote)[0].pid), signal.SIGKILL)
    job.starts(remote, 2)
    hosts.add("c", "--resource", "gpu=1")
    hosts.add("b")
    assert [start.agent for start in job.starts(remote, 3)] == ["b", "b", "c"]
    job.finish()
    killed, lost = job.session.status().recoveries[:2]
    assert ("on agent `b` was killed by signal 9" in killed.cause, "agent `b`" in lost.cause) == (True, True)
    assert killed.restarted == lost.restarted == [f"trainer[{remote}]"]


@pytest.mark.slow
def test_the_loss_of_the_home_agent_restarts_only_its_own_roles(running):
    hosts, job, local, remote = running
    hosts.add("c", "--resource", "gpu=1", "--label", "head")
    hosts.add("a")
    assert job.starts(local, 2)[1].agent == "c"
    assert job.session.status().agent == "c"
    job.finish()
    assert len(job.starts(remote)) == 1


@pytest.mark.slow
def test_a_pipeline_loses_the_host_of_its_first_role_twice_and_no_other_role_restarts(tmp_path):
    (job := tmp_path / "job").mkdir()

    def lines(name):
        return (job / name).read_text().splitlines() if (job / name).exists() else []

    with Hosts(tmp_path) as hosts, hosts.client() as client:
        for name, role in zip("abc", ["source", "filter", "sink"], strict=True):
            hosts.add(name, "--label", role)
        hosts.deploy(APP.with_name("pipeline.py"))
        session = client.start("pipeline", job)
        for allowed in (1, 2):
            (job / f"go.{allowed}").touch()
            until(lambda allowed=allowed: len(lines("sunk")) == 5 * allowed)
            hosts.add("a", "--label", "source")
            until(lambda allowed=allowed: len(lines("starts.source")) == allowed + 1)
        (job / "go.3").touch()
        session.result(TIMEOUT)
        assert (len(lines("starts.filter")), len(lines("starts.sink"))) == (1, 1)
        assert [line.split()[0] for line in lines("sunk")] == [str(item) for item in range(15)]
        assert list(session.outputs("sink")) == [lines("sunk")]


@pytest.mark.slow
def test_a_draining_agent_gives_up_its_roles_after_their_steps(running):
    hosts, job, local, remote = running
    hosts.add("c", "--resource", "gpu=1")
    hosts.cli("agent", "drain", "b")
    until(lambda: "agent `b` is draining" in hosts.cli("session", "logs", "job").stdout)
    (job.directory / f"release.{remote}").touch()
    assert job.starts(remote, 2)[1].agent == "c"
    assert hosts.stop("b") == 0
    job.finish()
    assert (len(job.starts(local)), job.session.status().recoveries) == (1, [])


def test_the_key_of_a_terminated_session_is_freed_by_all_its_agents(tmp_path):
    with Hosts(tmp_path) as hosts, hosts.client() as client:
        hosts.add("a", "--resource", "gpu=1", "--label", "head")
        hosts.add("b", "--resource", "gpu=1")
        hosts.deploy(variant(tmp_path, "spread=True", "spread=True, max_concurrent_per_key=1"))
        first, second = (Job(client, tmp_path / name, 2, key="ann") for name in ("first", "second"))
        remote = first.starts(first.trainer_on("b"))[0]
        first.session.terminate()
        until(lambda: second.session.status() == "running")
        assert not Path("/proc", remote.pid).exists()
        second.finish()


@pytest.mark.slow
def test_voting_copies_run_on_different_agents(tmp_path):
    with Hosts(tmp_path) as hosts, hosts.client() as client:
        for name in "abc":
            hosts.add(name, "--resource", "gpu=1")
        hosts.deploy(variant(tmp_path, 'labels=["head"]', "replicas=3"))
        job = Job(client, tmp_path / "job", 3)
        job.starts(1)
        assert sorted(job.session.status().agents["ps"]) == ["a", "b", "c"]
        job.finish()


@pytest.mark.slow
def test_a_session_that_is_not_spread_needs_one_agent_with_its_labels_and_resources(tmp_path):
    with Hosts(tmp_path) as hosts, hosts.client() as client:
        hosts.add("a", "--resource", "gpu=2")
        hosts.add("b", "--resource", "gpu=1", "--label", "head")
        hosts.deploy(variant(tmp_path, "spread=True", "spread=False"))
        job = Job(client, tmp_path / "job", 2)
        hosts.add("c", "--resource", "gpu=3", "--label", "head")
        assert {job.starts(trainer)[0].agent for trainer in job.trainers} == {"c"}
        job.finish()


def test_settings_of_the_wrong_type_are_rejected(make_app):
    with pytest.raises(rekindle.AppError, match="`spread` must be"):
        rekindle.App("a", spread=2)
    with pytest.raises(rekindle.AppError, match="`labels` must be"):
        make_app().role("a", labels="ssd")
