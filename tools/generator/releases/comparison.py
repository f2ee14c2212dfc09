"""`python -m tools.generator BINARY --record FILE` and `--compare FILE`."""

from __future__ import annotations

import argparse
import asyncio
import warnings
from collections import Counter
from dataclasses import replace
from pathlib import Path

from tools.cluster.commands import Commands

from .. import interpreters
from . import intended, runs, scenarios
from .cases import HOLDERS, Case, generate, of_scenarios
from .outcomes import Outcome, describe
from .recordings import Recording, RecordingError

_LANES = 200
_REPETITIONS = ((200, 200), (1, 10), (20, 200))
"""How many copies of a program run at once, and how many in all."""
_ENDS = {"completed", "failed", "cancelled", "paused"}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of this mode."""
    flags = parser.add_argument_group("comparing releases")
    group = flags.add_mutually_exclusive_group()
    group.add_argument("--record", type=Path, metavar="FILE", help="write programs and their outcomes to this file")
    group.add_argument("--compare", type=Path, metavar="FILE", help="run its programs, or its --seeds, and print what differs")
    flags.add_argument("--previous", type=Path, nargs=2, metavar=("BINARY", "PYTHON_SDK"), help="the recorded release, which repeats a paused program that differs")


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
        if options.previous and not (options.previous[0].is_file() and _version(options.previous[0]) == options.recording.release):
            parser.error(f"--previous: {options.previous[0]} is not the binary of release {options.recording.release}")
    elif options.programs < 1 or options.record.is_dir() or not options.record.parent.is_dir():
        parser.error("--record needs at least one program, and a file in an existing directory")
    if options.oracle or options.attached or options.edits or options.language not in HOLDERS:
        parser.error("--record and --compare need Python or TypeScript, and exclude --oracle, --attached and --edits")
    # The workers would import the installed SDK instead, and the comparison would miss its changes.
    for flag, sdk in [("--python-sdk", options.python_sdk), *([("--previous", options.previous[1])] if options.previous else [])]:
        if not (sdk / "rekindle" / "__init__.py").is_file():
            parser.error(f"{flag}: {sdk} does not contain the package `rekindle`")


def _version(binary: Path) -> str:
    return Commands(program=binary.absolute()).cli("--version").stdout.split()[1]


def record(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    """Writes the recording, unless a program hangs or a scenario does not complete."""
    seeds = dict.fromkeys(options.seeds or range(options.seed, options.seed + options.programs))
    cases = [generate(seed, options.language) for seed in seeds]
    if options.language == "python" and not options.seeds:
        cases += of_scenarios()
    played = list(zip(cases, _play(cases, options, binary, app, directory)))
    if hanging := [case.seed for case, outcome in played if not _ENDS.issuperset(outcome.statuses.values())]:
        print(f"nothing was recorded, because the seeds {hanging} did not end within --timeout\n  events: {directory}")
        return False
    if broken := [case.scenario for case, outcome in played if case.scenario and outcome.statuses["main"] != "completed"]:
        print(f"nothing was recorded, because the scenarios {broken} did not complete\n  events: {directory}")
        return False
    release = _version(binary)
    Recording(release, options.language, played).write(options.record)
    statuses = Counter(outcome.statuses["main"] for _, outcome in played)
    print(f"recorded {len(played)} programs on {release}: " + ", ".join(f"{n} {it}" for it, n in sorted(statuses.items())))
    return True


def compare(options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> bool:
    """Prints the differences that are not listed as intended. Returns whether there is none."""
    recording: Recording = options.recording
    chosen = [(case, old) for case, old in recording.runs if not options.seeds or case.seed in options.seeds]
    counts = Counter(equal=0, unlisted=0)
    for (case, old), new in zip(chosen, _play([case for case, _ in chosen], options, binary, app, directory)):
        if new == old:
            counts["equal"] += 1
        elif difference := intended.find(recording, case, old, new):
            counts[f"with {difference.name}"] += 1
        elif options.previous and may_vary(case, old, new) and _also_occurs(case, new, options, app, directory):
            counts[f"equal to another run on {recording.release}"] += 1
        else:
            counts["unlisted"] += 1
            print(f"seed {case.seed}{f' ({case.scenario})' if case.scenario else ''}:\n{describe(old, new)}")
    print(f"{len(chosen)} programs of {recording.release}: " + ", ".join(f"{n} {it}" for it, n in counts.items()))
    if counts["unlisted"]:
        print(f"events: {directory}\nhint: explain an intended difference in {intended.GUIDE}, and list it in {intended.__file__}")
    return not counts["unlisted"]


def may_vary(case: Case, old: Outcome, new: Outcome) -> bool:
    """Whether timing can explain the difference. One role's pause stops the others wherever they are."""
    return case.scenario is None and old.statuses == new.statuses and "paused" in old.statuses.values()


def _also_occurs(case: Case, outcome: Outcome, options: argparse.Namespace, app: Path, directory: Path) -> bool:
    """Whether the previous release gives this outcome in some run, alone or under load."""
    binary, sdk = options.previous
    for lanes, count in _REPETITIONS:
        (own := directory / f"previous-{case.seed}-{lanes}").mkdir()
        settings = argparse.Namespace(**vars(options) | {"python_sdk": sdk, "concurrency": lanes})
        if outcome in _play([replace(case, seed=number) for number in range(count)], settings, binary.absolute(), app, own):
            return True
    return False


def _play(cases: list[Case], options: argparse.Namespace, binary: Path, app: Path, directory: Path) -> list[Outcome]:
    warnings.filterwarnings("ignore", ".* has orphaned steps")
    files = {scenarios.APP_FILE if case.scenario else app.name for case in cases}
    with interpreters.serve_comparison(binary, app, directory, options.python_sdk.absolute(), files) as cluster:
        return asyncio.run(runs.play(cases, options.language, cluster, directory, options.concurrency or _LANES, options.timeout))
