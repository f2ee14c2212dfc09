"""`app.serve` in the test's own process, on a real cluster."""

import asyncio
import logging
import os
import signal
import subprocess
import sys
import threading
import warnings

import pytest
import uvloop

import rekindle
from tools.cluster import TIMEOUT, Cluster, Supervisor, until


def process_settings():
    root = logging.getLogger()
    handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    return handlers, root.level, list(root.handlers), sys.breakpointhook, sys.stdout, warnings.showwarning


def test_async_steps_run_on_the_callers_loop_and_the_process_is_left_as_it_was(cluster):
    app, before, threads = rekindle.App("served-loops"), process_settings(), set(threading.enumerate())

    @app.workflow
    async def flow(ctx):
        async def use_pool():
            await ctx.stream("token")
            return asyncio.get_running_loop() is ctx.loaded

        with pytest.raises(rekindle.StepTimeout):
            await ctx.step("hang", asyncio.sleep, TIMEOUT, timeout=0.01)
        steps = await asyncio.gather(ctx.step("direct", use_pool), ctx.step("wrapped", lambda: use_pool()))
        return [asyncio.get_running_loop() is ctx.loaded, *steps]

    async def main():
        async with app.serve(state=asyncio.get_running_loop(), endpoints=cluster.endpoints) as client:
            assert process_settings() == before
            return await (await client.start(flow)).result(TIMEOUT, or_paused=True)

    loop = uvloop.new_event_loop()
    try:
        assert loop.run_until_complete(main()) == [False, True, True]
    finally:
        loop.close()
    until(lambda: not any(it.name.startswith("rekindle") for it in set(threading.enumerate()) - threads))


def test_a_map_runs_with_its_own_load_function(cluster):
    app = rekindle.App("served-map")

    @app.map(load=lambda: 10, workers=2)
    def scale(item, factor):
        return item * factor

    assert app.run(scale, [1, 2, 3], state="unused", endpoints=cluster.endpoints).results == [10, 20, 30]


def test_two_services_share_a_protocol_with_imports(cluster, tmp_path):
    (tmp_path / "pay").mkdir()
    (tmp_path / "pay/Parts.scr").write_text("module pay.Parts; aux global protocol Ask(role a, role b) { ok() from b to a; }")
    (tmp_path / "pay/Main.scr").write_text(
        "// module x;\nmodule pay.Main; import pay.Parts as P; global protocol Pay(role shop, role bank) { do P.Ask(shop, bank); }"
    )
    shop, bank = (rekindle.App("served-services", tmp_path / "pay/Main.scr") for _ in range(2))

    @shop.role("shop")
    async def buy(ctx):
        return (await ctx.receive("bank")).label

    @bank.role("bank")
    async def approve(ctx):
        await ctx.send("shop", "ok")

    with bank.serve(roles=["bank"], endpoints=cluster.endpoints):
        assert shop.run(roles=["shop"], endpoints=cluster.endpoints, timeout=TIMEOUT) == "ok"


async def echo(ctx, data: bytes) -> bytes:
    return data


def test_mistakes_are_refused_by_name(cluster):
    app = rekindle.App("served-mistakes")
    app.workflow(hosting="process")(echo)
    with pytest.raises(rekindle.InvalidRequest, match="hosting"):
        app.run(echo, endpoints=cluster.endpoints)
    with pytest.raises(rekindle.AppError, match="no code for the role `bank`"):
        app.serve(roles=["bank"])
    for bound in (0, 1.5, "4", True):
        with pytest.raises(rekindle.UsageError, match="`max_steps` must be a positive integer"):
            app.run(echo, max_steps=bound, endpoints=cluster.endpoints)
    with pytest.raises(rekindle.UsageError, match="42 is not a workflow"):
        app.run(42)
    with pytest.raises(rekindle.UsageError, match="REKINDLE_ENDPOINTS"):
        app.run(echo, token="a token without a cluster")
    with pytest.raises(rekindle.AppError, match="set SERVED_COLOUR"):
        rekindle.App("other", environment={"SERVED_COLOUR": "red"}).serve()


@pytest.mark.slow
def test_a_worker_with_only_a_token_and_the_ca_follows_its_agent(tmp_path):
    app, data = rekindle.App("secure"), os.urandom(3 << 20)
    app.workflow(echo)
    with Cluster(tmp_path, nodes=1, secure=True) as cluster:
        until(lambda: not cluster.run("cluster", "token", "create", "pod", "token", "--worker", "secure").returncode)
        options = {"endpoints": cluster.endpoints, "tls_ca": tmp_path / "tls/client/ca.pem"}
        with app.serve(token_file=tmp_path / "token", **options) as client:
            assert client.start(echo, data).result(TIMEOUT) == data
            cluster.restart_agent()
            assert client.start(echo, b"again").result(TIMEOUT) == b"again"
        with pytest.raises(rekindle.Unauthenticated):
            app.run(echo, token="wrong", **options)


UNLUCKY = """
import os, sys
import rekindle

app = rekindle.App("served-unlucky")

@app.workflow
async def flow(ctx):
    with open("runs", "a") as runs:
        runs.write(".")
    if (run := os.path.getsize("runs")) < 3:
        raise RuntimeError("not yet")
    return run if run > 3 else os._exit(9)

with app.serve(endpoints=sys.argv[1:]) as client:
    print(client.start(flow, id="unlucky").result(or_paused=True))
"""


@pytest.mark.slow
def test_one_death_of_its_worker_does_not_pause_a_role_that_has_raised(cluster, tmp_path):
    (tmp_path / "unlucky.py").write_text(UNLUCKY)
    command = [sys.executable, "unlucky.py", *cluster.endpoints]
    runs = [subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT) for _ in range(2)]
    assert [(it.returncode, it.stdout) for it in runs] == [(9, ""), (0, "4\n")], runs[1].stderr


BLOCKED = """
import time
import rekindle

app = rekindle.App("served-blocked")


async def block():
    time.sleep(3600)


@app.workflow
async def flow(ctx):
    try:
        await ctx.step("block", block, timeout=1)
    except rekindle.StepTimeout:
        return "timed out"
"""


@pytest.mark.slow
def test_a_worker_command_that_stays_blocked_exits_and_its_successor_continues(cluster, tmp_path):
    (tmp_path / "blocked.py").write_text(BLOCKED)
    log = tmp_path / "log"
    with Supervisor(cluster, log, tmp_path / "blocked.py"), cluster.client() as client:
        until(lambda: "serving app" in log.read_text())
        assert client.start("served-blocked").result(TIMEOUT, or_paused=True) == "timed out"
    assert log.read_text().count("the event loop stays blocked") == 1


@pytest.mark.slow
def test_a_step_that_blocked_its_worker_counts_as_timed_out_on_another_agent(tmp_path):
    (tmp_path / "blocked.py").write_text(BLOCKED)
    log = tmp_path / "log"
    with Cluster(tmp_path, nodes=1, timing=["--lease-ttl", "3s"]) as cluster, cluster.client() as client:
        with Supervisor(cluster, log, tmp_path / "blocked.py"):
            until(lambda: "serving app" in log.read_text())
            session = client.start("served-blocked")
            until(lambda: "not attached to agent" in log.read_text())
        until(lambda: session.status().status in ("queued", "completed"))
        cluster.restart_agent()
        with Supervisor(cluster, log, tmp_path / "blocked.py"):
            assert session.result(TIMEOUT, or_paused=True) == "timed out"


NEIGHBOURS = """
import os, pathlib, sys, time
import rekindle

app = rekindle.App("served-neighbours")


@app.map(workers=2)
def double(item):
    started = pathlib.Path(str(os.getpid()))
    if sys.argv[1] == "fixed":
        return 2 * item
    if item == 1:
        started.touch()
        time.sleep(3600)
    while not started.exists():
        time.sleep(0.01)
    os._exit(9)


print(app.run(double, [1, 2], id="neighbours").results)
"""


@pytest.mark.slow
def test_an_item_is_no_dead_letter_because_its_neighbour_kills_the_process(tmp_path):
    (tmp_path / "neighbours.py").write_text(NEIGHBOURS)
    commands = [[sys.executable, "neighbours.py", state] for state in 3 * ["broken"] + ["fixed"]]
    runs = [subprocess.run(it, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT) for it in commands]
    assert [(it.returncode, it.stdout) for it in runs] == 3 * [(9, "")] + [(0, "[2, 4]\n")], runs[-1].stderr


BYSTANDER = """
import os
import rekindle

app = rekindle.App("served-bystander", protocol=rekindle.Protocol('''
global protocol Scan(reliable role desk, role ocr, role spell) {
  scan() from desk to ocr;
  choice at ocr { text() from ocr to desk; } or { crash from ocr to desk; }
  scan() from desk to spell;
  choice at spell { text() from spell to desk; } or { crash from spell to desk; }
}'''))


@app.role()
async def desk(ctx):
    return [(await ctx.ask(role, "scan")).label for role in ("ocr", "spell")]


@app.role()
async def ocr(ctx):
    await ctx.receive("desk")
    os._exit(9)


@app.role()
async def spell(ctx):
    await ctx.receive("desk")
    await ctx.send("desk", "text")
"""


@pytest.mark.slow
def test_a_role_that_only_waits_takes_no_crash_branch_when_a_peer_kills_their_process(cluster, tmp_path):
    (tmp_path / "bystander.py").write_text(BYSTANDER)
    log = tmp_path / "log"
    with Supervisor(cluster, log, tmp_path / "bystander.py"), cluster.client() as client:
        until(lambda: "serving app" in log.read_text())
        assert client.start("served-bystander").result(TIMEOUT, or_paused=True) == ["crash", "text"]


RECOVERING = """
import os, sys
import rekindle

app = rekindle.App("served-recovering")


@app.workflow
async def flow(ctx):
    if sys.argv[1] == "broken":
        os._exit(9)
    return ctx.recovery and ctx.recovery.reason


print(app.run(flow, id="recovering", endpoints=sys.argv[2:]))
"""


@pytest.mark.slow
def test_a_role_learns_of_its_crash_although_its_session_had_to_wait_for_a_worker(cluster, tmp_path):
    def run(state):
        command = [sys.executable, "recovering.py", state, *cluster.endpoints]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=TIMEOUT)

    (tmp_path / "recovering.py").write_text(RECOVERING)
    assert run("broken").returncode == 9
    until(lambda: cluster.json("session", "show", "recovering")["status"] == "queued")
    assert run("fixed").stdout == "crash\n"
