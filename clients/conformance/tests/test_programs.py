"""Programs that run their own session, while their cluster fails or stands behind a load balancer."""

import contextlib
import itertools
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from suites import APPS, BINARY, LANGUAGES

from tools.cluster import TIMEOUT, Cluster, environment, until
from tools.cluster.forwarding import Forwarder, is_from

pytestmark = pytest.mark.slow

# With the file `server`, the idempotent step kills the process that it names. No test outlasts the grace period.
PYTHON = """
import os, pathlib, time, rekindle
app = rekindle.App("python")
@rekindle.step
def prepare():
    pathlib.Path("preparing").touch()
    while not os.path.exists("ready"): time.sleep(0.01)
@rekindle.step(idempotent=True)
def strike():
    if (server := pathlib.Path("server")).exists():
        os.kill(int(server.rename("killed").read_text()), 9)
    return "done"
@app.workflow
async def work(ctx):
    await prepare()
    return await strike()
print(app.run(work, grace="1h"))
"""
NODE = """
const fs = require("node:fs");
const app = new (require("rekindle").App)("node");
async function prepare() {
  fs.writeFileSync("preparing", "");
  while (!fs.existsSync("ready")) await require("node:timers/promises").setTimeout(10);
}
function strike() {
  if (!fs.existsSync("server")) return "done";
  fs.renameSync("server", "killed");
  process.kill(Number(fs.readFileSync("killed", "utf8")), "SIGKILL");
  return "done";
}
const work = app.workflow("work", async (ctx) => {
  await ctx.step("prepare", prepare);
  return ctx.step("strike", strike, { idempotent: true });
});
app.run(work, undefined, { grace: "1h" }).then(console.log);
"""
PROGRAMS = {
    "python": [sys.executable, "-c", PYTHON],
    "typescript": ["node", "-e", NODE],
    "rust": ["env", "SERVED=strike", LANGUAGES["rust"].format("served")],
}


@pytest.fixture(autouse=True)
def node_package(request, tmp_path):
    if "language" in request.fixturenames and request.getfixturevalue("language") == "typescript":
        # This installs the package beside the conformance apps.
        request.getfixturevalue("cluster").deploy(LANGUAGES["typescript"].format("workflows"))
        (tmp_path / "node_modules").symlink_to(APPS / "node_modules")


@contextlib.contextmanager
def running(language, directory, **variables):
    variables = environment(REKINDLE=str(BINARY), **variables)
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(PROGRAMS[language], cwd=directory, env=variables, **pipes) as program:
        try:
            yield program
        finally:
            program.kill()


def assert_finishes(program):
    output, log = program.communicate(timeout=TIMEOUT)
    assert (program.returncode, output) == (0, "done\n"), log


def embedded_process(directory, flag):
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cwd").readlink().is_relative_to(directory) and flag in (process / "cmdline").read_text():
                return process.name
    return None


@pytest.mark.parametrize("kills_supervisor", [False, True])
def test_a_program_exits_although_its_cluster_has_lost_the_grant_of_a_step(language, tmp_path, kills_supervisor):
    with running(language, tmp_path) as program:
        (tmp_path / "server").write_text(until(lambda: embedded_process(tmp_path, "--server")))
        until((tmp_path / "preparing").exists)
        supervisor = int(embedded_process(tmp_path, "--for-parent"))
        if kills_supervisor:
            # A frozen supervisor keeps the cluster up, and cannot restart it.
            os.kill(supervisor, signal.SIGSTOP)
        try:
            (tmp_path / "ready").touch()
            until((tmp_path / "killed").exists)
        finally:
            if kills_supervisor:
                os.kill(supervisor, signal.SIGKILL)
        assert_finishes(program)


@pytest.mark.parametrize("language", ["typescript", "rust"])
def test_a_program_has_one_cluster_in_every_directory(language, tmp_path):
    (tmp_path / "program.js").write_text(NODE)
    command = ["node", tmp_path / "program.js"] if language == "typescript" else PROGRAMS[language]
    for directory in tmp_path / "first", tmp_path / "second":
        directory.mkdir()
        (directory / "ready").touch()
        options = {"env": environment(REKINDLE=str(BINARY)), "capture_output": True, "text": True, "timeout": TIMEOUT}
        done = subprocess.run(command, cwd=directory, **options)
        assert done.stdout == "done\n" and str(tmp_path / "first/.rekindle") in done.stderr, done.stderr


def test_a_rust_worker_needs_no_directory(tmp_path):
    # Unlike directories without permissions, these also stop root.
    directories = ["--chdir=/proc", "HOME=/dev/null/nowhere", "TMPDIR=/dev/null/nowhere", "XDG_CACHE_HOME="]
    command = ["env", *directories, BINARY, "worker", LANGUAGES["rust"].format("served")]
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client, (tmp_path / "worker.log").open("w") as log:
        cluster.processes["worker"] = cluster.launch(command, env=cluster.environment, stdout=log, stderr=log)
        cluster.wait_for("worker", lambda: cluster.json("app", "list")["apps"])
        assert "Ada" in client.start("rust.greet", {"name": "Ada"}).result(TIMEOUT)


@pytest.fixture
def lonely(tmp_path_factory):
    """The address of a node whose peers never start."""
    with contextlib.closing(Cluster(tmp_path_factory.mktemp("lonely"), agents=())) as cluster:
        cluster.start_node(1)
        cluster.metrics(1)
        yield cluster.endpoints[0]


def test_a_worker_passes_a_node_that_cannot_relay_it_to_its_agent(language, lonely, tmp_path):
    (tmp_path / "ready").touch()
    with Cluster(tmp_path, nodes=1, agents=()) as healthy:

        def admit_only_the_node(client):
            if not is_from(client, healthy.processes[1].pid):
                raise ConnectionRefusedError
            return lambda _count: None

        with contextlib.closing(Forwarder(healthy.ports.reserve(), healthy.ports.reserve(), admit_only_the_node)) as gate:
            healthy.start_agent("agent", "--advertise", gate.address, listen=gate.target)
            healthy.wait_for_agent()
            with running(language, tmp_path, REKINDLE_ENDPOINTS=f"{lonely},{healthy.endpoints[0]}") as program:
                assert_finishes(program)


def test_a_retry_leaves_the_node_without_peers_to_which_a_load_balancer_has_connected_it(language, lonely, tmp_path):
    (tmp_path / "ready").touch()
    with Cluster(tmp_path, nodes=1) as healthy:
        healthy.wait_for_agent()
        backends = itertools.cycle([healthy.endpoints[0], lonely])

        def rotate(_client):
            balancer.target = next(backends)
            return lambda _count: None

        balancer = Forwarder(healthy.ports.reserve(), lonely, rotate)
        with contextlib.closing(balancer), running(language, tmp_path, REKINDLE_ENDPOINTS=balancer.address) as program:
            assert_finishes(program)
