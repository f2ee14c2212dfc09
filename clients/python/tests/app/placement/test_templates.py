"""Workers that a template forks: what they have in common with cold ones, and when they start cold."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster, until
from tools.cluster.commands import SDK

APP = '''
import gc, os, random, resource, signal, subprocess, sys, threading
from pathlib import Path

LOADED = sorted(name for name in sys.modules if not name.startswith("rekindle."))

import rekindle

app = rekindle.App(NAME, max_restarts=0, **SETTINGS)

def inspect():
    own = Path("/proc/self")
    status = dict(line.split(":\\t", 1) for line in (own / "status").read_text().splitlines())
    files = [os.path.realpath(it) for it in sorted((own / "fd").iterdir(), key=lambda it: int(it.name))]
    return {
        "pid": os.getpid(),
        "is_forked": "rekindle.worker.template" in sys.modules,
        "cgroup": (own / "cgroup").read_text(),
        "draw": random.random(),
        "environment": {name: it for name, it in os.environ.items() if name != "TEMPLATE_TOKEN"},
        "shown": dict(it.split("=", 1) for it in (own / "environ").read_text().rstrip("\\0").split("\\0") if not it.startswith("TEMPLATE_TOKEN")),
        "inherited": subprocess.check_output(["sh", "-c", "echo $REKINDLE_WORKER_ROLE $REKINDLE_TEMPLATE"], text=True),
        "same": {
            "arguments": [sys.argv, sys.orig_argv, (own / "cmdline").read_text(), status["Name"]],
            "parent": os.getppid(),
            "group": [os.getpgrp() == os.getpid(), os.getsid(0)],
            "lineage": resource.getrlimit(10)[0] - os.getpid(),
            "limits": [resource.getrlimit(it) for it in range(10)],
            "process": [status[it] for it in ("Umask", "Uid", "SigBlk", "SigIgn", "SigCgt", "Threads")],
            "priority": os.getpriority(os.PRIO_PROCESS, 0),
            "files": [it.rpartition("/")[2].partition(":")[0] for it in files],
            "python": [os.getcwd(), sys.path, LOADED, hash("text"), gc.isenabled(), sys.stdout.line_buffering],
            "thread": threading.main_thread().native_id == os.getpid(),
        },
    }

@app.workflow(hosting="process", open_files=200)
async def look(ctx):
    return await ctx.step("inspect", inspect)

@app.workflow(secrets={"TOKEN": {"env": "TEMPLATE_TOKEN"}})
async def secret(ctx):
    return await ctx.step("inspect", lambda: inspect()["is_forked"])

@app.workflow(hosting="process")
async def die(ctx):
    print("last line", file=sys.stderr, flush=True)
    os._exit(7)

@app.workflow(hosting="process")
async def stay(ctx, file):
    def block():
        daemon = subprocess.Popen(["sleep", "1000"], start_new_session=True)
        Path(file + ".new").write_text(f"{os.getpid()} {daemon.pid}")
        os.rename(file + ".new", file)
        daemon.wait()
    await ctx.step("block", block)
'''
OWN_VARIABLES = ("REKINDLE_WORKER_ID", "REKINDLE_FORK", "REKINDLE_TEMPLATE")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("templates"), nodes=1)
    cluster.environment["TEMPLATE_TOKEN"] = "sk-4f1c9a7e2b8d6035"
    with cluster:
        yield cluster


def deploy(cluster, directory, name, *flags, **settings):
    directory.mkdir(exist_ok=True)
    (directory / f"{name}.py").write_text(f"NAME, SETTINGS = {name!r}, {settings!r}\n{APP}")
    cluster.cli("deploy", directory / f"{name}.py", *flags)


def run(cluster, workflow):
    with cluster.client() as client:
        return client.start(workflow).result(TIMEOUT)


def is_alive(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def templates(worker, name):
    """Waits until the app has one template. A new worker has the template's command line until it has assumed its own."""
    return until(lambda: len(found := zygotes(worker, name)) == 1 and found, "a single template")


def zygotes(worker, name):
    """The children of the workers' parent that have a template's command line."""
    children = (it.read_text().split() for it in Path(f"/proc/{worker['same']['parent']}/task").glob("*/children"))
    found = []
    try:
        for pid in (int(pid) for pids in children for pid in pids):
            found += [pid] * Path(f"/proc/{pid}/cmdline").read_text().endswith(f"\0zygote\0{name}.py\0")
    except (FileNotFoundError, ProcessLookupError):
        return zygotes(worker, name)
    return found


def library(tmp_path, **modules):
    """The flags that put these modules on the path of the workers, outside the app."""
    (tmp_path / "libraries").mkdir()
    for name, text in modules.items():
        (tmp_path / "libraries" / f"{name}.py").write_text(text)
    return "--env", f"PYTHONPATH={tmp_path / 'libraries'}:{SDK}"


def test_a_forked_worker_has_everything_that_a_cold_one_has(cluster, tmp_path):
    deploy(cluster, tmp_path, "twin", "--env", "REKINDLE_FORK=0")
    cold = run(cluster, "twin.look")
    deploy(cluster, tmp_path, "twin", "--env", "REKINDLE_FORK=1")
    first, second = run(cluster, "twin.look"), run(cluster, "twin.look")
    assert [it["is_forked"] for it in (cold, first, second)] == [False, True, True]
    assert first["same"] == cold["same"]
    assert first["inherited"] == cold["inherited"] == cold["environment"]["REKINDLE_WORKER_ROLE"] + "\n"
    for view in ("environment", "shown"):
        forked, expected = ({k: v for k, v in it[view].items() if k not in OWN_VARIABLES} for it in (first, cold))
        assert forked == expected
        assert first[view]["REKINDLE_WORKER_ID"] != second[view]["REKINDLE_WORKER_ID"]
    assert first["draw"] != second["draw"]
    (template,) = templates(first, "twin")
    if "/rekindle-" in cold["cgroup"]:
        assert len({first["cgroup"], second["cgroup"], Path(f"/proc/{template}/cgroup").read_text()}) == 3

    assert run(cluster, "twin.secret") is False
    with cluster.client() as client, pytest.raises(rekindle.SessionPaused, match=r"(?s)exited with status 7.*last line"):
        client.start("twin.die").result(TIMEOUT, or_paused=True)


def test_preloaded_libraries_are_imported_once_and_draw_different_numbers(cluster, tmp_path):
    text = "import numpy.random, os; os.environ['IMPORTED_BY'] = str(os.getpid())"
    flags = *library(tmp_path, heavy=text), "--env", "OPENBLAS_NUM_THREADS=2"
    (tmp_path / "app").mkdir()
    source = f"NAME, SETTINGS = 'eager', {{'preload': ['heavy']}}\n{APP}\nimport heavy\nrandom = heavy.numpy.random"
    (tmp_path / "app" / "eager.py").write_text(source)
    cluster.cli("deploy", tmp_path / "app" / "eager.py", *flags, PYTHONPATH=f"{tmp_path / 'libraries'}:{SDK}")
    first, second = run(cluster, "eager.look"), run(cluster, "eager.look")
    (template,) = templates(first, "eager")
    assert first["environment"]["IMPORTED_BY"] == second["environment"]["IMPORTED_BY"] == str(template)
    assert first["draw"] != second["draw"]


@pytest.mark.parametrize(
    ("preload", "error"),
    [
        ("json", "must be a list of module names"),
        (["json", "two words"], "must be a list of module names"),
        (["absent_library.part"], "`absent_library.part`, which is not installed"),
        (["models"], "`models`, which is part of the app"),
    ],
)
def test_preload_takes_only_installed_libraries(tmp_path, preload, error):
    (tmp_path / "models.py").touch()
    (tmp_path / "wrong.py").write_text(f"NAME, SETTINGS = 'wrong', {{'preload': {preload!r}}}\n{APP}")
    command = [sys.executable, "-m", "rekindle", "describe", tmp_path / "wrong.py"]
    described = subprocess.run(command, capture_output=True, text=True, check=False)
    assert described.returncode == 1 and error in described.stderr


def test_workers_outlive_their_template_and_a_new_one_takes_over(cluster, tmp_path):
    deploy(cluster, tmp_path / "app", "phoenix")
    (template,) = templates(run(cluster, "phoenix.look"), "phoenix")
    with cluster.client() as client:
        session = client.start("phoenix.stay", str(tmp_path / "pids"))
        until((tmp_path / "pids").exists)
        worker, daemon = map(int, (tmp_path / "pids").read_text().split())
        os.kill(template, signal.SIGKILL)
        until(lambda: not is_alive(template))
        until(lambda: run(cluster, "phoenix.look")["is_forked"])
        assert is_alive(worker) and is_alive(daemon)
        os.kill(worker, signal.SIGKILL)
        until(lambda: not is_alive(daemon))
        session.terminate()
    (template,) = templates(run(cluster, "phoenix.look"), "phoenix")
    cluster.cli("app", "delete", "phoenix")
    until(lambda: not is_alive(template))


@pytest.mark.slow
def test_a_stopped_template_is_replaced(cluster, tmp_path):
    deploy(cluster, tmp_path, "stuck")
    (template,) = templates(run(cluster, "stuck.look"), "stuck")
    os.kill(template, signal.SIGSTOP)
    assert run(cluster, "stuck.look")["is_forked"] is False
    until(lambda: not is_alive(template))


@pytest.mark.slow
def test_the_template_and_its_workers_end_with_their_agent(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        deploy(cluster, tmp_path / "app", "doomed")
        (template,) = templates(run(cluster, "doomed.look"), "doomed")
        client.start("doomed.stay", str(tmp_path / "pids"))
        until((tmp_path / "pids").exists)
        cluster.kill("agent")
        until(lambda: not any(map(is_alive, [template, *(tmp_path / "pids").read_text().split()])))


def is_frozen(pid):
    """With its cgroup, or by SIGSTOP on a host without cgroups."""
    if Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] == "T":
        return True
    group = Path(f"/proc/{pid}/cgroup").read_text().rpartition("0::/")[2].strip()
    events = (Path(root, group, "cgroup.events") for root in ("/sys/fs/cgroup", "/sys/fs/cgroup/unified"))
    return any("frozen 1" in file.read_text() for file in events if file.exists())


@pytest.mark.slow
def test_a_forked_worker_outlives_neither_its_lease_nor_its_keeper(tmp_path):
    timing = "--lease-ttl", "5s", "--heartbeat", "200ms", "--election-timeout", "1s"
    with Cluster(tmp_path, nodes=1, timing=timing) as cluster, cluster.client() as client:
        deploy(cluster, tmp_path / "app", "leased")
        sibling = run(cluster, "leased.look")
        (template,), keeper = templates(sibling, "leased"), sibling["same"]["parent"]
        client.start("leased.stay", str(tmp_path / "pids"))
        until((tmp_path / "pids").exists)
        worker, daemon = (tmp_path / "pids").read_text().split()
        cluster.processes["agent"].send_signal(signal.SIGSTOP)
        until(lambda: all(map(is_frozen, [template, worker, daemon])))
        os.kill(keeper, signal.SIGKILL)
        until(lambda: not any(map(is_alive, [template, worker, daemon])))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "text", "reason"),
    [
        ("threads", "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()", "a thread"),
        ("files", "file = open(__file__)", "files.py open"),
        ("locks", "import multiprocessing; lock = multiprocessing.get_context('fork').Lock()", "shared memory"),
        ("tracer", "import sys; sys.setprofile(lambda *_: None)", "a tracer or profiler"),
        ("timer", "import signal; signal.alarm(1000)", "an interval timer"),
        ("broken", "1 / 0", "cannot be imported: ZeroDivisionError"),
        ("plugin", "import app_plugin", "app_plugin.py, which is part of the app"),
        ("sitecustomize", "", "sitecustomize.py runs at the start of each process"),
    ],
)
def test_workers_start_cold_if_they_would_share_or_lose_state(cluster, tmp_path, name, text, reason):
    flags = *library(tmp_path, **{name: text}), "--env", f"REKINDLE_PRELOAD={name}"
    deploy(cluster, tmp_path / "app", f"app_{name}", *flags)
    assert run(cluster, f"app_{name}.look")["is_forked"] is False
    until(lambda: reason in (cluster.directory / "agent.log").read_text())


@pytest.mark.slow
def test_a_worker_starts_cold_once_its_template_has_started_a_thread(cluster, tmp_path):
    text = """
import os, threading
os.register_at_fork(before=lambda: open(__file__ + '.forked', 'w').close())
os.register_at_fork(after_in_parent=lambda: threading.Thread(target=threading.Event().wait, daemon=True).start())
"""
    deploy(cluster, tmp_path / "app", "late", *library(tmp_path, later=text), "--env", "REKINDLE_PRELOAD=later")
    # The spare may take the only fork.
    assert not all(run(cluster, "late.look")["is_forked"] for _ in range(2))
    assert (tmp_path / "libraries" / "later.py.forked").exists()


@pytest.mark.slow
def test_a_random_hash_seed_differs_between_workers(cluster, tmp_path):
    deploy(cluster, tmp_path, "hashes", environment={"PYTHONHASHSEED": "random"})
    assert run(cluster, "hashes.look")["is_forked"] is False


@pytest.mark.slow
def test_an_sdk_without_templates_starts_cold(cluster, tmp_path):
    shutil.copytree(SDK / "rekindle", tmp_path / "sdk" / "rekindle", ignore=shutil.ignore_patterns("template"))
    deploy(cluster, tmp_path / "app", "older", "--env", f"PYTHONPATH={tmp_path / 'sdk'}")
    assert run(cluster, "older.look")["is_forked"] is False
    assert "ImportError" not in (cluster.directory / "agent.log").read_text()


@pytest.mark.slow
def test_a_wrapper_around_python_runs_for_each_worker(cluster, tmp_path):
    wrapper = tmp_path / "python"
    wrapper.write_text(f'#!/bin/sh\nWRAPPED=$$ exec {sys.executable} "$@"\n')
    wrapper.chmod(0o755)
    (tmp_path / "app").mkdir()
    source = f"NAME, SETTINGS = 'wrapped', {{}}\n{APP}\nsys.executable = {str(wrapper)!r}"
    (tmp_path / "app" / "wrapped.py").write_text(source)
    cluster.cli("deploy", tmp_path / "app" / "wrapped.py", REKINDLE_PYTHON=str(wrapper))
    worker = run(cluster, "wrapped.look")
    assert worker["environment"]["WRAPPED"] == str(worker["pid"])


def test_the_embedded_sdk_is_compiled_although_python_writes_no_bytecode(cluster, tmp_path):
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "bare"], check=True)
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "small.py").write_text(f"NAME, SETTINGS = 'small', {{}}\n{APP}")
    variables = {"REKINDLE_PYTHON": str(tmp_path / "bare" / "bin" / "python"), "XDG_CACHE_HOME": str(tmp_path / "cache")}
    flags = "--env", "PYTHONPATH=", "--env", "PYTHONDONTWRITEBYTECODE=1"
    cluster.cli("deploy", tmp_path / "app" / "small.py", *flags, **variables)
    worker = run(cluster, "small.look")
    package = Path(worker["environment"]["PYTHONPATH"].split(":")[-1], "rekindle")
    assert worker["is_forked"] and package.is_relative_to(cluster.directory)
    assert len(list(package.rglob("*.pyc"))) == len(list(package.rglob("*.py"))) > 0
