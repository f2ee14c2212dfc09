"""Runs the workloads on Rekindle, DBOS, Ray and Temporal, and prints the ratios beside the goals."""

import argparse
import json
import os
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass

from harness import sandbox

SYSTEMS = ("rekindle", "dbos", "ray", "temporal")


@dataclass
class Goal:
    measure: str
    title: str
    peers: tuple[str, ...]
    """The best of these is the reference. Without peers, `bound` applies to the figure itself."""
    bound: float
    higher_is_better: bool


GOALS = (
    Goal("W1.concurrent", "W1, 32 at a time: orders/s", ("dbos",), 3, True),
    Goal("W1.concurrent", "W1, 32 at a time: orders/s", ("temporal",), 25, True),
    Goal("W1.single", "W1, one at a time: p50 ms", ("dbos",), 1, False),
    Goal("W2.plain", "W2: rounds/s", ("ray",), 10, True),
    Goal("W2.stored", "W2, each message stored first: rounds/s", ("dbos",), 8, True),
    Goal("W3", "W3, 4 MB arrays: MB/s", ("ray",), 1.5, True),
    Goal("W4.kill", "W4, kill -9 to progress: ms", ("dbos", "ray", "temporal"), 1 / 8, False),
    Goal("W4.exception", "W4, exception to progress: ms", (), 10, False),
    Goal("W5", "W5: KiB per waiting session", ("dbos",), 0.2, False),
)


def row(goal: Goal, figures: dict[str, float]) -> list[str]:
    """Formats a goal, given the figures of its measure by system."""
    own = figures.get("rekindle")
    peers = [peer for peer in goal.peers if figures.get(peer, 0) > 0]
    best = (max if goal.higher_is_better else min)(peers, key=lambda peer: figures[peer], default=None)
    compared = own if not goal.peers else None if own is None or best is None else own / figures[best]
    if compared is None:
        verdict = "not measured"
    else:
        verdict = "met" if (compared >= goal.bound if goal.higher_is_better else compared <= goal.bound) else "missed"
    return [
        goal.title,
        "-" if own is None else f"{own:,.1f}",
        "-" if best is None else f"{figures[best]:,.1f} ({best})",
        f"{compared:.3g} ×" if goal.peers and compared is not None else "-",
        f"{'≥' if goal.higher_is_better else '≤'} {goal.bound:g}{' ×' if goal.peers else ''}",
        verdict,
    ]


def print_table(path: str) -> None:
    """Prints the medians of a results file as Markdown."""
    values: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with open(path) as file:
        for result in map(json.loads, file):
            values[result["measure"]][result["system"]].append(result["value"])
    print("\n| workload | Rekindle | peer | ratio | goal | |\n|---|---|---|---|---|---|")
    for goal in (goal for goal in GOALS if goal.measure in values):
        medians = {system: statistics.median(each) for system, each in values[goal.measure].items()}
        print(f"| {' | '.join(row(goal, medians))} |")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    sandbox.add_options(parser)
    measures = sorted({goal.measure for goal in GOALS})
    workloads = sorted({measure[:2] for measure in measures})
    parser.add_argument("--systems", nargs="*", choices=SYSTEMS, default=SYSTEMS, help="none: only print --out")
    parser.add_argument("--workloads", nargs="+", choices=sorted({*workloads, *measures}), default=workloads)
    parser.add_argument("--repeats", type=int, default=1, help="the table shows medians")
    parser.add_argument("--seconds", type=float, default=4, help="length of each measurement in W1 to W3")
    parser.add_argument("--kills", type=int, default=3, help="kills in W4")
    parser.add_argument("--waiting", type=int, default=200, help="sessions in W5")
    parser.add_argument("--checkpoint-every", type=int, default=100, help="rounds; 0: only when the agent asks")
    parser.add_argument("--temporal", type=os.path.abspath, default=f"{sys.prefix}/temporal/bin/temporal", help="CLI")
    parser.add_argument("--out", type=os.path.abspath, help="append results here; the table includes earlier ones")
    options = parser.parse_args()
    if min(options.repeats, options.seconds, options.kills, options.waiting) <= 0:
        parser.error("--repeats, --seconds, --kills and --waiting must be positive")

    succeeded, started = True, time.monotonic()
    with tempfile.NamedTemporaryFile() as scratch:
        options.out = options.out or scratch.name
        open(options.out, "a").close()
        try:
            for system in list(options.systems) * options.repeats:
                goals = [goal for goal in GOALS if system in ("rekindle", *goal.peers)]
                options.system = system
                options.measures = [goal.measure for goal in goals if goal.measure.startswith(tuple(options.workloads))]
                if options.measures:
                    timeout = 120 + 8 * options.seconds + 10 * options.kills + options.waiting / 50
                    succeeded &= sandbox.run("systems.workloads", options, timeout)
                    print(f"{system} ended at {time.monotonic() - started:.0f} s", flush=True)
        finally:
            print_table(options.out)
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
