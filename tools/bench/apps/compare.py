"""Runs the workloads on Rekindle, DBOS, Ray and Temporal, and prints the ratios beside the goals."""

import argparse
import os
import sys
import tempfile
import time

from goals import GOALS, print_table
from harness import sandbox, versions

SYSTEMS = ("rekindle", "dbos", "dbos-sqlite", "ray", "temporal", "temporal-local")


def turn(options: argparse.Namespace, system: str) -> argparse.Namespace:
    """Returns the options with which one system runs its measures."""
    goals = [goal for goal in GOALS if goal.measure.startswith(tuple(options.workloads))]
    measures = [goal.measure_of(system) for goal in goals if system in ("rekindle", *goal.peers)]
    return argparse.Namespace(**vars(options) | {"system": system, "measures": measures})


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    sandbox.add_options(parser)
    measures = sorted({goal.measure for goal in GOALS})
    workloads = sorted({measure[:2] for measure in measures})
    parser.add_argument("--systems", nargs="*", choices=SYSTEMS, default=SYSTEMS, help="none: only print --out")
    parser.add_argument("--workloads", nargs="+", choices=sorted({*workloads, *measures}), default=workloads)
    parser.add_argument("--repeats", type=int, default=1, help="the table shows medians")
    parser.add_argument(
        "--seconds", type=float, default=4, help="length of each measurement in W1 to W3; twice that at rest"
    )
    parser.add_argument("--kills", type=int, default=3, help="kills in W4")
    parser.add_argument("--waiting", type=int, default=200, help="sessions in W5")
    parser.add_argument("--checkpoint-every", type=int, default=100, help="rounds, in W4.kill and W4.exception")
    parser.add_argument("--temporal", type=os.path.abspath, default=f"{sys.prefix}/temporal/bin/temporal", help="CLI")
    parser.add_argument("--out", type=os.path.abspath, help="append results here; the table includes earlier ones")
    options = parser.parse_args()
    if min(options.repeats, options.seconds, options.kills, options.waiting) <= 0:
        parser.error("--repeats, --seconds, --kills and --waiting must be positive")
    if "rekindle" in options.systems:
        sandbox.require_build(parser, options.rekindle, options.sdk)

    for system in options.systems:
        print(f"{system}: {versions.describe(system, options)}", flush=True)

    succeeded, started = True, time.monotonic()
    with tempfile.NamedTemporaryFile() as scratch:
        options.out = options.out or scratch.name
        open(options.out, "a").close()
        try:
            # Every other repeat is in reverse, so that a drift of the machine's speed favours no system.
            for system in (it for repeat in range(options.repeats) for it in options.systems[:: (-1) ** repeat]):
                if (each := turn(options, system)).measures:
                    seconds = len(each.measures) * (10 + 3 * options.seconds) + 20 * options.kills
                    succeeded &= sandbox.run("systems.workloads", each, 120 + seconds + options.waiting / 25)
                    print(f"{system} ended at {time.monotonic() - started:.0f} s", flush=True)
        finally:
            print_table(options.out)
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
