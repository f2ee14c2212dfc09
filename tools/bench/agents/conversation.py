"""Checks that the turns of a long conversation, and its wake-ups, do not get slower."""

import argparse
import statistics
import time
from pathlib import Path

from dev_cluster import serve

import rekindle

APP = Path(__file__).resolve().parents[3] / "examples/support-chat/app.py"
PARTS = 10
POLL_INTERVAL = 0.005


def turn(handle: rekindle.Handle, number: int) -> float:
    """Returns the milliseconds from a message to its answer."""
    start = time.perf_counter()
    handle.signal("customer", "say", f"Hello for the {number}th time")
    while [question.number for question in handle.status().questions] != [number]:
        time.sleep(POLL_INTERVAL)
    return 1000 * (time.perf_counter() - start)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=5000)
    size = max(1, parser.parse_args().turns // PARTS)
    with serve(APP) as client:
        handle = client.start("support-chat")
        print("turns  median ms  wake-up ms")
        for first in range(1, size * PARTS, size):
            times = [turn(handle, number) for number in range(first, first + size - 1)]
            while handle.status().status != "waiting":
                time.sleep(0.1)
            last = first + size - 1
            print(f"{last:5}  {statistics.median(times):9.1f}  {turn(handle, last):10.1f}", flush=True)


if __name__ == "__main__":
    main()
