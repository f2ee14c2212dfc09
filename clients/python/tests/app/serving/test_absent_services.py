"""A session runs while one of its services is down, until it needs that service."""

import subprocess
import sys

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

DESK = '''
import os

import rekindle

app = rekindle.App("desk", evict_after=0.05, protocol=rekindle.Protocol("""
    global protocol Desk(role triage, role notify, role billing on demand) {
      choice at triage { answer() from triage to notify; }
      or {
        hold() from triage to notify;
        refund() from triage to billing;
        choice at billing { refunded(str) from billing to triage; } or on signal waive { waived() from billing to triage; }
      } or {
        hurry() from triage to notify;
        rush() from triage to billing;
        choice at billing { rushed() from billing to triage; } or after 200ms { late() from billing to triage; }
      }
    }
"""))
VERSION = os.environ["RELEASE"]

def note(session, effect):
    with open("effects", "a") as file:
        print(session, effect, file=file)

def take_back(session):
    note(session, "taken back")

@rekindle.step(compensate=take_back)
def pay(session):
    note(session, "paid")
    return session

@rekindle.step(readonly=True)
def quote() -> int:
    return 900

@app.role("triage")
async def triage(ctx):
    wish = await ctx.signal("wish", str)
    if wish == "quote":
        price = await quote()
        await ctx.signal("close")
        await ctx.send("notify", "answer")
        return price
    await ctx.send("notify", {"answer": "answer", "refund": "hold", "rush": "hurry"}[wish])
    if wish == "answer":
        return "answered"
    await ctx.send("billing", wish)
    reply = await ctx.receive("billing")
    if reply.label != "refunded":
        return reply.label
    await ctx.signal("close")
    return f"{reply.payload} in {VERSION}"

@app.role("notify")
async def notify(ctx):
    await ctx.receive("triage")

@app.role("billing")
async def billing(ctx):
    if (await ctx.receive("triage")).label == "refund":
        await pay(ctx.session)
        await ctx.send("triage", "refunded", "receipt")
    else:
        await ctx.send("triage", "rushed")
'''
RETRIES = '''
import rekindle

app = rekindle.App("desk", evict_after=0.05, protocol=rekindle.Protocol("""
    global protocol Desk(role triage, role billing) {
      rec Round {
        ask(int) from triage to billing;
        choice at billing { paid(int) from billing to triage; } or after 500ms { late() from billing to triage; continue Round; }
      }
    }
"""))

@rekindle.step
def connect():
    return 100

@app.role("triage")
async def triage(ctx):
    for number in range(1000):
        await ctx.send("billing", "ask", number)
        reply = await ctx.receive("billing")
        if reply.label == "paid":
            return [number, reply.payload]

@app.role("billing")
async def billing(ctx):
    base = await connect()
    await ctx.send("triage", "paid", base + (await ctx.receive("triage")).payload)
'''
BILLING = "waiting for a worker of role `billing`"


class Desk:
    def __init__(self, cluster, client):
        self.cluster = cluster
        self.client = client

    def attach(self, *roles, version="1"):
        for role in roles:
            command = [sys.executable, "-m", "rekindle", "worker", "desk.py", "--role", role, "--version", version]
            environment = self.cluster.environment | {"RELEASE": version}
            self.cluster.processes[role] = self.cluster.launch(command, env=environment, stdout=subprocess.DEVNULL)
        pids = [self.cluster.processes[role].pid for role in roles]
        until(lambda: all(f":{pid} " in self.cluster.cli("app", "workers").stdout for pid in pids))

    def start(self, wish):
        handle = self.client.start("desk")
        handle.send("wish", wish)
        return handle

    def refunded(self):
        """A session that has left its agent after billing's part."""
        handle = self.start("refund")
        until(lambda: waits_for_close(handle))
        return handle

    def awaiting(self, role):
        return self.cluster.metrics(1)[f'rekindle_app_sessions_awaiting_worker{{app="desk",role="{role}"}}']

    def effects(self, handle):
        lines = (self.cluster.directory / "effects").read_text().splitlines()
        return [line.split(" ", 1)[1] for line in lines if line.startswith(f"{handle.id} ")]


@pytest.fixture
def desk(tmp_path):
    (tmp_path / "desk.py").write_text(DESK)
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        desk = Desk(cluster, client)
        desk.attach("triage", "notify", "billing")
        yield desk


def waits_for_close(handle):
    status = handle.status()
    return status.status == "waiting" and any("close" in it.answers for it in status.questions)


def waits_for_billing(handle):
    status = handle.status()
    return (status.status, status.reason) == ("waiting", BILLING)


def test_a_repair_needs_only_the_services_that_it_rolls_back(desk):
    first, second = desk.start("quote"), desk.start("quote")
    until(lambda: waits_for_close(first) and waits_for_close(second))
    desk.cluster.stop("billing")
    refund = desk.start("refund")
    until(lambda: waits_for_billing(refund))
    first.repair("quote", result=9)
    first.send("close")
    assert first.result(TIMEOUT) == 9

    desk.cluster.stop("triage")
    until(lambda: desk.cluster.json("agent", "list")["agents"][0]["workers"] == 1)
    with pytest.raises(rekindle.InvalidRequest, match="no attached workers of `triage`"):
        second.repair("quote", result=9)


def test_only_the_sessions_that_need_the_service_wait_for_it(desk):
    closed, cancelled = desk.refunded(), desk.refunded()
    desk.cluster.stop("billing")
    simple = desk.client.start("desk")
    until(lambda: simple.status().status == "waiting")
    assert "billing" not in simple.status().reason
    simple.send("wish", "answer")
    assert simple.result(TIMEOUT) == "answered"
    closed.send("close")
    assert closed.result(TIMEOUT) == "receipt in 1"
    assert desk.start("rush").result(TIMEOUT) == "late"

    refund, waived, dropped = (desk.start("refund") for _ in range(3))
    cancelled.cancel()
    waiting = [refund, waived, dropped, cancelled]
    until(lambda: all(map(waits_for_billing, waiting[:3])) and BILLING in cancelled.status().reason)
    listed = desk.cluster.json("session", "list", "--awaits-worker")["sessions"]
    assert {session["id"] for session in listed} == {handle.id for handle in waiting}
    assert (desk.awaiting("billing"), desk.awaiting("triage")) == (4, 0)
    assert "for a worker, since" in desk.cluster.cli("session", "show", refund.id).stdout
    assert [agent["workers"] for agent in desk.cluster.json("agent", "list")["agents"]] == [2]

    waived.send("waive")
    assert waived.result(TIMEOUT) == "waived"
    dropped.cancel()
    until(lambda: dropped.status().status == "cancelled")
    assert desk.effects(cancelled) == ["paid"]

    desk.attach("billing")
    refund.send("close")
    assert refund.result(TIMEOUT) == "receipt in 1"
    until(lambda: cancelled.status().status == "cancelled")
    assert desk.effects(cancelled) == ["paid", "taken back"]
    assert desk.awaiting("billing") == 0


@pytest.mark.slow
def test_a_tick_that_only_waits_for_a_service_is_skipped_when_it_is_late(desk):
    desk.cluster.stop("triage")
    # By now the leader knows that the service is down, and assigns sessions without it.
    first = desk.client.start("desk")
    until(lambda: first.status().status == "waiting")
    desk.client.schedules.set("desk", "sweep", "* * * * * *", max_late=2, overlap="allow")
    skipped = until(lambda: list(desk.client.list(status="timed_out")))
    assert "max_late" in skipped[0].reason
    assert first.status().status == "waiting"


@pytest.mark.slow
def test_all_services_scale_from_zero(desk):
    for role in "triage", "notify", "billing":
        desk.cluster.stop(role)
    until(lambda: desk.cluster.json("agent", "list")["agents"][0]["workers"] == 0)
    refund = desk.start("refund")
    until(lambda: [desk.awaiting(role) for role in ("triage", "notify", "billing")] == [1, 1, 0])
    (row,) = desk.cluster.cli("app", "list").stdout.splitlines()[1:]
    assert row.split()[-2:] == ["1", "1"], "one session, which is queued"
    desk.attach("triage")
    until(lambda: [desk.awaiting(role) for role in ("triage", "notify", "billing")] == [0, 1, 1])
    desk.attach("notify", "billing")
    refund.send("close")
    assert refund.result(TIMEOUT) == "receipt in 1"


@pytest.mark.slow
def test_a_service_releases_while_another_is_down(desk):
    closed = desk.refunded()
    desk.cluster.kill("billing")
    refund = desk.start("refund")
    until(lambda: waits_for_billing(refund))
    desk.cluster.stop("triage")
    desk.attach("triage", version="2")
    closed.send("close")
    assert closed.result(TIMEOUT) == "receipt in 2"
    desk.attach("billing", version="2")
    refund.send("close")
    assert refund.result(TIMEOUT) == "receipt in 2"


@pytest.mark.slow
def test_a_new_leader_wakes_the_sessions_of_a_service_that_returns(desk):
    desk.cluster.stop("billing")
    refund = desk.start("refund")
    until(lambda: waits_for_billing(refund))
    desk.cluster.restart_node(1)
    assert desk.start("answer").result(TIMEOUT) == "answered"
    assert waits_for_billing(refund)
    desk.attach("billing")
    refund.send("close")
    assert refund.result(TIMEOUT) == "receipt in 1"


@pytest.mark.slow
def test_a_service_that_returns_skips_the_rounds_that_have_timed_out(tmp_path):
    (tmp_path / "desk.py").write_text(RETRIES)
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        desk = Desk(cluster, client)
        desk.attach("triage", "billing")
        cluster.stop("billing")
        handle = client.start("desk")
        until(lambda: sum("deadline" in line.text for line in handle.logs()) >= 2)
        desk.attach("billing")
        number, answer = handle.result(TIMEOUT)
        assert number >= 2 and answer == 100 + number
