"""What an operator sees in an incident: the verdict, retries, who acted, and what a restore or a deletion leaves."""

import re
import shutil
import subprocess

import pytest
import yaml

from tools.cluster import ROOT, TIMEOUT, Cluster, until

APP = """
import rekindle

app = rekindle.App("shop")

@rekindle.step(idempotent=True, retry=1000)
def charge():
    raise ConnectionError("the bank is down")

@app.workflow
async def pay(ctx):
    await charge()

@app.workflow
async def wait(ctx):
    await ctx.signal("go")

@app.workflow(checkpoint_every=1)
async def rounds(ctx):
    if ctx.restored is None:
        await ctx.step("first", int, idempotent=True)
    await ctx.checkpoint(1)
    await ctx.step("second", int, idempotent=True)
    await ctx.step("third", int, idempotent=True, compensate=str)
    await ctx.signal("go")

@app.workflow
async def delegate(ctx):
    await ctx.call(rounds)

@app.workflow
async def tree(ctx, depth):
    if depth > 0:
        await ctx.call(tree, depth - 1)
"""
FULL_DISK = ("--keep-free", "1000000GiB")


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    (code := tmp_path_factory.mktemp("code") / "shop.py").write_text(APP)
    with Cluster(tmp_path_factory.mktemp("shop"), nodes=1, secure=True) as cluster:
        cluster.deploy(code)
        yield cluster


def start(cluster, workflow, id, *flags):
    cluster.cli("session", "start", "--app", f"shop.{workflow}", "--session", id, *flags)


def ids(cluster, *filters):
    return {session["id"] for session in cluster.json("session", "list", *filters)["sessions"]}


def await_problems(cluster, *expected):
    """Waits until the verdict has exactly these codes, and returns the exit status of the strict check."""

    def matches():
        run = cluster.run("health", "--strict", "-o", "json", "--timeout", "2s")
        return (
            run
            if set(re.findall(r'"code":"(\w+)"', run.stdout)) == set(expected) and "can_work" in run.stdout
            else None
        )

    return until(matches, f"the problems {expected}").returncode


def test_a_retried_step_is_listed_with_its_error(shop):
    start(shop, "pay", "unpaid")
    start(shop, "wait", "patient")
    until(lambda: ids(shop, "--retrying") == {"unpaid"})
    until(lambda: "retrying charge: ConnectionError: the bank is down" in shop.cli("session", "list").stdout)
    until(lambda: shop.metrics(1)['rekindle_app_retry_age_seconds{app="shop"}'] > 0)
    shop.cli("session", "terminate", "unpaid")
    assert not ids(shop, "--retrying") and shop.metrics(1)['rekindle_app_retry_age_seconds{app="shop"}'] == 0


def test_accepted_operations_name_the_token_and_the_reason(shop):
    shop.cli("cluster", "token", "create", "ada", "ada.token", "--permission", "operate")
    assert re.search(r"^ada .* \d+ min$", shop.cli("cluster", "token", "list").stdout, re.MULTILINE)
    start(shop, "wait", "order")

    def act(verb, *flags, status=0):
        shop.cli("session", verb, "order", "--token-file", "ada.token", *flags, status=status)

    act("resume", "--reason", "it is not paused", status=1)
    act("pause")
    act("resume", "--reason", "ticket 1")
    act("terminate", "--reason", "ticket 2")
    operations = shop.json("session", "show", "order", "--steps")["timeline"]["operations"]
    expected = [("pause", None), ("resume", "ticket 1"), ("terminate", "ticket 2")]
    assert [(it["verb"], it["reason"]) for it in operations] == expected
    assert {it["who"] for it in operations} == {"token `ada`"}
    assert re.search("terminate +token `ada` +ticket 2", shop.cli("session", "show", "order", "--steps").stdout)
    line = 'terminate a session who="token `ada`".* reason="ticket 2" outcome="accepted"'
    until(lambda: re.search(line, (shop.directory / "1.log").read_text()))


def test_the_timeline_tells_which_steps_a_rewind_refuses(shop):
    start(shop, "rounds", "rounds")
    until(lambda: shop.json("session", "show", "rounds")["questions"])
    entries = shop.json("session", "show", "rounds", "--steps")["timeline"]["entries"]
    refused = {it["name"]: it.get("refuses_rewind", False) for it in entries if it["kind"] == "step"}
    assert refused == {"first": True, "second": False, "third": False}
    for step, is_refused in refused.items():
        shop.cli("session", "rewind", "rounds", "--step", step, "--dry-run", status=int(is_refused))
    refused = {it["name"]: it.get("refuses_result", False) for it in entries if it["kind"] == "step"}
    assert refused == {"first": False, "second": False, "third": True}
    for step, is_refused in refused.items():
        shop.cli("session", "repair", "rounds", "--step", step, "--result", "1", "--dry-run", status=int(is_refused))


def test_the_timeline_calls_neither_a_rewind_an_error_nor_a_wait_a_timer(shop):
    start(shop, "rounds", "rewound")
    until(lambda: shop.json("session", "show", "rewound")["questions"])
    shop.cli("session", "rewind", "rewound", "--step", "second", "--confirm", "second")
    until(lambda: shop.json("session", "show", "rewound")["rollbacks"])
    printed = shop.cli("session", "show", "rewound", "--steps").stdout
    assert re.search(r"recovery +rewind *\n +cause: ", printed) and "error:" not in printed
    assert re.search("wait +wait for go", printed) and "timer" not in printed


def test_a_deletion_says_what_it_leaves(shop):
    for id in ("oak", "elm", "ash"):
        start(shop, "tree", id, "--input", "2", "--label", f"customer={id}", "--wait")
    start(shop, "wait", "open", "--label", "customer=oak")
    planned = shop.json("session", "delete", "--label", "customer=oak", "--dry-run")
    assert (planned["matched"], planned["left"]["unfinished"], len(planned["left"]["descendants"])) == (1, ["open"], 2)
    printed = shop.cli("session", "delete", "--label", "customer=oak", "--descendants")
    assert printed.stdout == "3 sessions deleted\n" and "not deleted, unfinished: 1 session (open)" in printed.stderr
    assert len(shop.json("session", "delete", "ash", "--descendants")["descendants"]) == 2
    assert "not deleted, finished descendants: 2 sessions" in shop.cli("session", "delete", "elm").stderr
    assert len(ids(shop, "--app", "shop.tree")) == 2


def test_a_restore_marks_the_sessions_that_it_continues(shop, tmp_path):
    start(shop, "wait", "saved")
    shop.cli("cluster", "snapshot", "save", backup := tmp_path / "backup")
    printed = shop.cli(
        "cluster", "snapshot", "restore", backup, "--data-dir", tmp_path / "unused", "--at", "127.0.0.1:1"
    )
    (time,) = re.findall("session list --label restored_from=(.*Z)`", printed.stdout)
    assert time in printed.stderr and "tokens that were revoked" in printed.stderr
    assert time in shop.cli("cluster", "snapshot", "verify", backup).stdout
    with Cluster(tmp_path, nodes=1, snapshot=backup) as restored, restored.client() as client:
        restored.resume_restored()
        client.session("saved").send("go")
        client.session("saved").result(TIMEOUT)
        start(restored, "wait", "later")
        marked = ids(restored, "--label", f"restored_from={time}")
        assert "saved" in marked and "later" not in marked
        assert time in restored.cli("session", "logs", "saved").stdout
        assert restored.json("session", "show", "saved", "--steps")["timeline"]["operations"][0]["verb"] == "restore"


def test_terminating_a_restored_parent_does_not_compensate_its_child(tmp_path):
    (code := tmp_path / "shop.py").write_text(APP)
    (tmp_path / "old").mkdir()
    with Cluster(tmp_path / "old", nodes=1) as cluster, cluster.client() as client:
        cluster.deploy(code)
        client.start("shop.delegate", id="parent")
        (child,) = until(lambda: [it.id for it in client.list(labels={"parent": "parent"})])
        until(lambda: client.session(child).status().questions)
        cluster.cli("cluster", "snapshot", "save", backup := tmp_path / "backup")
    with Cluster(tmp_path, nodes=1, snapshot=backup) as restored, restored.client() as client:
        client.session("parent").terminate()
        # A session that had an agent at the backup pauses once the leader has released it.
        until(lambda: client.session(child).status().status != "running")
        assert client.session(child).status().status == "paused"
        client.session(child).resume()
        client.session(child).send("go")
        client.session(child).result(TIMEOUT)


def test_only_the_strict_check_fails_without_agents_or_disk_space(tmp_path):
    with Cluster(tmp_path, nodes=1, agents=()) as cluster:
        assert await_problems(cluster, "no_agent") == 4
        cluster.start_agent()
        assert await_problems(cluster) == 0 and cluster.metrics(1)["rekindle_cluster_can_work"] == 1
        cluster.cli("agent", "cordon", "agent")
        assert await_problems(cluster, "no_agent") == 4
        cluster.cli("agent", "uncordon", "agent")
        cluster.kill(1)
        cluster.start_node(1, *FULL_DISK)
        assert await_problems(cluster, "disk") == 4 and cluster.metrics(1)["rekindle_cluster_can_work"] == 0
        until(lambda: cluster.run("health").returncode == 0)
        printed = cluster.cli("cluster", "status").stdout
        assert "the cluster cannot work" in printed and f"the disk of `{tmp_path}" in printed


@pytest.mark.slow
def test_a_leader_without_a_quorum_does_not_claim_to_work(tmp_path):
    with Cluster(tmp_path) as cluster:
        assert await_problems(cluster) == 0
        leader = cluster.leader()
        first, second = {1, 2, 3} - {leader}
        cluster.kill(first)
        assert await_problems(cluster, "node_absent") == 0
        cluster.kill(second)
        until(lambda: cluster.metrics(leader)['rekindle_cluster_problem{problem="no_quorum"}'] == 1)
        metrics = cluster.metrics(leader)
        assert (metrics["rekindle_leading"], metrics["rekindle_cluster_can_work"]) == (0, 0)
        printed = cluster.cli("cluster", "status", "--timeout", "2s", status=4).stdout
        assert "the cluster cannot work" in printed and "no quorum" in printed


@pytest.mark.slow
def test_the_alert_rules_pass_their_tests_and_name_a_command(unavailable):
    if not shutil.which("promtool"):
        unavailable("Prometheus is not installed")
    subprocess.run(["promtool", "test", "rules", "alerts.test.yaml"], cwd=ROOT / "docker", check=True, timeout=TIMEOUT)
    for rule in yaml.safe_load((ROOT / "docker" / "alerts.yaml").read_text())["groups"][0]["rules"]:
        assert "`rekindle " in rule["annotations"]["description"], rule["alert"]
