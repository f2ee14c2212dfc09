"""The command line: `python -m tools.generator BINARY --programs 20000`."""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from dataclasses import asdict
from pathlib import Path

import rekindle

from . import interpreters, programs
from .driver import Run
from .history import History
from .kills import Killer

_COUNTED = ("kills", "restarts", "restores", "effects", "lookups", "undos", "resumes", "reruns after rollbacks")


def _parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tools.generator", description="Runs and checks random programs.")
    parser.add_argument("binary", type=Path, help="the rekindle binary")
    parser.add_argument("--seed", type=int, default=1, help="the first program's seed")
    parser.add_argument("--programs", type=int, default=1000, help="how many consecutive seeds to run")
    parser.add_argument("--seeds", type=int, nargs="+", help="run these seeds in turn instead, until `--programs` have run")
    parser.add_argument("--seconds", type=float, default=math.inf, help="start no program after this time")
    parser.add_argument("--concurrency", type=int, default=400, help="programs that run at once")
    parser.add_argument("--timeout", type=float, default=300, help="seconds after which a program counts as hanging")
    parser.add_argument("--language", choices=interpreters.LANGUAGES, default="python")
    parser.add_argument("--app", type=Path, help="the interpreter, if it is not in its usual place")
    parser.add_argument("--basic", action="store_true", help="use only the features of release 0.2.0")
    own_sdk = Path(rekindle.__file__).parents[1]
    parser.add_argument("--python-sdk", type=Path, default=own_sdk, help="the directory from which workers import it")
    return parser.parse_args(arguments)


def _count(history: History, totals: Counter[str]) -> None:
    starts = [event for event in history.events if event.event == "start"]
    totals["programs"] += 1
    totals["restarts"] += len(starts) - len({(event.session, event.role) for event in starts})
    totals["restores"] += sum(event.value[0] for event in starts)
    totals.update(f"{it.event}s" for it in history.events if it.event in ("effect", "lookup", "undo", "resume"))


def _count_reruns(history: History) -> int:
    effects = {(event.session, event.id, event.value) for event in history.events if event.event == "effect"}
    return len(effects) - len({effect[:2] for effect in effects})


async def _search(options: argparse.Namespace, endpoints: list[str], directory: Path) -> bool:
    """Runs the programs, and prints those that fail. Returns whether all passed."""
    numbers, started, killer = iter(range(options.programs)), time.monotonic(), Killer(directory)
    totals: Counter[str] = Counter()
    rules: Counter[str] = Counter()

    async def lane(client: rekindle.AsyncClient) -> None:
        killer.running += 1
        while time.monotonic() - started < options.seconds and (number := next(numbers, None)) is not None:
            seed = options.seeds[number % len(options.seeds)] if options.seeds else options.seed + number
            program, path = programs.generate(seed, options.basic), directory / f"seed-{seed}-{number}.jsonl"
            run = Run(client, killer, program, path)
            violations = await run.play(f"generated-{options.language}", options.timeout)
            _count(run.history, totals)
            totals["reruns after rollbacks"] += _count_reruns(run.history) if program.rollback else 0
            if not violations:
                path.unlink()
                continue
            totals["failed"] += 1
            rules.update({violation.rule for violation in violations})
            await _report(client, run.history, program, path)
            print(f"seed {seed}: " + "; ".join(it.detail for it in violations) + f"\n  events: {path}", flush=True)
        killer.running -= 1

    async with rekindle.AsyncClient(endpoints, timeout=options.timeout) as client:
        kills = asyncio.create_task(killer.run())
        await asyncio.gather(*(lane(client) for _ in range(options.concurrency)))
        kills.cancel()
    totals["kills"] = len(killer.killed)
    counts = ", ".join(f"{totals[name]} {name}" for name in _COUNTED)
    print(f"{totals['programs']} programs in {time.monotonic() - started:.0f} s: {counts}")
    print(f"{totals['failed']} failed" + "".join(f", {rule}: {count}" for rule, count in rules.most_common()))
    return not totals["failed"]


async def _report(client: rekindle.AsyncClient, history: History, program: programs.Program, path: Path) -> None:
    """Writes the program, the rest of the history and the session's log beside the events."""
    log = [f"{line.role}: {line.text}" for line in await client.session(history.session).logs()]
    report = {**vars(history), "events": path.name, "program": asdict(program), "log": log}
    path.with_suffix(".json").write_text(json.dumps(report, default=sorted))


def main(arguments: list[str] | None = None) -> int:
    """Returns 1 if a program fails, and then keeps the events and the cluster's log."""
    options = _parse(arguments)
    binary, directory = options.binary.absolute(), Path(tempfile.mkdtemp(prefix="rekindle-generator-"))
    app = options.app or interpreters.app_file(options.language, binary)
    with interpreters.serve(binary, app, directory, options.python_sdk.absolute()) as endpoints:
        has_passed = asyncio.run(_search(options, endpoints, directory))
    times = os.times()
    client, children = times.user + times.system, times.children_user + times.children_system
    print(f"CPU: {client:.0f} s for the clients and the model, {children:.0f} s for the cluster and its workers")
    if has_passed:
        shutil.rmtree(directory)
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
