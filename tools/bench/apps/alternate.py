"""Compares two builds of Rekindle. Both clusters stay up, and take turns at short slices of load.

A shared machine changes its speed within seconds, so only neighbouring slices are compared.

They take turns at 0.4 s of load. Each row has the median ratio of neighbouring slices, with its 95% confidence
interval. Costs are per order, round, step or second at rest.

* the workload's figure: latency or throughput, which varies too much for a gain of 5% to show.
* wake-ups: those of all threads.
* Python: CPU time of the client and the workers.
* Rust: CPU time of the nodes and the agents.
* Python / Rust: their quotient. Noise slows both sides, so the unchanged side is a control for the other. A change in
  batching moves both.
"""

import argparse
import json
import multiprocessing
import multiprocessing.connection
import os
import sys
import tempfile
from pathlib import Path

from harness import samples, sandbox

WORKLOADS = {
    "W5.idle": "% of a core",
    "W1.single": "p50 ms",
    "W1.concurrent": "orders/s",
    "W1.default.single": "p50 ms",
    "W1.default.concurrent": "orders/s",
    "W2.plain": "rounds/s",
    "W2.stored": "rounds/s",
    "W3": "MB/s",
    "W1.served.concurrent": "orders/s",
    "W1.embedded.single": "p50 ms",
    "W1.served-def.concurrent": "orders/s",
    "W1.embedded-def.concurrent": "orders/s",
    "W1.embedded-def.single": "p50 ms",
    "W6.embedded.idempotent": "µs per step",
    "W6.embedded.readonly": "µs per step",
    "W6.replay": "µs per step",
}
ATTACHED_WORKLOADS = ["W1.single", "W1.concurrent", "W2.plain"]


def measure(options: argparse.Namespace) -> None:
    timeout = 120 + 2 * len(options.workloads) * options.slices * (options.seconds + 3)
    sys.exit(0 if sandbox.run("systems.slices", options, timeout) else 1)


def run_together(sides: list[multiprocessing.Process]) -> bool:
    """Returns whether all succeeded. A failure stops the others, which would otherwise wait for their turn."""
    for process in sides:
        process.start()
    running = list(sides)
    while running and not any(process.exitcode for process in sides):
        multiprocessing.connection.wait([process.sentinel for process in running])
        running = [process for process in running if process.is_alive()]
    for process in running:
        process.terminate()
        process.join()
    return not any(process.exitcode for process in sides)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    sandbox.add_options(parser)
    parser.add_argument("baseline", nargs="?", type=os.path.abspath, help="the other build's binary")
    parser.add_argument("baseline_sdk", nargs="?", type=os.path.abspath, help="its `clients/python`")
    parser.add_argument("--attached", action="store_true", help="compare attached workers with an agent's own")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, help="all if none are given")
    parser.add_argument("--slices", type=int, default=60, help="of each workload on each build")
    parser.add_argument("--seconds", type=float, default=0.4, help="length of a slice")
    options = parser.parse_args()
    if min(options.slices, options.seconds) <= 0:
        parser.error("--slices and --seconds must be positive")
    supported = ATTACHED_WORKLOADS if options.attached else list(WORKLOADS)
    options.workloads = options.workloads or supported
    if not set(options.workloads) <= set(supported):
        parser.error(f"--attached supports {', '.join(supported)}")
    if options.attached and not options.baseline:
        options.baseline, options.baseline_sdk = options.rekindle, options.sdk
    if not options.baseline_sdk:
        parser.error("give the other build's binary and SDK, or --attached")
    sandbox.require_build(parser, options.rekindle, options.sdk)
    sandbox.require_build(parser, options.baseline, options.baseline_sdk)
    baseline = {"rekindle": options.baseline, "sdk": options.baseline_sdk, "attached": False}
    builds = [{}, baseline]
    with tempfile.TemporaryDirectory() as scratch:
        sides = []
        for side, build in enumerate(builds):
            os.mkfifo(f"{scratch}/{side}")
            files = {"turn": f"{scratch}/{side}", "next": f"{scratch}/{1 - side}", "out": f"{scratch}/{side}.json"}
            own = argparse.Namespace(**vars(options) | build | files | {"checkpoint_every": 0})
            sides.append(multiprocessing.Process(target=measure, args=[own]))
        with open(f"{scratch}/0", "r+b", buffering=0) as first, open(f"{scratch}/1", "r+b", buffering=0):
            first.write(b".")
            if not run_together(sides):
                return 1
        ours, theirs = (json.loads(Path(scratch, f"{side}.json").read_text()) for side in (0, 1))
    for name in ours:
        sides_of_workload = ([samples.Sample(*fields) for fields in side[name]] for side in (ours, theirs))
        print(name, *samples.compare(WORKLOADS[name], *sides_of_workload), sep="\n  ")
    return 0


if __name__ == "__main__":
    sys.exit(main())
