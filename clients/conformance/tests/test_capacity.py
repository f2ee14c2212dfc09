"""`rekindle worker --max-steps` with two agents. `CAPACITY_SESSIONS=5000` also measures the share of a worker that joins."""

import os
import time
from collections import Counter, namedtuple
from concurrent.futures import ThreadPoolExecutor

import pytest
from suites import served

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

SESSIONS = int(os.environ.get("CAPACITY_SESSIONS", "0"))
AGENTS = ("east", "west")
Effect = namedtuple("Effect", "name pid running")


class Site:
    def __init__(self, cluster, client, language):
        self.cluster, self.client, self.file = cluster, client, served(cluster, "capacity", language)
        self.open("effects")

    def add_worker(self, name, max_steps):
        endpoints = ",".join(self.cluster.endpoints)
        pid = self.cluster.spawn(name, "worker", self.file, f"--max-steps={max_steps}", "--endpoints", endpoints).pid
        self.cluster.wait_for(name, lambda: "serving app" in self.cluster.log_tail(name))
        return pid

    def start(self, gate=".", **fields):
        return self.client.start("capacity.job", {"gate": gate, **fields})

    def open(self, gate):
        (self.cluster.directory / gate).touch()

    def effects(self, name=None):
        lines = map(str.split, (self.cluster.directory / "effects").read_text().split("\n")[:-1])
        return [Effect(its, int(pid), int(running)) for its, pid, running in lines if name in (None, its)]

    def waiting(self, gauge="steps_waiting"):
        return [self.cluster.metrics(agent).get(f'rekindle_agent_{gauge}{{app="capacity",roles=""}}') for agent in AGENTS]

    def wait_for_backlog(self, steps):
        until(lambda: None not in (counts := self.waiting()) and sum(counts) == steps, f"{steps} waiting steps")


@pytest.fixture(params=["py", "rs", pytest.param("ts", marks=pytest.mark.slow)])
def site(request, tmp_path):
    with Cluster(tmp_path, nodes=1, agents=AGENTS) as cluster, cluster.client() as client:
        for agent in AGENTS:
            cluster.wait_for_agent(agent)
        yield Site(cluster, client, request.param)


def result(handle):
    return handle.result(TIMEOUT, or_paused=True)


def test_the_backlog_of_a_full_worker_is_counted_and_moves_to_a_new_one(site):
    full = site.add_worker("full", 3)
    site.wait_for_backlog(0)
    jobs = [site.start("gate-PID") for _ in range(30)]
    site.wait_for_backlog(27)
    assert all(site.waiting()), "both agents want places"
    until(lambda: sum(site.waiting("step_demand")) == 30)
    new = site.add_worker("new", 2)
    site.open(f"gate-{new}")
    until(lambda: len(site.effects()) == len(jobs))
    until(lambda: (sum(site.waiting()), sum(site.waiting("step_demand"))) == (0, 3))
    site.open(f"gate-{full}")
    assert all(map(result, jobs)) and not any(job.status().recoveries for job in jobs)
    assert Counter(it.pid for it in site.effects()) == {full: 3, new: 27}
    assert max(it.running for it in site.effects() if it.pid == new) <= 2


@pytest.mark.slow
def test_one_place_suffices_for_every_kind_of_step(site):
    site.add_worker("worker", 1)
    for parent in [site.client.start("capacity.parent") for _ in range(3)]:
        result(parent)
    stopped, rewound = (site.client.start("capacity.saga") for _ in range(2))
    until(lambda: len(site.effects("saga")) == 2)

    # The code of this step keeps the place beyond its timeout, and passes it to its compensation.
    site.client.start("capacity.late")
    until(lambda: site.effects("late"))
    patient, cancelled = site.start(timeout="5s"), site.start()
    stopped.cancel()
    rewound.rewind(step="work")
    site.wait_for_backlog(5)
    cancelled.cancel()
    with pytest.raises(rekindle.SessionCancelled):
        result(cancelled)
    with pytest.raises(rekindle.Timeout):
        patient.result(5)

    site.open("gate")
    assert result(patient) is True
    expected = {"nested": 3, "job": 4, "saga": 3, "late": 1, "next": 1, "undo": 3}
    until(lambda: Counter(it.name for it in site.effects()) == expected)
    assert {it.running for it in site.effects()} == {1}


if SESSIONS:

    @pytest.mark.timeout(1800)
    def test_a_worker_that_joins_halfway_does_a_third_of_the_rest(site):
        def wait_for_steps(count):
            while len(site.effects()) < count:
                time.sleep(0.5)

        site.add_worker("first", 4)
        site.wait_for_backlog(0)
        with ThreadPoolExecutor(16) as threads:
            jobs = list(threads.map(site.start, ["gate"] * SESSIONS))
        site.wait_for_backlog(SESSIONS - 4)
        site.open("gate")
        wait_for_steps(SESSIONS // 2)
        second = site.add_worker("second", 4)
        rest = SESSIONS - len(site.effects())
        wait_for_steps(SESSIONS)
        assert all(map(result, jobs))
        effects = site.effects()
        share, peak = sum(it.pid == second for it in effects), max(it.running for it in effects)
        print(f"the second worker ran {share} of the last {rest} steps; at most {peak} ran at once in a worker")
        assert (len(effects), peak) == (SESSIONS, 4) and 3 * share >= rest
