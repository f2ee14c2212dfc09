"""`python -m tools.generator BINARY --edits`: spreads seeds over batches, and prints the programs that fail."""

from __future__ import annotations

import argparse
import difflib
import os
import shutil
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ..history import Violation
from . import batches, judge
from .batches import MAX_PROGRAMS, Setup
from .generation import generate
from .hosts import HOSTS
from .layout import Settings
from .projects import PROJECTS
from .sessions import Session

_ROTATIONS = {"--hosting": list(HOSTS), "--on-change": ["report", "pause"], "--build": ["plain", "minified", "installed"]}
_CONTEXT_LINES = 1000
_TAKEOVER = "15s"


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Adds the flags of this mode."""
    group = parser.add_argument_group("edited programs")
    group.add_argument("--edits", action="store_true", help="edit source files between a kill or a wait and the replay")
    group.add_argument("--batch", type=int, default=MAX_PROGRAMS, help="programs that share an app, a worker and a kill")
    group.add_argument("--claim-timeout", default="5s", help="of the app; with 1h, no outcome depends on the machine's speed")
    for flag, choices in _ROTATIONS.items():
        group.add_argument(flag, nargs="+", choices=choices, default=choices, help="batches take these in turn")


def check_arguments(parser: argparse.ArgumentParser, options: argparse.Namespace) -> None:
    """Exits if the mode cannot run with these options."""
    if options.oracle or options.attached or options.app or options.basic or options.language not in PROJECTS:
        parser.error("--edits needs Python or TypeScript, and excludes --oracle, --attached, --app and --basic")
    if not 1 <= options.batch <= MAX_PROGRAMS:
        parser.error(f"--batch takes a number from 1 to {MAX_PROGRAMS}")
    if options.language == "typescript" and not shutil.which("esbuild"):
        parser.error("--edits needs esbuild for TypeScript")


def run(options: argparse.Namespace, binary: Path, directory: Path) -> bool:
    """Returns whether all programs have passed."""
    seeds = list(dict.fromkeys(options.seeds or range(options.seed, options.seed + options.programs)))
    shares = [seeds[start : start + options.batch] for start in range(0, len(seeds), options.batch)]
    started = time.monotonic()

    def run_batch(number: int) -> Counter[str]:
        if time.monotonic() - started > options.seconds:
            return Counter()
        return _run_batch(shares[number], _setup(options, binary, number), directory / f"batch-{number}")

    totals: Counter[str] = Counter()
    with ThreadPoolExecutor(options.concurrency or 2) as pool:
        for counts in pool.map(run_batch, range(len(shares))):
            totals += counts
            print(f"{totals['programs']} programs in {time.monotonic() - started:.0f} s, {totals['failed']} failed", flush=True)
    print(", ".join(f"{count} {name}" for name, count in sorted(totals.items())))
    print(f"CPU: {sum(os.times()[:4]):.0f} s, without embedded clusters and hosted workers")
    return not totals["failed"]


def _setup(options: argparse.Namespace, binary: Path, number: int) -> Setup:
    """With the default flags, six consecutive batches have each kind of worker with each setting, and two are installed."""
    hosting = options.hosting[number % len(options.hosting)]
    on_change = options.on_change[number % len(options.on_change)]
    settings = Settings(on_change, options.claim_timeout, _TAKEOVER)
    build = options.build[number // 2 % len(options.build)]
    return Setup(binary, options.python_sdk.absolute(), options.timeout, options.language, hosting, settings, build)


def _run_batch(seeds: list[int], setup: Setup, directory: Path) -> Counter[str]:
    cases = [generate(seed, setup.language, is_wide=True) for seed in seeds]
    counts: Counter[str] = Counter()
    for session in batches.run(cases, setup, directory):
        case, outcome = session.case, session.outcome
        counts.update(["programs", f"on {setup.hosting} workers"])
        counts.update(safe=case.is_safe, racy=case.is_racy, killed=case.stop.point != "wait")
        counts.update([f"verdicts `{outcome.verdict.name}`"] if outcome.verdict else [])
        counts["late stops"] += judge.is_late_stop(case, outcome)
        if violations := judge.check(case, outcome, setup.settings.on_change):
            counts.update([f"failed after `{case.edit}`", f"failed {setup.build}"])
            counts.update({"failed", *(f"[{violation.rule}]" for violation in violations)})
            _report(session, violations, setup, directory / f"{session.id}.txt")
    if not counts["failed"]:
        shutil.rmtree(directory)
    return counts


def _report(session: Session, violations: list[Violation], setup: Setup, path: Path) -> None:
    case, outcome = session.case, session.outcome
    setting = f"--on-change {setup.settings.on_change}"
    flags = f"--language {setup.language} --hosting {setup.hosting} {setting} --build {setup.build} --seeds {case.seed}"
    summary = f"seed {case.seed} ({case.edit}): " + "; ".join(f"[{it.rule}] {it.detail}" for it in violations)
    old, new = (PROJECTS[setup.language].program(source).splitlines() for source in (case.old, case.new))
    source = list(difflib.unified_diff(old, new, "old", "new", n=_CONTEXT_LINES, lineterm="")) or old
    events = [f"{event.event} {event.value}" for event in outcome.events if event.event != "seen"]
    told = [f"{name}: {getattr(outcome, name)}" for name in ("verdict", "status", "reason", "orphans", "result")]
    path.write_text("\n".join([summary, flags, *source, *events, *told, ""]))
    print(f"{summary}\n  report: {path}", flush=True)
