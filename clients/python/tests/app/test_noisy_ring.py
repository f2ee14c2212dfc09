"""A ring of nondeterministic trainers on three agents. It takes minutes, so it runs only with `RING_KILLS=20` or the like."""

import contextlib
import os
import random
import signal
from pathlib import Path

import pytest
from cluster import TIMEOUT, Cluster, until
from test_spread import Hosts

KILLS = int(os.environ.get("RING_KILLS", "0"))


class ReplicatedHosts(Hosts):
    def __init__(self, directory):
        Cluster.__init__(self, directory, nodes=3)


@pytest.mark.skipif(KILLS < 4, reason="RING_KILLS is not set")
def test_the_trainers_end_with_equal_weights_after_kills_of_workers_agents_and_the_leader(tmp_path):
    (job := tmp_path / "job").mkdir()
    victims = ["a", "b", "c", "leader", *["worker"] * (KILLS - 4)]
    random.shuffle(victims)

    def progress():
        return len(list(job.glob("step.*")))

    with ReplicatedHosts(tmp_path) as hosts, hosts.client() as client:
        for name in "abc":
            hosts.add(name)
        hosts.deploy(Path(__file__).resolve().parent / "spread" / "ring.py")
        session = client.start("ring", str(job))
        for victim in victims:
            reached = progress()
            until(lambda reached=reached: progress() > reached + 1)
            if victim == "leader":
                leader = hosts.leader()
                hosts.processes[leader].kill()
                hosts.processes[leader].wait()
                hosts.start_node(leader)
            elif victim == "worker":
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(until((job / f"pid.{random.randint(1, 8)}").read_text)), signal.SIGKILL)
            else:
                hosts.add(victim)
        (job / "stop").touch()
        session.result(TIMEOUT, or_paused=True)

        endings = [list(session.outputs(f"trainer[{index}]")) for index in range(1, 9)]
        assert len(endings[0]) == 1 and endings == [endings[0]] * 8, victims
        assert session.status().rollbacks
        print(victims, endings[0], len(session.status().rollbacks))
