"""A ring of nondeterministic trainers on three agents. `RING_KILLS=20` makes the run longer."""

import contextlib
import os
import random
import signal

import pytest
from helpers import APPS
from helpers.hosts import Hosts

from tools.cluster import TIMEOUT, until

KILLS = int(os.environ.get("RING_KILLS", "6"))


@pytest.mark.slow
@pytest.mark.timeout(60 * KILLS)
def test_the_trainers_end_with_equal_weights_after_kills_of_workers_agents_and_the_leader(tmp_path):
    (job := tmp_path / "job").mkdir()
    victims = ["a", "b", "c", "leader", *["worker"] * (KILLS - 4)]
    random.shuffle(victims)

    def progress():
        return len(list(job.glob("step.*")))

    with Hosts(tmp_path, nodes=3) as hosts, hosts.client() as client:
        for name in "abc":
            hosts.add(name)
        hosts.deploy(APPS / "spread" / "ring.py")
        session = client.start("ring", str(job))
        for victim in victims:
            reached = progress()
            until(lambda reached=reached: progress() > reached + 1)
            if victim == "leader":
                hosts.restart_node(hosts.leader())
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
