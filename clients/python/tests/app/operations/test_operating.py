"""Bulk actions, schedule commands, `deploy --check` and tokens for apps, on one cluster with authentication."""

import json
import os
import pty
import subprocess

import pytest

from tools.cluster import Cluster, until

pytestmark = pytest.mark.slow

APP = """
import rekindle

app = rekindle.App("{name}", protocol="wait.scr", max_restarts=0)
{extra}

def note(text):
    with open({effects!r}, "a") as file:
        file.write(text + "\\n")

@app.role("a")
async def a(ctx, order: str | None = None):
    if order and order.startswith("call "):
        try:
            order = await ctx.call(*order.split(" ", 2)[1:])
        except rekindle.RekindleError as error:
            order = str(error)
    elif order in ("wait", "gift"):
        await ctx.step("reserve", note, "reserve")
        if order == "gift":
            await ctx.step("{wrap}", note, "wrap")
        {inserted}
        await ctx.send("b", "ask")
        await ctx.receive("b")
        return "{wrap}"
    await ctx.send("b", "skip")
    return order

app.external("b")
"""
PROTOCOL = """global protocol Wait(role a, role b) {
  choice at a { ask() from a to b; answer() from b to a; } or { skip() from a to b; }
}"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("operating"), nodes=1, secure=True) as cluster:
        cluster.wait_for_agent()
        yield cluster


def call(cluster, command, *more, status=0, token=None):
    """Runs a command with `-o json`, and returns what it printed."""
    environment = dict(cluster.environment)
    if token:
        del environment["REKINDLE_SECRET_FILE"]
        environment["REKINDLE_TOKEN_FILE"] = f"{token}.token"
    arguments = [cluster.binary, *command.split(), *map(str, more), "-o", "json"]
    process = subprocess.run(arguments, cwd=cluster.directory, env=environment, capture_output=True, text=True)
    assert process.returncode == status, process.stdout + process.stderr
    return json.loads(process.stdout) if process.stdout else process.stderr


def write(cluster, name, wrap="wrap", extra="", inserted="", protocol=PROTOCOL):
    directory = cluster.directory / "apps" / name
    directory.mkdir(parents=True, exist_ok=True)
    effects = str(cluster.directory / f"{name}.effects")
    (directory / "wait.scr").write_text(protocol)
    (directory / "app.py").write_text(APP.format(name=name, wrap=wrap, extra=extra, inserted=inserted, effects=effects))
    return directory / "app.py"


def start(cluster, app, id, order, *flags, **options):
    return call(cluster, f"session start --app {app} --session {id} --input", json.dumps(order), *flags, **options)


def ids(listing):
    return sorted(session["session"] for session in listing["sessions"])


def reach(cluster, app, status, count):
    until(lambda: len(ids(call(cluster, f"session list --app {app} --status {status} --limit 1000"))) == count)


def test_bulk_actions_reach_only_the_matching_sessions(cluster):
    call(cluster, "deploy", write(cluster, "bulk"))
    for id, team in [("b1", "red"), ("b2", "red"), ("b3", "blue")]:
        start(cluster, "bulk", id, "wait", "--label", f"team={team}")
    reach(cluster, "bulk", "waiting", 3)

    assert ids(call(cluster, "session rewind --label team=blue --step reserve --undone reserve")) == ["b3"]
    until(lambda: (cluster.directory / "bulk.effects").read_text().count("reserve") == 4)
    assert ids(call(cluster, "session pause --label team=red --dry-run")) == ["b1", "b2"]
    assert ids(call(cluster, "session list --app bulk --status paused")) == []
    assert ids(call(cluster, "session pause --label team=red")) == ["b1", "b2"]
    assert ids(call(cluster, "session resume --app bulk --limit 1")) == ["b2"]
    assert ids(call(cluster, "session terminate --app bulk --status paused")) == ["b1"]
    assert ids(call(cluster, "session cancel --search b3")) == ["b3"]
    reach(cluster, "bulk", "cancelled,terminated", 2)

    terminal, device = pty.openpty()
    command = [cluster.binary, "session", "delete", "--app", "bulk"]
    done = subprocess.run(
        command, cwd=cluster.directory, env=cluster.environment, stdout=subprocess.PIPE, stderr=device
    )
    assert (done.stdout, b"0/2 deleted" in os.read(terminal, 4096)) == (b"2 sessions deleted\n", True)
    os.close(terminal)
    os.close(device)
    assert ids(call(cluster, "session list --app bulk")) == ["b2"]

    for wrong in (["cancel"], ["cancel", "--dry-run"], ["cancel", "b2", "--all"], ["cancel", "--search", ""]):
        call(cluster, "session", *wrong, status=2)
    call(cluster, "session delete --status waiting", status=2)
    assert ids(call(cluster, "session cancel --app bulk --status running,waiting,queued")) == ["b2"]


def test_check_finds_the_sessions_that_new_code_would_break(cluster):
    call(cluster, "deploy", write(cluster, "shop"))
    orders = {"s1": "wait", "s2": "gift", "s3": "wait", "s4": "gift"}
    for id, order in orders.items():
        start(cluster, "shop", id, order)
    reach(cluster, "shop", "waiting", 4)
    effects = (cluster.directory / "shop.effects").read_text()

    def check(status=1, **changes):
        report = call(cluster, "deploy --check", write(cluster, "shop", **changes), status=status)
        return report["compatible"], {it["session"]: it["reason"] for it in report["incompatible_sessions"]}

    assert check(status=0) == (4, {})
    compatible, broken = check(wrap="pack")
    assert (compatible, sorted(broken)) == (2, ["s2", "s4"])
    assert "step `wrap`" in broken["s2"] and "step `pack`" in broken["s2"]
    assert "step `audit`" in check(inserted='await ctx.step("audit", note, "audit")')[1]["s1"]
    assert "ZeroDivisionError" in check(inserted="1 / 0")[1]["s1"]
    assert check(status=0, protocol=PROTOCOL.replace("answer()", "reply()")) == (4, {})
    assert "the protocol has changed: role `a`" in check(protocol=PROTOCOL.replace("ask()", "inquire()"))[1]["s1"]
    assert (cluster.directory / "shop.effects").read_text() == effects

    assert call(cluster, "deploy", write(cluster, "shop", wrap="pack"))["revision"] == 2
    upgraded = call(cluster, "session upgrade --app shop", status=1)
    assert ids(upgraded) == ["s1", "s3"]
    assert sorted((it["session"], it["reason"]) for it in upgraded["failed"]) == [
        (id, "INCOMPATIBLE") for id in ("s2", "s4")
    ]
    assert ids(call(cluster, "session upgrade --app shop --dry-run")) == ["s2", "s4"]
    call(cluster, "session upgrade s4 --force")
    assert call(cluster, "session show s4")["revision"] == 2
    for id, result in [("s1", "pack"), ("s2", "wrap")]:
        call(cluster, f"session signal {id} --role b answer")
        assert call(cluster, f"session result {id}")["result"] == result
    assert (cluster.directory / "shop.effects").read_text() == effects


def test_check_runs_no_step_that_a_session_has_yet_to_finish(cluster):
    gate = cluster.directory / "gate"
    extra = f"import os, time\ndef block():\n    note('block')\n    while not os.path.exists({str(gate)!r}): time.sleep(0.02)"
    file = write(cluster, "busy", extra=extra, inserted='await ctx.step("block", block, idempotent=True)')
    call(cluster, "deploy", file)
    start(cluster, "busy", "busy-1", "wait")
    effects = cluster.directory / "busy.effects"
    until(lambda: effects.exists() and "block" in effects.read_text())
    assert call(cluster, "deploy --check", file)["compatible"] == 1
    gate.touch()
    reach(cluster, "busy", "waiting", 1)
    assert effects.read_text().split() == ["reserve", "block"]


def test_a_schedule_is_paused_triggered_and_backfilled(cluster):
    schedules = 'app.schedule("{}", name="often")\napp.schedule("0 3 1 1 *", timezone="Europe/Berlin", name="yearly", input="y")'
    call(cluster, "deploy", write(cluster, "cron", extra=schedules.format("0 0 29 2 *")))
    assert "often, yearly" in str(call(cluster, "schedule pause cron", status=1))
    call(cluster, "schedule pause cron often")
    call(cluster, "deploy", write(cluster, "cron", extra=schedules.format("* * * * * *")))
    listed = call(cluster, "schedule list cron")["schedules"]
    assert [(it["name"], it["paused"], bool(it["next_ms"])) for it in listed] == [
        ("often", True, False),
        ("yearly", False, True),
    ]

    triggered = call(cluster, "schedule trigger cron yearly")["session"]
    assert call(cluster, "session result", triggered)["result"] == "y"
    ticks = [f"cron:yearly:{year}-01-01T02:00:00Z" for year in (2021, 2022, 2023)]
    assert (
        call(cluster, "schedule backfill cron yearly --from 2021-01-01 --to 2023-06-01 --dry-run")["started"] == ticks
    )
    assert (
        call(cluster, "schedule backfill cron yearly --from 2022-01-01T02:00:00Z --to 2022-01-01T02:00:00Z")["started"]
        == ticks[1:2]
    )
    again = call(cluster, "schedule backfill cron yearly --from 2021-01-01 --to 2023-06-01")
    assert (again["started"], again["existing"]) == (ticks[::2], ticks[1:2])
    pages = call(cluster, "schedule backfill cron often --from 2021-01-01 --to 2021-01-01T00:04:09Z --dry-run")
    assert len(set(pages["started"])) == len(pages["started"]) == 250
    assert ids(call(cluster, "session list --app cron")) == sorted([triggered, *ticks])

    call(cluster, "schedule resume cron often")
    until(lambda: ids(call(cluster, "session list --label schedule=often")))
    call(cluster, "app delete cron")


def test_a_token_for_some_apps_reaches_no_other_app(cluster):
    def own(command, *more, **options):
        return call(cluster, command, *more, token="ci", **options)

    call(cluster, "cluster token create ci ci.token --permission operate --apps ci-")
    call(cluster, "cluster token create old old.token --permission operate --sessions ci-")
    assert {it["token"]: it["apps"] for it in call(cluster, "cluster token list")["tokens"]} == {"ci": "ci-", "old": ""}
    for name in ("prod", "ci-gateway"):
        call(cluster, "deploy", write(cluster, name))
    assert start(cluster, "prod", "ci-finished", "secret", "--wait", token="old")["result"] == "secret"
    start(cluster, "prod", "ci-waiting", "wait")

    for command in (
        "session start --app prod --session ci-1",
        "session show ci-finished",
        "session result ci-finished",
        "session cancel ci-waiting",
        "schedule trigger prod",
        "app delete prod",
        f"deploy {write(cluster, 'prod')}",
        f"deploy --check {write(cluster, 'prod')}",
    ):
        assert own(command, status=1)["reason"] == "FORBIDDEN", command
    assert [app["name"] for app in own("app list")["apps"]] == ["ci-gateway"]

    def result(app, id, order, token=None):
        return start(cluster, app, id, order, "--wait", token=token)["result"]

    own("deploy", write(cluster, "ci-own"))
    refused = "limited to apps whose names begin with `ci-`"
    assert result("ci-gateway", "g1", "call prod secret") == "secret"
    assert result("ci-gateway", "g2", "call ci-own fine", token="ci") == "fine"
    assert refused in result("ci-gateway", "g3", "call prod secret", token="ci")
    assert refused in result("ci-gateway", "g4", "call ci-gateway call prod secret", token="ci")
    # Its code could also be started by a schedule.
    assert refused in result("ci-own", "g5", "call prod secret")

    start(cluster, "ci-own", "own-waiting", "wait", token="ci")
    assert ids(own("session terminate --all")) == ["own-waiting"]
    assert all(session["app"].startswith("ci-") for session in own("session delete --all")["sessions"])
    assert ids(call(cluster, "session list --search ci- --app prod")) == ["ci-finished", "ci-waiting"]


WORKFLOWS = """
import rekindle

app = rekindle.App("flows")

@app.workflow
async def etl(ctx):
    await ctx.step("{step}", str)
    return await ctx.signal("go", int)

@app.workflow
async def {other}(ctx):
    return await ctx.signal("go", int)
"""


def test_workflows_are_checked_and_scoped_by_their_names(cluster):
    file = cluster.directory / "apps/flows/app.py"
    file.parent.mkdir(parents=True)
    file.write_text(WORKFLOWS.format(step="fetch", other="mail"))
    call(cluster, "deploy", file)
    call(cluster, "cluster token create etl etl.token --permission operate --apps flows.etl")
    call(cluster, "session start --app flows.etl --session etl-1", token="etl")
    assert call(cluster, "session start --app flows.mail", token="etl", status=1)["reason"] == "FORBIDDEN"
    call(cluster, "session start --app flows.mail --session mail-1")
    reach(cluster, "flows", "waiting", 2)
    assert ids(call(cluster, "session cancel --all --dry-run", token="etl")) == ["etl-1"]

    for step, other, broken in [("load", "mail", "etl-1"), ("fetch", "post", "mail-1")]:
        file.write_text(WORKFLOWS.format(step=step, other=other))
        report = call(cluster, "deploy --check", file, status=1)
        assert (report["compatible"], [it["session"] for it in report["incompatible_sessions"]]) == (1, [broken])
