"""A session runs while the service of an `on demand` role is down, until it needs that role."""

import subprocess
import sys

from tools.cluster import TIMEOUT, Cluster, until

DESK = '''
import rekindle

app = rekindle.App("desk", evict_after=0.05, protocol=rekindle.Protocol("""
    global protocol Desk(role triage, role notify, role billing on demand) {
      choice at triage { answer() from triage to notify; }
      or { hold() from triage to notify; refund() from triage to billing; refunded() from billing to triage; }
    }
"""))

@app.role("triage")
async def triage(ctx):
    if not await ctx.signal("refund", bool):
        await ctx.send("notify", "answer")
        return "answered"
    await ctx.send("notify", "hold")
    await ctx.send("billing", "refund")
    return (await ctx.receive("billing")).label

@app.role("notify")
async def notify(ctx):
    await ctx.receive("triage")

@app.role("billing")
async def billing(ctx):
    await ctx.receive("triage")
    await ctx.send("triage", "refunded")
'''


def attach(cluster, role):
    command = [sys.executable, "-m", "rekindle", "worker", "desk.py", "--role", role]
    worker = cluster.processes[role] = cluster.launch(command, env=cluster.environment, stdout=subprocess.DEVNULL)
    until(lambda: f":{worker.pid} " in cluster.cli("app", "workers").stdout)


def test_only_the_sessions_that_need_the_service_wait_for_it(tmp_path):
    (tmp_path / "desk.py").write_text(DESK)
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        for role in "triage", "notify", "billing":
            attach(cluster, role)
        cluster.stop("billing")
        simple, refund = client.start("desk"), client.start("desk")
        for handle, needs_refund in (refund, True), (simple, False):
            until(lambda handle=handle: handle.status().status == "waiting")
            assert "billing" not in handle.status().reason
            handle.send("refund", needs_refund)
        assert simple.result(TIMEOUT) == "answered"
        until(lambda: "waiting for a worker of role `billing`" in refund.status().reason)
        attach(cluster, "billing")
        assert refund.result(TIMEOUT) == "refunded"
