"""The command line: `python -m tools.generator BINARY --programs 20000`."""

from __future__ import annotations

import argparse
import asyncio
import functools
import itertools
import json
import logging
import math
import os
import shutil
import sys
import tempfile
import time
import warnings
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import rekindle

from . import interpreters, programs
from .driver import Run
from .edits import search
from .kills import FAULTS, Killer
from .oracle import points
from .oracle.blackouts import Blackouts
from .oracle.client import Trial
from .oracle.coverage import Coverage
from .oracle.outages import Outages
from .oracle.plans.complications import complicate
from .oracle.plans.errors import vary_errors
from .oracle.plans.lost_replies import lose_replies
from .oracle.plans.outlines import outline
from .oracle.plans.repairs import repairable
from .oracle.sweeps import LOSSES, Sweep
from .releases import comparison
from .repairs.client import Repair
from .replays.client import Replay
from .replays.reader import Reader
from .stops.client import TWIN, Comparison

_PROGRESS_INTERVAL = 30
_REPAIR_EVERY_SEEDS = 3

Prepare = Callable[[rekindle.AsyncClient, int, Path], Run | Trial | Sweep | Comparison | Replay | Reader | Repair]
"""Makes the run of a seed, given the file for its events."""


def _parse(arguments: list[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tools.generator", description="Runs and checks random programs.")
    parser.add_argument("binary", type=Path, help="the rekindle binary")
    parser.add_argument("--seed", type=int, default=1, help="the first program's seed")
    parser.add_argument("--programs", type=int, default=1000, help="how many consecutive seeds to run")
    parser.add_argument("--seeds", type=int, nargs="+", help="run these seeds in turn instead, until `--programs` have run")
    parser.add_argument("--seconds", type=float, default=math.inf, help="start no program after this time")
    parser.add_argument("--concurrency", type=int, help="what runs at once (default: 400 programs, 200 in a comparison, 100 with --stops or --replays, 20 with --repairs, 10 sweeps or 2 batches)")
    parser.add_argument("--oracle", action="store_true", help="run the plans of the transparency oracle instead")
    parser.add_argument("--stops", action="store_true", help="compare stopped workflows with plain asyncio instead")
    parser.add_argument("--replays", action="store_true", help="compare each replay of a workflow with its first run instead")
    parser.add_argument("--repairs", action="store_true", help="compare repaired sessions with a plain run of the corrected program instead")
    parser.add_argument("--every-point", action="store_true", help="kill the agent at each point of pipelined plans")
    parser.add_argument("--every-pair", action="store_true", help="fail unless each feature of plans has met each fault")
    parser.add_argument("--nodes", type=int, default=3, help="the size of the oracle's cluster")
    parser.add_argument("--timeout", type=float, default=300, help="seconds after which a program counts as hanging")
    parser.add_argument("--language", choices=interpreters.LANGUAGES, default="python")
    parser.add_argument("--app", type=Path, help="the interpreter, if it is not in its usual place")
    parser.add_argument("--basic", action="store_true", help="use only what release 0.2.0 has; for --oracle, outlines; for --stops, no stop and no abandoned call")
    parser.add_argument("--attached", action="store_true", help="run the interpreter as an attached worker")
    parser.add_argument("--lease", type=int, choices=range(2, 21), default=6, metavar="SECONDS", help="of that worker")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=FAULTS, help="what the oracle does to that worker")
    own_sdk = Path(rekindle.__file__).parents[1]
    parser.add_argument("--python-sdk", type=Path, default=own_sdk, help="the directory from which workers import it")
    search.add_arguments(parser)
    comparison.add_arguments(parser)
    options = parser.parse_args(arguments)
    if options.record or options.compare:
        comparison.check_arguments(parser, options)
    if options.edits:
        search.check_arguments(parser, options)
    if options.attached and options.language == "typescript":
        parser.error("--attached needs --language python or rust")
    if options.attached and options.oracle and options.language == "rust" and options.faults != ["kill"]:
        parser.error("the Rust interpreter cannot cut or freeze itself; pass --faults kill")
    if options.stops:
        if options.oracle or options.edits or options.record or options.compare or options.attached:
            parser.error("--stops excludes the other modes and --attached")
        options.concurrency = options.concurrency or 100
    if options.replays:
        if options.stops or options.oracle or options.edits or options.record or options.compare or options.attached or options.language == "rust":
            parser.error("--replays needs --language python or typescript, and excludes the other modes and --attached")
        options.concurrency = options.concurrency or 100
    if options.repairs:
        if options.replays or options.stops or options.oracle or options.edits or options.record or options.compare or options.attached:
            parser.error("--repairs excludes the other modes and --attached")
        options.concurrency = options.concurrency or 20
    if options.every_pair and not options.oracle:
        parser.error("--every-pair needs --oracle")
    if options.every_point:
        if not options.oracle or options.attached or options.language != "python":
            parser.error("--every-point needs --oracle and --language python, and excludes --attached")
        options.seeds = options.seeds or list(itertools.islice(points.pipelined_seeds(options.seed), options.programs))
        if others := [seed for seed in options.seeds if not outline(seed).is_pipelined]:
            parser.error(f"--every-point needs pipelined plans, which the seeds {others} do not give")
        options.concurrency, options.basic = options.concurrency or 10, True
    return options


async def _search(
    options: argparse.Namespace, endpoints: list[str], killer: Killer, prepare: Prepare, blackouts: Blackouts | None = None
) -> bool:
    """Runs the programs, and prints those that fail. Returns whether all passed."""
    numbers, started = iter(range(options.programs)), time.monotonic()
    verdicts: Counter[bool] = Counter()
    totals: Counter[str] = Counter()
    rules: Counter[str] = Counter()

    async def lane(client: rekindle.AsyncClient) -> None:
        killer.running += 1
        while time.monotonic() - started < options.seconds and (number := next(numbers, None)) is not None:
            seed = options.seeds[number % len(options.seeds)] if options.seeds else options.seed + number
            path = killer.directory / f"seed-{seed}-{number}.jsonl"
            run = prepare(client, seed, path)
            violations = await run.play(f"generated-{options.language}", options.timeout)
            totals.update(run.counts())
            verdicts[not violations] += 1
            if not violations:
                path.unlink()
                continue
            rules.update({violation.rule for violation in violations})
            path.with_suffix(".json").write_text(json.dumps(await run.report(), default=sorted))
            details = "; ".join(f"[{it.rule}] {it.detail}" for it in violations)
            print(f"seed {seed}: {details}\n  events: {path}", flush=True)
        killer.running -= 1

    def progress() -> str:
        seconds, done = time.monotonic() - started, verdicts.total()
        return f"{done} programs in {seconds:.0f} s ({done / seconds:.1f}/s), {verdicts[False]} failed"

    async with rekindle.AsyncClient(endpoints, timeout=options.timeout) as client:
        kills = asyncio.create_task((blackouts or killer).run())
        lanes = asyncio.gather(*(lane(client) for _ in range(options.concurrency or 400)))
        while (await asyncio.wait([lanes], timeout=_PROGRESS_INTERVAL))[1]:
            print(progress(), flush=True)
            if kills.done():
                kills.result()
        kills.cancel()
        await lanes
    totals["worker faults" if killer.faults else "worker kills"] = len(killer.killed)
    print(progress() + "".join(f", {rule}: {count}" for rule, count in rules.most_common()))
    _print_counts(totals)
    if blackouts and not totals[LOSSES]:
        print("no run lost an outcome that its role had seen, so pipelined commit was not tested")
        return False
    return not verdicts[False]


def _print_counts(counts: Counter[str]) -> None:
    print(", ".join(f"{count} {name}" for name, count in counts.most_common()))


def _run_programs(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    warnings.filterwarnings("ignore", ".* has orphaned steps")
    killer = Killer(directory, max_wait=10, faults=["kill"] if options.attached else [])

    def prepare(client: rekindle.AsyncClient, seed: int, path: Path) -> Run:
        return Run(client, killer, programs.generate(seed, options.basic), path)

    sdk = options.python_sdk.absolute()
    if options.attached:
        with interpreters.serve_killable(binary, app, directory, sdk, 1, options.lease) as (cluster, _):
            has_passed = asyncio.run(_search(options, cluster.endpoints, killer, prepare))
    else:
        with interpreters.serve(binary, app, directory, sdk) as endpoints:
            has_passed = asyncio.run(_search(options, endpoints, killer, prepare))
    return has_passed


def _run_plans(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    # An upgrade of a nondeterministic role warns that it cannot be replayed.
    logging.getLogger("rekindle").setLevel(logging.ERROR)
    sdk, lease = options.python_sdk.absolute(), options.lease if options.attached else None
    with interpreters.serve_killable(binary, app, directory, sdk, options.nodes, lease) as (cluster, deploy):
        # A slow machine, which needs a longer timeout, would otherwise spend its time on restarts.
        killer = Killer(directory, max_wait=options.timeout / 15, faults=options.faults if options.attached else [])
        outages, coverage = Outages(cluster, deploy, killer, max(120, options.timeout / 4)), Coverage(directory / "pairs.txt")
        blackouts = Blackouts(cluster, killer) if options.every_point else None
        has_repairs = options.language == "python" and not options.basic

        def prepare(client: rekindle.AsyncClient, seed: int, path: Path) -> Trial | Sweep:
            trial = functools.partial(Trial, client, outages, coverage)
            if has_repairs and seed % _REPAIR_EVERY_SEEDS == 0:
                plan = repairable(outline(seed))
            else:
                plan = outline(seed) if options.basic else vary_errors(lose_replies(complicate(outline(seed))))
            return Sweep(trial, blackouts, plan, path) if blackouts else trial(plan, path)

        has_passed = asyncio.run(_search(options, cluster.endpoints, killer, prepare, blackouts))
    _print_counts(Counter({"agent kills": blackouts.count}) if blackouts else outages.counts)
    if not options.basic:
        print(coverage.table())
    return has_passed and not (options.every_pair and coverage.missing())


def _run_stops(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    killer, sdk = Killer(directory, max_wait=options.timeout / 60), options.python_sdk.absolute()

    def prepare(client: rekindle.AsyncClient, seed: int, path: Path) -> Comparison:
        return Comparison(client, killer, seed, options.language, options.basic, path)

    with interpreters.serve_killable(binary, app, directory, sdk, 1, None) as (cluster, _):
        cluster.environment["GENERATOR_TWIN"] = TWIN
        cluster.deploy(app)
        return asyncio.run(_search(options, cluster.endpoints, killer, prepare))


def _run_replays(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    logging.getLogger("rekindle").setLevel(logging.ERROR)
    warnings.filterwarnings("ignore", ".* has orphaned steps")
    has_races = options.language == "python"

    def prepare(client: rekindle.AsyncClient, seed: int, path: Path) -> Replay | Reader:
        return (Replay if has_races and seed % 2 else Reader)(client, seed, path)

    with interpreters.serve_killable(binary, app.with_stem("readings"), directory, options.python_sdk.absolute(), 1, None) as (cluster, _):
        if has_races:
            cluster.deploy(app.with_stem("races"))
        return asyncio.run(_search(options, cluster.endpoints, Killer(directory, max_wait=10), prepare))


def _run_repairs(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    logging.getLogger("rekindle").setLevel(logging.ERROR)
    warnings.filterwarnings("ignore", ".* has orphaned steps")
    killer, sdk = Killer(directory, max_wait=3), options.python_sdk.absolute()

    def prepare(client: rekindle.AsyncClient, seed: int, path: Path) -> Repair:
        return Repair(client, killer, seed, path)

    # The Rust interpreter is one executable for all modes.
    app = app if options.language == "rust" else app.with_stem("repairs")
    with interpreters.serve_killable(binary, app, directory, sdk, 1, None, variables={"GENERATOR_REPAIRS": "1"}) as (cluster, _):
        return asyncio.run(_search(options, cluster.endpoints, killer, prepare))


def main(arguments: list[str] | None = None) -> int:
    """Returns 1 if a program fails, and then keeps the events and the cluster's logs."""
    options = _parse(arguments)
    binary, directory = options.binary.absolute(), Path(tempfile.mkdtemp(prefix="rekindle-generator-"))
    app = (options.app or interpreters.app_file(options.language, binary)).absolute()
    if options.edits:
        has_passed = search.run(options, binary, directory)
    elif options.record or options.compare:
        has_passed = (comparison.record if options.record else comparison.compare)(options, binary, app, directory)
    else:
        modes = {"repairs": _run_repairs, "replays": _run_replays, "stops": _run_stops, "oracle": _run_plans}
        mode = next((run for flag, run in modes.items() if getattr(options, flag)), _run_programs)
        has_passed = mode(options, binary, app, directory)
        times = os.times()
        client, children = times.user + times.system, times.children_user + times.children_system
        print(f"CPU: {client:.0f} s for the clients and the checks, {children:.0f} s for the processes that were reaped")
    if has_passed:
        shutil.rmtree(directory)
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())
