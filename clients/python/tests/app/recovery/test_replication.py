"""Standbys, voting, planned restarts and recovery hooks on a real cluster."""

import json
import os
import re
import signal
from datetime import timedelta

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

pytestmark = pytest.mark.slow

PROTOCOL = """
global protocol Rounds(role driver, role worker) {
  rec Round {
    choice at driver {
      ask() from driver to worker;
      answer() from worker to driver;
      continue Round;
    } or {
      stop() from driver to worker;
    }
  }
}
"""

# The test changes the app's behaviour by creating files, and observes it through the lines that it appends to others.
APP = """
import asyncio, json, os, pathlib
import rekindle

DIRECTORY = pathlib.Path({directory!r})
app = rekindle.App({name!r}, protocol="rounds.scr", max_restarts=0)
leaked = []

def note(name, *values):
    with open(DIRECTORY / name, "a") as file:
        file.write(json.dumps([os.getpid(), *values]) + "\\n")

def exists(name):
    return (DIRECTORY / name).exists()

async def query(number):
    if exists("query-blocks"):
        note("queries", number)
        while not exists("release"):
            await asyncio.sleep(0.01)
        (DIRECTORY / "query-blocks").unlink()
        raise ConnectionError("the provider is gone")
    return exists("stop")

@app.on_load("worker")
async def load():
    note("loads")
    return 2

@app.on_recovery
def recovered(recovery):
    note("recoveries", recovery._asdict())

@app.role("driver", **{driver!r})
async def driver(ctx):
    number, total = ctx.restored or (0, 0)
    while True:
        await ctx.checkpoint((number, total))
        if await ctx.step("query", query, number, idempotent=True):
            await ctx.send("worker", "stop")
            return [number, total]
        number += 1
        await ctx.send("worker", "ask", number)
        total = (await ctx.receive("worker")).payload

@app.role("worker", **{worker!r})
async def worker(ctx):
    total = ctx.restored or 0
    while True:
        await ctx.checkpoint(total)
        message = await ctx.receive("driver")
        if message.label == "stop":
            return
        note("rounds", message.payload, ctx.replica)
        total += ctx.loaded * message.payload
        if exists(f"corrupt-{{os.getpid()}}"):
            total += os.getpid()
        if exists("leak") and not leaked:
            leaked.append(b"x" * (100 << 20))
            (DIRECTORY / "leak").unlink()
        await ctx.step("record", note, "effects", total, unknown=note_once)
        await ctx.send("driver", "answer", total)

def note_once(name, total):
    if not exists(name) or f" {{total}}]" not in (DIRECTORY / name).read_text():
        note(name, total)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("cluster"), nodes=1) as cluster:
        yield cluster


class Rounds:
    def __init__(self, cluster, client, directory):
        self.cluster, self.client, self.directory = cluster, client, directory
        self.name = re.sub(r"\W", "-", directory.name)

    def deploy(self, driver=None, **worker):
        source = self.directory / "source"
        source.mkdir()
        (source / "rounds.scr").write_text(PROTOCOL)
        text = APP.format(directory=str(self.directory), name=self.name, driver=driver or {}, worker=worker)
        (source / "rounds.py").write_text(text)
        self.cluster.deploy(source / "rounds.py")

    def start(self):
        self.handle = self.client.start(self.name)

    def notes(self, name):
        path = self.directory / name
        return [json.loads(line) for line in path.read_text().split("\n")[:-1]] if path.exists() else []

    def process(self, replica=None, other_than=None):
        """Waits until a process has passed two more rounds, so that it is not replaying."""
        after = len(self.notes("effects")) + 1

        def pids():
            return [pid for pid, number, copy in self.notes("rounds") if number > after and copy == replica]

        return until(lambda: next((pid for pid in pids() if pid != other_than), None))

    def finish(self):
        """Checks the result and the side effects, and returns the causes of the recoveries."""
        (self.directory / "stop").touch()
        count, total = self.handle.result(TIMEOUT, or_paused=True)
        assert total == count * (count + 1)
        assert [total for _, total in self.notes("effects")] == [n * (n + 1) for n in range(1, count + 1)]
        return [recovery.cause for recovery in self.handle.status().recoveries]


@pytest.fixture
def rounds(cluster, tmp_path):
    with cluster.client() as client:
        yield Rounds(cluster, client, tmp_path)


def test_a_standby_loads_in_advance_and_takes_over(rounds):
    rounds.deploy(standby=1)
    [[first]] = until(lambda: rounds.notes("loads"))
    rounds.start()
    assert rounds.process() == first
    [[standby]] = until(lambda: rounds.notes("loads")[1:])
    assert {pid for pid, *_ in rounds.notes("rounds")} == {first}
    os.kill(first, signal.SIGKILL)
    assert rounds.process(other_than=first) == standby
    until(lambda: rounds.notes("loads")[2:])
    assert len(rounds.finish()) == 1
    [(pid, recovery)] = rounds.notes("recoveries")
    assert (pid, recovery["role"], recovery["reason"]) == (standby, "worker", "crash")
    assert "SIGKILL" in recovery["cause"]


def test_a_crash_of_one_copy_is_masked_and_a_wrong_copy_is_named(rounds):
    rounds.deploy(replicas=3)
    rounds.start()
    pids = [rounds.process(replica) for replica in range(3)]
    assert len(set(pids)) == 3
    os.kill(pids[0], signal.SIGKILL)
    rounds.process(0, other_than=pids[0])
    (rounds.directory / f"corrupt-{pids[2]}").touch()
    rounds.process(2, other_than=pids[2])
    [cause] = rounds.finish()
    assert cause.startswith(f"copy 2 of role `worker` (agent `agent`, process {pids[2]}) disagreed: it asked for step")
    assert [recovery["reason"] for _, recovery in rounds.notes("recoveries")] == ["crash", "disagreement"]


def test_copies_without_a_majority_pause_the_session(rounds, tmp_path):
    rounds.deploy(replicas=3)
    source = tmp_path / "source" / "rounds.py"
    source.write_text(source.read_text().replace("ctx.loaded *", "(ctx.replica + 10) *"))
    rounds.cluster.deploy(source)
    rounds.start()
    with pytest.raises(rekindle.SessionPaused, match=r"no majority: copy 0 .* 10\); copy 1 .* 11\); copy 2 .* 12\)"):
        rounds.handle.result(TIMEOUT, or_paused=True)
    assert rounds.notes("effects") == []


@pytest.mark.parametrize("setting", [{"restart_every": "300ms"}, {"restart_above": "96MiB"}], ids=["age", "memory"])
def test_a_planned_restart_repeats_nothing(rounds, setting):
    rounds.deploy(**setting)
    rounds.start()
    first = until(lambda: rounds.notes("rounds"))[0][0]
    (rounds.directory / "leak").touch()
    rounds.process(other_than=first)
    assert rounds.finish() == []
    numbers = [number for _, number, _ in rounds.notes("rounds")]
    assert numbers == list(range(1, len(numbers) + 1))
    recovery = rounds.notes("recoveries")[0][1]
    assert (recovery["reason"], recovery["from_checkpoint"], recovery["replay"]) == ("rejuvenation", True, 0)
    assert next(iter(setting)) in recovery["cause"]
    until(lambda: not os.path.exists(f"/proc/{first}"))


def test_a_process_serves_a_limited_number_of_sessions(rounds, tmp_path):
    rounds.deploy(driver={"restart_every": 2})
    source = tmp_path / "source" / "rounds.py"
    source.write_text(source.read_text().replace('return exists("stop")', 'note("sessions")\n    return True'))
    rounds.cluster.deploy(source)
    for _ in range(4):
        rounds.start()
        rounds.handle.result(TIMEOUT)
    first, second, third, fourth = rounds.notes("sessions")
    assert first == second != third == fourth


def test_a_step_that_fails_with_its_provider_runs_again(rounds):
    rounds.deploy(driver={"relies_on": ["worker"]})
    rounds.start()
    provider = rounds.process()
    (rounds.directory / "query-blocks").touch()
    until(lambda: rounds.notes("queries"))
    os.kill(provider, signal.SIGKILL)
    until(lambda: rounds.handle.status().recoveries)
    (rounds.directory / "release").touch()
    rounds.process(other_than=provider)
    assert "it relies on `worker`" in rounds.finish()[-1]
    reasons = [(recovery["role"], recovery["reason"]) for _, recovery in rounds.notes("recoveries")]
    assert reasons == [("worker", "crash"), ("driver", "dependency")]


def test_roles_learn_that_their_agent_was_lost(rounds, cluster):
    rounds.deploy()
    rounds.start()
    first = rounds.process()
    cluster.restart_agent()
    rounds.process(other_than=first)
    assert rounds.finish() == ["agent `agent` was lost"]
    reasons = {recovery["role"]: recovery["reason"] for _, recovery in rounds.notes("recoveries")}
    assert reasons == {"driver": "agent", "worker": "agent"}


@pytest.mark.parametrize(
    ("keywords", "keys"),
    [
        ({"restart_every": 500}, {"restart_every_sessions": 500}),
        ({"restart_every": timedelta(minutes=1)}, {"restart_every_ms": 60_000}),
        ({"restart_above": "1.5 GiB"}, {"restart_above_bytes": 3 << 29}),
        ({"relies_on": "b", "standby": 2}, {"relies_on": ["b"], "standby": 2}),
    ],
)
def test_keywords_become_keys_of_the_manifest(make_app, keywords, keys):
    app = make_app()

    @app.role("a", **keywords)
    async def a(ctx): ...

    assert app.manifest("app.py")["roles"]["a"] == keys


@pytest.mark.parametrize("keywords", [{"restart_every": "soon"}, {"restart_above": "2 GHz"}, {"replicas": "3"}])
def test_a_bad_keyword_is_named(make_app, keywords):
    with pytest.raises(rekindle.AppError, match=next(iter(keywords))):
        make_app().role("a", **keywords)
