"""Checks that the turns of a long conversation, and its wake-ups, do not get slower."""

import argparse
import statistics
import time
from pathlib import Path

import psutil
from cpu_time import cpu_seconds

import rekindle
from tools.cluster import Dev

APP = Path(__file__).resolve().parents[3] / "examples/support-chat/app.py"
PARTS = 10
WAKE_UPS = 3
"""The last turns of each part begin with an evicted session."""
POLL_INTERVAL = 0.005


def turn(handle: rekindle.Handle, number: int) -> float:
    """Returns the milliseconds from a message to its answer."""
    start = time.perf_counter()
    handle.signal("customer", "say", f"Hello for the {number}th time")
    while [question.number for question in handle.status().questions] != [number]:
        time.sleep(POLL_INTERVAL)
    return 1000 * (time.perf_counter() - start)


def wake_up(handle: rekindle.Handle, number: int) -> float:
    while handle.status().status != "waiting":
        time.sleep(0.1)
    return turn(handle, number)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=5000)
    size = max(2 * WAKE_UPS, parser.parse_args().turns // PARTS)
    with Dev(APP, nodes=3) as dev, dev.client() as client:
        handle, cluster = client.start("support-chat"), psutil.Process().children()
        print("turns  median ms  CPU ms  wake-up ms")
        for first in range(1, size * PARTS, size):
            numbers, before = range(first, first + size), cpu_seconds(*cluster)
            times = [turn(handle, number) for number in numbers[:-WAKE_UPS]]
            cpu = 1000 * (cpu_seconds(*cluster) - before) / len(times)
            woken = statistics.median(wake_up(handle, number) for number in numbers[-WAKE_UPS:])
            print(f"{numbers[-1]:5}  {statistics.median(times):9.1f}  {cpu:6.1f}  {woken:10.1f}", flush=True)


if __name__ == "__main__":
    main()
