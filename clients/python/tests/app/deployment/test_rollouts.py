"""Rollouts of attached workers: what a move costs, and what it never holds up."""

import subprocess
import sys

import pytest

from tools.cluster import TIMEOUT, Cluster, until

pytestmark = pytest.mark.slow

APP = """
import os, time
from pathlib import Path

import pydantic

import rekindle

VERSION = os.environ["VERSION"]
app = rekindle.App(os.environ["APP"], evict_after=0.05)

class Payment(pydantic.BaseModel):
    cents: int

@rekindle.step(idempotent=True)
async def reserve():
    return 1

@app.workflow
async def order(ctx, kind):
    with open("runs", "a") as runs:
        print(ctx.session, VERSION, file=runs)
    while kind == "slow" and VERSION == "2" and not Path("gate").exists():
        time.sleep(0.05)
    await reserve()
    if kind == "parent":
        return await ctx.call(order, "signal")
    if kind == "sleep":
        await ctx.sleep(3600)
    await ctx.publish("1" if kind == "changed" else "waiting")
    await ctx.signal("pay", Payment, timeout=3600)
    return VERSION
"""
DESK = """
import os

import rekindle

VERSION = os.environ["VERSION"]
protocol = "global protocol Desk(role desk, role user) { ask() from desk to user; answer() from user to desk; }"
app = rekindle.App("desk", protocol=rekindle.Protocol(protocol), evict_after=0.05)
app.external("user")

@rekindle.step(idempotent=True)
async def reserve():
    return 1

@app.role("desk")
async def desk(ctx):
    with open("runs", "a") as runs:
        print(VERSION, file=runs)
    await reserve()
    await ctx.send("user", "ask")
    await ctx.receive("user")
    return VERSION
"""


@pytest.fixture
def cluster(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    with Cluster(tmp_path, nodes=1) as cluster:
        yield cluster


def attach(cluster, app, version):
    command = [sys.executable, "-m", "rekindle", "worker", "app.py", "--version", version]
    variables = cluster.environment | {"APP": app, "VERSION": version}
    worker = cluster.processes[app + version] = cluster.launch(command, env=variables, stdout=subprocess.DEVNULL)
    until(lambda: f":{worker.pid} " in cluster.cli("app", "workers").stdout)


def sessions_by_version(cluster, name):
    (app,) = (app for app in cluster.json("app", "workers")["apps"] if app["name"] == name)
    return {it["version"]: it["sessions"] for it in app["revisions"] if it["sessions"]}


def until_all_wait(client, count):
    until(lambda: [it.status for it in client.list()] == ["waiting"] * count)


def test_only_a_session_whose_wait_has_changed_is_woken(cluster, client, tmp_path):
    kinds = {f"order-{number}": "signal" for number in range(40)} | {it: it for it in ("sleep", "parent", "changed")}
    attach(cluster, "shop", "1")
    for id, kind in kinds.items():
        client.start("shop.order", kind, id=id)
    count = len(kinds) + 1
    until_all_wait(client, count)
    (child,) = {it.id for it in client.list()} - set(kinds)
    (tmp_path / "app.py").write_text(APP.replace('publish("1"', 'publish("2"'))
    attach(cluster, "shop", "2")
    entries = cluster.metrics(1)["rekindle_applied_index"]
    cluster.stop("shop1")
    until(lambda: sessions_by_version(cluster, "shop") == {"2": count})
    until(lambda: client.session("changed").query() == "2")
    until_all_wait(client, count)

    runs = [line.split()[0] for line in (tmp_path / "runs").read_text().splitlines() if line.endswith(" 2")]
    assert sorted(runs) == sorted([*kinds, child, "changed"]), "each has a trial, and one runs again"
    assert cluster.metrics(1)["rekindle_applied_index"] - entries < 2 * count
    for id in ("order-0", child, "changed"):
        client.session(id).send("pay", {"cents": 5})
    assert [client.session(id).result(TIMEOUT) for id in ("order-0", "parent", "changed")] == ["2"] * 3


def test_a_role_that_waits_for_a_message_moves_to_edited_code_without_being_woken(cluster, client, tmp_path):
    (tmp_path / "app.py").write_text(DESK)
    attach(cluster, "desk", "1")
    session = client.start("desk")
    until_all_wait(client, 1)
    (tmp_path / "app.py").write_text(DESK.replace("return VERSION", "return 'edited ' + VERSION"))
    attach(cluster, "desk", "2")
    cluster.stop("desk1")
    until(lambda: sessions_by_version(cluster, "desk") == {"2": 1})
    until_all_wait(client, 1)
    assert (tmp_path / "runs").read_text().split() == ["1", "2"]
    session.signal("user", "answer")
    assert session.result(TIMEOUT) == "edited 2"


def test_the_hanging_trials_of_one_app_hold_up_no_other(cluster, client, tmp_path):
    for app in ("big", "small"):
        attach(cluster, app, "1")
    for number in range(40):
        client.start("big.order", "slow", id=f"big-{number}")
    signalled, _ = (client.start("small.order", "signal") for _ in range(2))
    until_all_wait(client, 42)
    for app in ("big", "small"):
        attach(cluster, app, "2")
    cluster.stop("big1")
    until(lambda: " 2\n" in (tmp_path / "runs").read_text())

    cluster.stop("small1")
    signalled.send("pay", {"cents": 5})
    assert signalled.result(TIMEOUT) == "2"
    until(lambda: sessions_by_version(cluster, "small") == {"2": 1})
    assert sessions_by_version(cluster, "big") == {"1": 40}
    (tmp_path / "gate").touch()
    until(lambda: sessions_by_version(cluster, "big") == {"2": 40})
