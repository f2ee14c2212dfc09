"""Checks Rekindle's applications at scale. The exit status is 1 if a result is wrong or missing."""

import argparse
import sys

from harness import sandbox


def size(text: str) -> int:
    if (number := int(text)) < 2:
        raise argparse.ArgumentTypeError("must be at least 2")
    return number


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    checks = parser.add_subparsers(dest="check", required=True)

    def add_check(name: str, summary: str) -> argparse.ArgumentParser:
        check = checks.add_parser(name, help=summary, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
        sandbox.add_options(check)
        check.add_argument("--timeout", type=float, default=7200, help="seconds after which the check fails")
        return check

    faults = add_check("faults", "checkouts under kills, a deploy and cancellations, then an audit")
    faults.add_argument("--sessions", type=size, default=100_000, help="orders")
    faults.add_argument("--fault-interval", type=float, default=3, help="mean seconds between kills")
    faults.add_argument("--seed", type=int, default=1, help="of the kills")
    faults.add_argument("--clients", type=int, default=2, help="client processes")
    faults.add_argument("--concurrency", type=int, default=256, help="calls in flight, over all clients")

    segfault = add_check("segfault", "one session of a pool crashes its process")
    segfault.add_argument("--sessions", type=size, default=1000, help="at most 4,096, which one agent hosts")

    capacity = add_check("capacity", "cost of waiting and finished sessions, then catch-up and restart of a node")
    capacity.add_argument("--waiting", type=size, default=1_000_000, help="sessions")
    capacity.add_argument("--finished", type=size, default=1_000_000, help="sessions")
    capacity.add_argument("--rest", type=float, default=10, help="seconds over which CPU use at rest is measured")

    standby = add_check("standby", "time from the crash of a slowly loading worker to its next event")
    standby.add_argument("--load", type=float, default=10, help="seconds that a worker takes to load")
    standby.add_argument("--crashes", type=size, default=5, help="with a standby; there is one without")

    voting = add_check("voting", "one of three copies flips bits, and the others are killed")
    voting.add_argument("--rounds", type=size, default=10_000, help="each has a side effect")
    voting.add_argument("--flip-rate", type=float, default=0.01, help="share of rounds in which copy 2 flips a bit")
    voting.add_argument("--kills", type=size, default=20, help="at most so many, spread over the rounds")

    leak = add_check("leak", "a worker that leaks memory is replaced before it reaches a limit")
    leak.add_argument("--seconds", type=float, default=3600, help="at least this long")
    leak.add_argument("--rate", type=float, default=10, help="rounds per second")
    leak.add_argument("--leak", type=size, default=200, help="KiB per round")
    leak.add_argument("--limit", type=size, default=128, help="MiB; `restart_above` is three quarters of it")

    for check in (faults, capacity):
        check.add_argument("--seconds", type=float, default=3000, help="end each load early after this time")

    options = parser.parse_args()
    succeeded = sandbox.run(f"checks.{options.check}", options, options.timeout)
    print(f"{options.check}: {'passed' if succeeded else 'FAILED'}")
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
