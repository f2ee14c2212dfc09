"""`python -m tools.generator BINARY --record FILE` and `--compare FILE`."""

from __future__ import annotations

import argparse
import asyncio
import warnings
from collections import Counter
from pathlib import Path

from tools.cluster.commands import Commands

from .. import interpreters
from . import intended, runs, scenarios
from .cases import HOLDERS, Case, generate, of_scenarios
from .outcomes import Outcome, describe
from .recordings import Recording, RecordingError

_LANES = 200
_REPETITIONS = 4
_ENDS = {"completed", "failed", "cancelled", "paused"}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of this mode."""
    group = parser.add_argument_group("comparing releases").add_mutually_exclusive_group()
    group.add_argument("--record", type=Path, metavar="FILE", help="write programs and their outcomes to this file")
    group.add_argument("--compare", type=Path, metavar="FILE", help="run its programs, or its --seeds, and print what differs")


def check_arguments(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Exits if the mode cannot run with these options. Reads the file of `--compare` into `options.recording`."""
    if options.compare:
        try:
            options.recording = Recording.read(options.compare)
        except RecordingError as error:
            parser.error(str(error))
        options.language = options.recording.language
        if missing := set(options.seeds or ()) - {case.seed for case, _ in options.recording.runs}:
            parser.error(f"{options.compare} lacks the seeds {sorted(missing)}")
    elif options.programs < 1 or options.record.is_dir() or not options.record.parent.is_dir():
        parser.error("--record needs at least one program, and a file in an existing directory")
    if options.oracle or options.attached or options.edits or options.language not in HOLDERS:
        parser.error("--record and --compare need Python or TypeScript, and exclude --oracle, --attached and --edits")
    # The workers would import the installed SDK instead, and the comparison would miss its changes.
    if not (options.python_sdk / "rekindle" / "__init__.py").is_file():
        parser.error(f"--python-sdk: {options.python_sdk} does not contain the package `rekindle`")


def record(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    """Writes the recording, unless a program hangs or a scenario does not complete."""
    seeds = dict.fromkeys(options.seeds or range(options.seed, options.seed + options.programs))
    cases = [generate(seed, options.language, has_editions=not options.basic) for seed in seeds]
    if options.language == "python" and not (options.seeds or options.basic):
        cases += of_scenarios()
    played = list(zip(cases, _play(cases, options, binary, app, directory)))
    if hanging := [case.seed for case, outcome in played if not _ENDS.issuperset(outcome.statuses.values())]:
        print(f"nothing was recorded, because the seeds {hanging} did not end within --timeout\n  events: {directory}")
        return False
    if broken := [case.scenario for case, outcome in played if case.scenario and outcome.statuses["main"] != "completed"]:
        print(f"nothing was recorded, because the scenarios {broken} did not complete\n  events: {directory}")
        return False
    release = Commands(program=binary).cli("--version").stdout.split()[1]
    Recording(release, options.language, played + _other_outcomes(played, options, binary, app, directory)).write(options.record)
    statuses = Counter(outcome.statuses["main"] for _, outcome in played)
    print(f"recorded {len(played)} programs on {release}: " + ", ".join(f"{n} {it}" for it, n in sorted(statuses.items())))
    return True


def _other_outcomes(
    played: list[tuple[Case, Outcome]], options: argparse.Namespace, binary: Path, app: Path, directory: Path
) -> list[tuple[Case, Outcome]]:
    """Repeats the programs that have paused, because one role's pause stops the others at a point that depends on timing."""
    paused = [case for case, outcome in played if "paused" in outcome.statuses.values()]
    others: list[tuple[Case, Outcome]] = []
    for number in range(_REPETITIONS if paused else 0):
        (own := directory / f"repetition-{number}").mkdir()
        for run in zip(paused, _play(paused, options, binary, app, own)):
            if run not in played and run not in others and _ENDS.issuperset(run[1].statuses.values()):
                others.append(run)
    return others


def compare(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    """Prints the differences that are not listed as intended. Returns whether there is none."""
    recording: Recording = options.recording
    by_seed: dict[int, tuple[Case, list[Outcome]]] = {}
    for case, old in recording.runs:
        by_seed.setdefault(case.seed, (case, []))[1].append(old)
    chosen = [it for seed, it in by_seed.items() if not options.seeds or seed in options.seeds]
    counts = Counter(equal=0, unlisted=0)
    for (case, (old, *others)), new in zip(chosen, _play([case for case, _ in chosen], options, binary, app, directory)):
        if new in (old, *others):
            counts["equal"] += 1
        elif difference := intended.find(recording, case, old, new):
            counts[f"with {difference.name}"] += 1
        else:
            counts["unlisted"] += 1
            print(f"seed {case.seed}{f' ({case.scenario})' if case.scenario else ''}, edition {case.edition or 'none'}:\n{describe(old, new)}")
    print(f"{len(chosen)} programs of {recording.release}: " + ", ".join(f"{n} {it}" for it, n in counts.items()))
    if counts["unlisted"]:
        print(f"events: {directory}\nhint: explain an intended difference in {intended.GUIDE}, and list it in {intended.__file__}")
    return not counts["unlisted"]


def _play(cases: list[Case], options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> list[Outcome]:
    warnings.filterwarnings("ignore", ".* has orphaned steps")
    files = {(scenarios.APP_FILE if case.scenario else app.name, case.edition) for case in cases}
    with interpreters.serve_editions(binary, app, directory, options.python_sdk.absolute(), files) as cluster:
        return asyncio.run(runs.play(cases, options.language, cluster, directory, options.concurrency or _LANES, options.timeout))
