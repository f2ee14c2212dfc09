"""The command line: `python -m tools.generator BINARY --programs 20000`."""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import shutil
import sys
import tempfile
import time
from collections import Counter
from dataclasses import asdict
from pathlib import Path

import rekindle

from . import driver, model, programs

_MAX_REPORTS = 50


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tools.generator", description="Runs and checks random programs.")
    parser.add_argument("binary", help="the rekindle binary")
    parser.add_argument("--seed", type=int, default=1, help="the first program's seed")
    parser.add_argument("--programs", type=int, default=1000, help="how many consecutive seeds to run")
    parser.add_argument("--seconds", type=float, default=math.inf, help="start no program after this time")
    parser.add_argument("--concurrency", type=int, default=100, help="programs that run at once")
    parser.add_argument("--timeout", type=float, default=180, help="seconds after which a program counts as hanging")
    parser.add_argument("--language", choices=driver.INTERPRETERS, default="python")
    return parser.parse_args()


async def _search(options: argparse.Namespace, endpoints: list[str], directory: Path) -> bool:
    """Runs the programs, and prints those that fail. Returns whether all passed."""
    seeds = iter(range(options.seed, options.seed + options.programs))
    started = time.monotonic()
    totals: Counter[str] = Counter()
    rules: Counter[str] = Counter()

    async def lane(client: rekindle.AsyncClient) -> None:
        while time.monotonic() - started < options.seconds and (seed := next(seeds, None)) is not None:
            program, path = programs.generate(seed), directory / f"seed-{seed}.jsonl"
            history = await driver.play(client, f"generated-{options.language}", program, path, options.timeout)
            starts = [event for event in history.events if event.event == "start"]
            totals["programs"] += 1
            totals["restarts"] += len(starts) - len({(event.session, event.role) for event in starts})
            totals["restores"] += sum(event.value for event in starts)
            totals.update(f"{it.event}s" for it in history.events if it.event in ("effect", "lookup", "undo"))
            if not (violations := model.check(program, history)):
                path.unlink()
                continue
            totals["failed"] += 1
            rules.update({violation.rule for violation in violations})
            print(f"seed {seed}: " + "; ".join(violation.detail for violation in violations), flush=True)
            if totals["failed"] <= _MAX_REPORTS:
                print(f"  program: {json.dumps(asdict(program))}\n  events: {path}", flush=True)

    async with rekindle.AsyncClient(endpoints, timeout=options.timeout) as client:
        await asyncio.gather(*(lane(client) for _ in range(options.concurrency)))
    totals["kills"] = len(list(directory.glob("killed-*")))
    counts = ", ".join(
        f"{totals[name]} {name}" for name in ("kills", "restarts", "restores", "effects", "lookups", "undos")
    )
    print(f"{totals['programs']} programs in {time.monotonic() - started:.0f} s: {counts}")
    print(f"{totals['failed']} failed" + "".join(f", {rule}: {count}" for rule, count in rules.most_common()))
    return not totals["failed"]


def main() -> int:
    """Returns 1 if a program fails, and then keeps the events and the cluster's log."""
    options = _parse()
    directory = Path(tempfile.mkdtemp(prefix="rekindle-generator-"))
    with driver.cluster(options.binary, options.language, directory) as endpoints:
        has_passed = asyncio.run(_search(options, endpoints, directory))
    if has_passed:
        shutil.rmtree(directory)
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
