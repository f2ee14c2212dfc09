"""A cluster that is restored from a backup which is older than its last work."""

import re
import time
from pathlib import Path

import pytest

from tools.cluster import TIMEOUT, Cluster, until

pytestmark = pytest.mark.slow

# More than the error that the cluster tolerates in its clock.
BACKUP_AGE_S = 5
APP = """
import rekindle

app = rekindle.App("shop")

@rekindle.step(idempotent=True)
def charge(ledger):
    with open(ledger, "a") as file:
        print(rekindle.idempotency_key(), file=file)

@app.workflow
async def order(ctx, ledger):
    await ctx.signal("pay")
    await charge(ledger)

@app.workflow
async def basket(ctx, ledger):
    await ctx.call(order, ledger)

@app.workflow
async def clock(ctx):
    return ctx.now().timestamp()

app.schedule("0 0 29 2 *", workflow=clock)
"""


@pytest.fixture(autouse=True)
def directories(tmp_path: Path) -> None:
    for name in ("code", "old", "new"):
        (tmp_path / name).mkdir()
    (tmp_path / "code" / "app.py").write_text(APP)


def test_a_restore_runs_nothing_until_resumed_and_keeps_real_time(tmp_path: Path) -> None:
    ledger, backup = tmp_path / "ledger", tmp_path / "backup"
    with Cluster(tmp_path / "old", nodes=1) as old, old.client() as client:
        old.deploy(tmp_path / "code" / "app.py")
        order = client.start("shop.order", str(ledger), id="order")
        client.start("shop.order", str(ledger), id="earlier").pause("disputed")
        # On a slow machine, a session may time out before it is in the backup.
        for age in (BACKUP_AGE_S << doublings for doublings in range(5)):
            limited = client.start("shop.order", str(ledger), timeout=age)
            old.cli("cluster", "snapshot", "save", backup)
            if not limited.status().finished:
                break
        saved = time.time()
        order.send("pay")
        order.result(TIMEOUT)
    until(lambda: time.time() > saved + age)

    with Cluster(tmp_path / "new", nodes=1, snapshot=backup) as new, new.client() as client:
        order = client.session("order")
        order.send("pay")
        before = time.time()
        assert before - 2 < client.start("shop.clock").result(TIMEOUT) < time.time() + 2
        for session in (order, client.session(limited.id)):
            until(lambda session=session: session.status().status != "running")
            assert session.status().status == "paused" and "backup" in session.status().reason
        assert new.json("schedule", "list")["schedules"][0]["paused"]
        (key,) = ledger.read_text().split()

        (listing,) = re.findall(r"^  rekindle (session list .*)", new.restore_output, re.MULTILINE)
        assert {session["id"] for session in new.json(*listing.split())["sessions"]} == {"order", limited.id}
        new.resume_restored()
        order.result(TIMEOUT)
        assert client.session("earlier").status().reason == "disputed"
        until(lambda: client.session(limited.id).status().status == "timed_out")
        (resume,) = re.findall(r"rekindle (schedule resume .*)", new.restore_output)
        new.cli(*resume.split())
        assert not new.json("schedule", "list")["schedules"][0]["paused"]
        assert ledger.read_text().split() == [key, key]
        marked = new.json("session", "list", "--label", f"restored_from={order.status().labels['restored_from']}")
        assert {"order", limited.id} <= {session["id"] for session in marked["sessions"]}
        assert all(session["workflow"] == "order" for session in marked["sessions"])


def test_resuming_a_restored_cluster_leaves_the_child_of_a_paused_session_paused(tmp_path: Path) -> None:
    ledger, backup = tmp_path / "ledger", tmp_path / "backup"
    with Cluster(tmp_path / "old", nodes=1) as old, old.client() as client:
        old.deploy(tmp_path / "code" / "app.py")
        client.start("shop.order", str(ledger), id="order")
        basket = client.start("shop.basket", str(ledger), id="basket")
        (child,) = until(lambda: list(client.list(labels={"parent": "basket"})))
        basket.pause("disputed")
        old.cli("cluster", "snapshot", "save", backup)

    with Cluster(tmp_path / "new", nodes=1, snapshot=backup) as new, new.client() as client:
        new.resume_restored()
        client.session("order").send("pay")
        client.session("order").result(TIMEOUT)
        # A session that had an agent is paused only once the leader has released it.
        until(lambda: all(client.session(id).status() == "paused" for id in ("basket", child.id)))
