"""Measure what a canary and an edit cost an app with attached workers.

Each check starts three nodes and an agent on loopback with default timings, prints its figures, and exits with status 1 if a result is
wrong or a goal is missed.

    python3 -m tools.bench.releases canary    # a canary of 10%, and its rollback
    python3 -m tools.bench.releases edit --baseline /old/rekindle /old/clients/python    # a restart after an edited comment
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import rekindle
from tools.cluster import SDK, TIMEOUT, Cluster, binary, until

SHOP = """
import os

import rekindle

app = rekindle.App("shop")

@app.workflow
async def quick(ctx):
    return os.environ["RELEASE"]

@app.workflow
async def ticket(ctx):
    await ctx.signal("go")
    return os.environ["RELEASE"]
"""
SHARE = 10
SHARE_TOLERANCE = 2
MAX_ROLLBACK_SECONDS = 2
CLIENTS = 32
# Allows for the noise of starting a Python process.
MAX_EDIT_RATIO = 1.1

Verdicts = dict[str, bool]


@contextlib.contextmanager
def running(program: Path, sdk: Path = SDK) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory), timing=(), program=program) as cluster:
        (cluster.directory / "app.py").write_text(SHOP)
        cluster.environment["PYTHONPATH"] = str(sdk)
        cluster.wait_for_agent()
        yield cluster


def launch(cluster: Cluster, name: str, *flags: str) -> None:
    command = [sys.executable, "-m", "rekindle", "worker", "app.py", *flags]
    environment = cluster.environment | {"RELEASE": name}
    cluster.processes[name] = cluster.launch(command, env=environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def attach(cluster: Cluster, name: str, *flags: str) -> None:
    launch(cluster, name, *flags)
    cluster.wait_for(name, lambda: f":{cluster.processes[name].pid} " in cluster.cli("app", "workers").stdout)


async def versions_of(client: rekindle.AsyncClient, sessions: int) -> list[str]:
    numbers = iter(range(sessions))

    async def run_some() -> list[str]:
        return [await (await client.start("shop.quick")).result(TIMEOUT) for _ in numbers]

    return [version for some in await asyncio.gather(*(run_some() for _ in range(CLIENTS))) for version in some]


async def canary(options: argparse.Namespace) -> Verdicts:
    with running(options.rekindle) as cluster:
        attach(cluster, "1", "--version", "1")
        cluster.cli("app", "release", "shop", "2", "--share", str(SHARE))
        attach(cluster, "2", "--version", "2")
        async with rekindle.AsyncClient(cluster.endpoints, timeout=TIMEOUT) as client:
            share = 100 * (await versions_of(client, options.sessions)).count("2") / options.sessions
            ticket = await client.start("shop.ticket", version="2")
            until(lambda: cluster.json("session", "show", ticket.id)["status"] == "waiting")
            cluster.cli("app", "release", "shop", "1")
            began = time.monotonic()
            await ticket.send("go")
            version = await ticket.result(TIMEOUT)
            seconds = time.monotonic() - began
            later = await versions_of(client, options.sessions // 10)
    print(f"the canary got {share:.1f}% of {options.sessions:,} sessions, and {later.count('2')} of {len(later):,} after the rollback")
    print(f"its waiting session finished in version {version}, {seconds:.2f} s after the rollback")
    return {
        f"it gets {SHARE - SHARE_TOLERANCE} to {SHARE + SHARE_TOLERANCE}%": abs(share - SHARE) <= SHARE_TOLERANCE,
        "no new session reaches it after the rollback": "2" not in later,
        f"a ready one continues within {MAX_ROLLBACK_SECONDS} s": version == "1" and seconds <= MAX_ROLLBACK_SECONDS,
    }


def edit_delay(cluster: Cluster, client: rekindle.Client, number: int) -> float:
    """The time from the start of the edited program to the end of a session that is ready to run."""
    ticket = client.start("shop.ticket")
    until(lambda: ticket.status().status == "waiting")
    cluster.stop("worker")
    (cluster.directory / "app.py").write_text(f"{SHOP}\n# Edit {number}.\n")
    ticket.send("go")
    began = time.monotonic()
    launch(cluster, "worker")
    ticket.result(TIMEOUT)
    return time.monotonic() - began


async def edit(options: argparse.Namespace) -> Verdicts:
    builds = {"this build": (options.rekindle, SDK), "the baseline": tuple(path.absolute() for path in options.baseline)}
    delays: dict[str, list[float]] = {name: [] for name in builds}
    with contextlib.ExitStack() as stack:
        clusters = {name: stack.enter_context(running(*build)) for name, build in builds.items()}
        clients = {name: stack.enter_context(cluster.client()) for name, cluster in clusters.items()}
        for cluster in clusters.values():
            attach(cluster, "worker")
        for number, name in itertools.product(range(options.repeats), builds):
            delays[name].append(await asyncio.to_thread(edit_delay, clusters[name], clients[name], number))
    own, baseline = (statistics.median(delays[name]) for name in builds)
    print(f"from the restart to the session's end: {own:.2f} s, and {baseline:.2f} s in the baseline; ratio {own / baseline:.2f}")
    return {f"an edit delays a session at most {MAX_EDIT_RATIO} times as long": own <= MAX_EDIT_RATIO * baseline}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rekindle", type=lambda path: Path(path).absolute(), help="the binary; by default the one under test")
    checks = parser.add_subparsers(required=True)
    of_canary, of_edit = (checks.add_parser(check.__name__) for check in (canary, edit))
    of_canary.add_argument("--sessions", type=int, default=5_000)
    of_canary.set_defaults(check=canary)
    of_edit.add_argument("--baseline", type=Path, nargs=2, metavar=("BINARY", "SDK"), required=True)
    of_edit.add_argument("--repeats", type=int, default=9)
    of_edit.set_defaults(check=edit)
    options = parser.parse_args()
    options.rekindle = options.rekindle or binary()
    verdicts: Verdicts = asyncio.run(options.check(options))
    for claim, holds in verdicts.items():
        print(f"{claim}: {'yes' if holds else 'NO'}")
    return 0 if all(verdicts.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
