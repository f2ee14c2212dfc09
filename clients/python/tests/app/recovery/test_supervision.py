"""The recursive restart and the coordinated checkpoint, with hosted workers."""

import json
import os
import signal
import sys
import uuid
from pathlib import Path

import pytest

import rekindle
from tools.cluster import SDK, TIMEOUT, Cluster, until

HEADER = """
import os, time
import rekindle

def note(line):
    with open({log!r}, "a") as log:
        log.write(line + "\\n")

def count(line):
    return open({log!r}).read().splitlines().count(line)

app = rekindle.App({name!r}, protocol=rekindle.Protocol({protocol!r}), {settings})
"""

ORDER = """global protocol Order(role feeder, role consumer, role clerk) {
  item(str) from feeder to consumer;
  receipt() from consumer to feeder;
  done() from feeder to clerk;
}"""

# The feeder's first instance has corrupt memory, and crashes the consumer.
CORRUPT_FEEDER = """
@rekindle.step
def mail(text):
    note("mail")

@app.role("feeder", deterministic=False)
async def feeder(ctx, mails_item):
    note("feeder")
    item = "poison" if count("feeder") == 1 else "good"
    await mail(item if mails_item else "hello")
    await ctx.send("consumer", "item", item)
    await ctx.receive("consumer")
    await ctx.send("clerk", "done")
    return item

@app.role("consumer")
async def consumer(ctx):
    note("consumer")
    if (await ctx.receive("feeder")).payload == "poison":
        raise ValueError("cannot digest it")
    await ctx.send("feeder", "receipt")

@app.role("clerk")
async def clerk(ctx):
    note("clerk")
    await ctx.receive("feeder")
"""

LOOP = """global protocol Loop(role a, role b) {
  rec Round { ping(int) from a to b; pong() from b to a; continue Round; }
}"""

LOOPING = """
@rekindle.step(readonly=True)
def work():
    time.sleep(0.02)

@app.role("a", deterministic={deterministic}, checkpoint_every=3600)
async def a(ctx):
    note(f"a {{os.getpid()}} {{ctx.restored or 0}}")
    rounds = ctx.restored or 0
    while True:
        await ctx.checkpoint(rounds)
        await work()
        await ctx.send("b", "ping", rounds)
        await ctx.receive("b")
        rounds += 1
        note(f"round {{rounds}}")

@app.role("b", checkpoint_every=3600)
async def b(ctx):
    while True:
        {checkpoint}
        await ctx.receive("a")
        await ctx.send("a", "pong")
"""

LINES = """
import os, sys, time
from rekindle_worker import Worker

def note(line):
    with open(os.environ["LOG"], "a") as log:
        log.write(line + "\\n")

worker = Worker.start()
rounds = worker.checkpoint or 0
note(f"{sys.argv[1]} {os.getpid()} {rounds}")
while True:
    worker.at_border(lambda: rounds)
    if sys.argv[1] == "a":
        time.sleep(0.02)
        worker.send("b", "ping", rounds)
        worker.receive()
        note(f"round {rounds + 1}")
    else:
        worker.receive()
        worker.send("a", "pong")
    rounds += 1
"""

WAITING = """
@app.role("feeder", deterministic={deterministic})
async def feeder(ctx):
    await ctx.send("consumer", "item", "good")
    await ctx.receive("consumer")
    note("waits")
    await ctx.signal("go")
    await ctx.checkpoint("passed")
    await ctx.signal("end")
    await ctx.send("clerk", "done")

@app.role("consumer")
async def consumer(ctx):
    await ctx.receive("feeder")
    await ctx.send("feeder", "receipt")

@app.role("clerk")
async def clerk(ctx):
    await ctx.receive("feeder")
"""


class Job:
    """An app in a file, and the log to which its roles write."""

    def __init__(self, cluster: Cluster, client: rekindle.Client, directory: Path) -> None:
        self.cluster = cluster
        self.client = client
        self.log = directory / "log"
        self.log.touch()
        self.code = directory / "code"
        self.code.mkdir()
        self.name = f"job-{uuid.uuid4().hex}"

    def start(self, protocol: str, roles: str, settings: str = "", input: object = None) -> rekindle.Handle:
        header = HEADER.format(log=str(self.log), name=self.name, protocol=protocol, settings=settings)
        (self.code / "app.py").write_text(header + roles)
        return self.client.start(self.cluster.deploy(self.code / "app.py"), input)

    def lines(self) -> list[str]:
        return self.log.read_text().splitlines()

    def starts(self, role: str) -> list[tuple[int, int]]:
        """The process id and the restored round of each instance."""
        words = (line.split() for line in self.lines() if line.startswith(f"{role} "))
        return [(int(pid), int(rounds)) for _, pid, rounds in words]

    def check_that_a_resumes_from_a_checkpoint(self, session: str) -> None:
        until(lambda: "round 3" in self.lines())
        stable = self.cluster.json("session", "checkpoint", session, "--timeout", f"{TIMEOUT}s")["stable"]
        assert stable["a"] >= 6 and stable["b"] >= 6
        # A deterministic role that a slow machine keeps waiting is stable without its checkpoint, which is still due.
        lines = len(self.lines())
        until(lambda: len(self.lines()) > lines + 2)
        [(pid, _)] = self.starts("a")
        os.kill(pid, signal.SIGKILL)
        until(lambda: len(self.starts("a")) == 2)
        assert self.starts("a")[1][1] >= 3


@pytest.fixture
def job(cluster: Cluster, client: rekindle.Client, tmp_path: Path) -> Job:
    return Job(cluster, client, tmp_path)


def reason_for_pause(handle: rekindle.Handle) -> str:
    until(lambda: handle.status().status == "paused")
    return str(handle.status().reason)


def test_without_widen_a_corrupt_peer_pauses_the_session(job: Job) -> None:
    assert "failure 2 at the same place" in reason_for_pause(job.start(ORDER, CORRUPT_FEEDER, "max_restarts=1", False))
    assert job.lines().count("feeder") == 1


@pytest.mark.parametrize(("settings", "failures"), [("max_restarts=1, widen=True", 3), ("strategy='all-for-one'", 1)])
def test_restarting_all_roles_cures_a_corrupt_peer_and_repeats_no_step(job: Job, settings: str, failures: int) -> None:
    handle = job.start(ORDER, CORRUPT_FEEDER, settings, False)
    assert handle.result(TIMEOUT, or_paused=True) == "good"
    lines = job.lines()
    assert [lines.count(it) for it in ("mail", "feeder", "consumer")] == [1, 2, failures + 1]
    assert "all roles go back to the stable line" in job.cluster.cli("session", "logs", handle.id).stdout


def test_a_step_behind_the_wider_line_that_would_differ_pauses_the_session(job: Job) -> None:
    assert "mail" in reason_for_pause(job.start(ORDER, CORRUPT_FEEDER, "max_restarts=1, widen=True", True))
    assert job.lines().count("mail") == 1


@pytest.mark.parametrize("deterministic", [True, False])
@pytest.mark.parametrize("checkpoint", ["await ctx.checkpoint()", "pass"])
def test_a_checkpoint_is_taken_on_request(job: Job, deterministic: bool, checkpoint: str) -> None:
    handle = job.start(LOOP, LOOPING.format(deterministic=deterministic, checkpoint=checkpoint))
    job.check_that_a_resumes_from_a_checkpoint(handle.id)


def test_json_lines_roles_checkpoint_at_their_next_border(job: Job) -> None:
    (job.code / "loop.scr").write_text(LOOP.replace("(int)", "()"))
    (job.code / "lines.py").write_text(LINES)
    variables = f"env = {{ PYTHONPATH = {json.dumps(str(SDK))}, LOG = {json.dumps(str(job.log))} }}"
    roles = (
        f'[roles.{it}]\nmode = "checkpoint"\ncommand = {json.dumps([sys.executable, "lines.py", it])}' for it in "ab"
    )
    file = job.code / "loop.toml"
    file.write_text("\n".join(['protocol = "loop.scr"', 'checkpoint_every = "1h"', variables, *roles]))
    job.check_that_a_resumes_from_a_checkpoint(job.client.start(job.cluster.deploy(file)).id)


def test_the_timeout_names_the_role_that_holds_the_stable_line_back(job: Job) -> None:
    handle = job.start(ORDER, WAITING.format(deterministic=False))
    until(lambda: "waits" in job.lines())
    until(
        lambda: (
            "waiting for `feeder`\n" in job.cluster.run("session", "checkpoint", handle.id, "--timeout", "3s").stderr
        )
    )
    handle.send("go")
    assert job.cluster.json("session", "checkpoint", handle.id, "--timeout", f"{TIMEOUT}s")["stable"]["consumer"] == 2


def test_a_session_that_has_left_its_agent_is_not_woken(job: Job) -> None:
    handle = job.start(ORDER, WAITING.format(deterministic=True), "evict_after=0.01")
    until(lambda: "waits" in job.lines() and handle.status().status == "waiting")
    waits = job.lines().count("waits")
    assert job.cluster.json("session", "checkpoint", handle.id)["stable"] == {"feeder": 2, "consumer": 2, "clerk": 0}
    assert (handle.status().status, job.lines().count("waits")) == ("waiting", waits)
    assert "no role `cook`" in job.cluster.cli("session", "checkpoint", handle.id, "--role", "cook", status=1).stderr
    handle.terminate()
    assert "finished" in job.cluster.cli("session", "checkpoint", handle.id, status=1).stderr
