"""Run concurrent six-role Python sessions on a host whose CPUs are saturated by other processes.

Starts three nodes and two agents on loopback with default timings, and replaces each session when it ends. No fault is
injected, so every worker that starts twice was killed by Rekindle. Exits with status 1 if a worker was killed, a
session did not complete, or a full minute passed in which no session completed.

    python3 -m tools.bench.overload --rekindle target/release/rekindle --seconds 600
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from tools.cluster import Cluster

ROLES = "ABCDEF"
AGENTS = ("agent-1", "agent-2")
LOG = ("--log", "info")
# Each client is a process too, so many at once would measure the clients.
CONCURRENT_STARTS = 3
ENDED = ("completed", "failed", "cancelled", "paused")

WORKER = f"""
import os
from rekindle_worker import DONE, Role

ROLE = os.environ["REKINDLE_ROLE"]
NEXT = "{ROLES + ROLES[0]}"["{ROLES}".index(ROLE) + 1]
with open(os.environ["STARTS"], "a") as starts:
    starts.write(os.environ["REKINDLE_SESSION"] + "/" + ROLE + "\\n")

class Relay(Role):
    state = {{"rounds": 0}}

    def round(self):
        if ROLE == "A":
            label = "go" if self.state["rounds"] < int(os.environ["ROUNDS"]) else "end"
            self.state["rounds"] += 1
            self.send(NEXT, label)
            self.receive()
        else:
            label = self.receive().label
            self.send(NEXT, label)
        return DONE if label == "end" else None

Relay.play()
"""


class Servers(Cluster):
    """Each process has its own process session, and so its own share of the CPUs."""

    def launch(self, command: list[str], **options: Any) -> subprocess.Popen[bytes]:
        return super().launch(command, start_new_session=True, **options)

    def sessions(self, timeout: float) -> Any:
        """Return the rows of `session list`."""
        command = [str(self.binary), "session", "list", "--limit", "1000", "-o", "json"]
        output = subprocess.check_output(command, env=self.environment, start_new_session=True, timeout=timeout)
        return json.loads(output)["sessions"]


def start_cluster(binary: Path, directory: Path, stack: contextlib.ExitStack) -> Servers:
    """Start the nodes and agents, and wait until all agents are registered."""
    cluster = stack.enter_context(Servers(directory, agents=(), node_flags=LOG, timing=(), program=binary))
    for name in AGENTS:
        cluster.start_agent(name, *LOG)
        cluster.wait_for_agent(name)
    return cluster


def write_job(directory: Path, rounds: int) -> Path:
    """Write a protocol that passes a token around a ring, its worker and its deployment file."""

    def ring(label: str) -> str:
        return " ".join(f"{label}() from {a} to {b};" for a, b in zip(ROLES, ROLES[1:] + ROLES[0], strict=True))

    # The job is uploaded, so it has a directory of its own.
    starts = json.dumps(str(directory / "starts"))
    directory /= "job"
    directory.mkdir()
    roles = ", ".join(f"role {role}" for role in ROLES)
    body = f"rec L {{ choice at A {{ {ring('go')} continue L; }} or {{ {ring('end')} }} }}"
    (directory / "ring.scr").write_text(f"module ring;\nglobal protocol Ring({roles}) {{ {body} }}\n")
    (directory / "worker.py").write_text(WORKER)
    command = json.dumps([os.path.realpath(sys.executable), "-S", "worker.py"])
    settings = f'mode = "checkpoint"\ncommand = {command}\nenv = {{ ROUNDS = "{rounds}", STARTS = {starts} }}\n'
    job = directory / "ring.toml"
    job.write_text('protocol = "ring.scr"\n' + "".join(f"[roles.{role}]\n{settings}" for role in ROLES))
    return job


def keep_running(cluster: Servers, job: Path, sessions: int, seconds: float) -> list[tuple[float, str]]:
    """Keep this many sessions running. Return the time and phase of each one that ended."""
    begin = time.monotonic()
    names = (f"s{number}" for number in itertools.count())
    starting: dict[str, subprocess.Popen[bytes]] = {}
    active: set[str] = set()
    ended: list[tuple[float, str]] = []
    try:
        while (left := begin + seconds - time.monotonic()) > 0:
            for name, client in list(starting.items()):
                if client.poll() is not None:
                    del starting[name]
                    if client.returncode == 0:
                        active.add(name)
                    else:
                        ended.append((seconds - left, "not started"))
            for name in itertools.islice(names, min(CONCURRENT_STARTS, sessions - len(active)) - len(starting)):
                command = [str(cluster.binary), "session", "start", str(job), "--session", name]
                starting[name] = cluster.launch(command, env=cluster.environment, stdout=subprocess.DEVNULL)
            with contextlib.suppress(subprocess.TimeoutExpired):
                for session in cluster.sessions(left):
                    if session["session"] in active and session["phase"] in ENDED:
                        active.remove(session["session"])
                        ended.append((time.monotonic() - begin, session["phase"]))
            time.sleep(0.2)
    finally:
        for client in starting.values():
            client.kill()
            client.wait()
    return ended


def report(directory: Path, ended: list[tuple[float, str]], seconds: float) -> bool:
    """Print the results, and return whether they meet the goal."""
    starts_file = directory / "starts"
    starts = starts_file.read_text().split() if starts_file.exists() else []
    killed = len(starts) - len(set(starts))
    completed = [at for at, phase in ended if phase == "completed" and at <= seconds]
    unsuccessful = sum(phase != "completed" for _, phase in ended)
    per_minute = [sum(at // 60 == minute for at in completed) for minute in range(int(seconds // 60))]
    logs = "".join(log.read_text(errors="replace") for log in directory.glob("agent-*.log"))
    # A worker that is killed while it starts may not have recorded its start.
    mass_kills = logs.count("all workers are killed") + logs.count("starting a new keeper")
    print(f"workers started:               {len(starts)}")
    print(f"workers killed by Rekindle:    {killed}")
    print(f"leases or keepers lost:        {mass_kills}")
    print(f"sessions failed or paused:     {unsuccessful}")
    print(f"sessions completed:            {len(completed)}")
    print(f"sessions completed per minute: {len(completed) * 60 / seconds:.1f} (each full minute: {per_minute})")
    return killed == mass_kills == unsuccessful == 0 and bool(completed) and all(per_minute)


def main() -> int:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rekindle", type=Path, default=Path("target/debug/rekindle"), help="the binary to measure")
    parser.add_argument("--seconds", type=float, default=600, help="duration (default: 600)")
    parser.add_argument("--sessions", type=int, default=30, help="concurrent sessions (default: 30)")
    parser.add_argument("--busy", type=int, default=40, help="busy processes (default: 40)")
    parser.add_argument("--rounds", type=int, default=3, help="rounds per session (default: 3)")
    parser.add_argument("--keep", type=Path, help="a new directory in which to keep data and logs")
    options = parser.parse_args()
    if options.seconds <= 0 or options.sessions <= 0:
        parser.error("--seconds and --sessions must be positive")
    if not os.access(options.rekindle, os.X_OK):
        parser.error(f"{options.rekindle} is not executable: build it, or name the binary with --rekindle")
    # The busy processes are in other sessions, so only this process can end them.
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda number, _: sys.exit(128 + number))
    with contextlib.ExitStack() as stack:
        if options.keep:
            options.keep.mkdir(parents=True)
        directory = (options.keep or Path(stack.enter_context(tempfile.TemporaryDirectory()))).resolve()
        cluster = start_cluster(options.rekindle.resolve(), directory, stack)
        job = write_job(directory, options.rounds)
        with contextlib.ExitStack() as busy:
            for _ in range(options.busy):
                spinner = busy.enter_context(cluster.launch(["sh", "-c", "while :; do :; done"]))
                busy.callback(spinner.kill)
            ended = keep_running(cluster, job, options.sessions, options.seconds)
        return 0 if report(directory, ended, options.seconds) else 1


if __name__ == "__main__":
    sys.exit(main())
