"""Checks Rekindle's applications at scale. The exit status is 1 if a result is wrong or missing."""

import argparse
import os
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

    segfault = add_check("segfault", "one session of a pool crashes its process")
    segfault.add_argument("--sessions", type=size, default=1000, help="at most 4,096, which one agent hosts")

    capacity = add_check("capacity", "cost of waiting and finished sessions, then catch-up and restart of a node")
    capacity.add_argument("--waiting", type=size, default=1_000_000, help="sessions")
    capacity.add_argument("--finished", type=size, default=1_000_000, help="sessions")

    history = add_check("history", "a node with many finished sessions, beside an empty one")
    history.add_argument("--sessions", type=size, default=20_000_000, help="finished sessions, which are generated")
    history.add_argument("--seconds", type=float, default=3, help="length of one measurement of the rate")
    history.add_argument("--slices", type=size, default=15, help="measurements of the rate on each node, in turns")

    offloading = add_check("offloading", "waiting sessions on disk beside sessions in memory, which are generated")
    offloading.add_argument("--orders", type=size, default=2_000_000, help="each with three results of 200 bytes")
    offloading.add_argument("--chats", type=size, default=200_000, help="each with ten results of 2,000 bytes")
    storage = add_check("storage", "bytes per turn of a long chat, and one erasure among many waiting chats")
    storage.add_argument("--turns", type=size, default=200, help="of 8 KB each; the early turn is at a tenth")
    storage.add_argument("--chats", type=size, default=200_000, help="the larger number; the other is a tenth")
    for check in (capacity, history, offloading, storage):
        check.add_argument("--rest", type=float, default=10, help="seconds over which CPU use at rest is measured")

    archive = add_check("archive", "finished sessions move to the blob store while the leader is killed")
    archive.add_argument("--sessions", type=size, default=100_000, help="finished sessions")

    erasure = add_check("erasure", "one customer is erased among many finished sessions, while orders run")
    erasure.add_argument("--sessions", type=size, default=100_000, help="finished sessions")
    erasure.add_argument("--seconds", type=float, default=8, help="of orders before the erasure")

    encryption = add_check("encryption", "the nodes' CPU time per order, with and without a key")
    encryption.add_argument("--slices", type=size, default=50, help="on each cluster, in turns")
    encryption.add_argument("--orders", type=size, default=200, help="in one slice")

    migration = add_check("migration", "the history of an earlier release is migrated while nodes are killed")
    previous = "that release and its `clients/python`"
    migration.add_argument(
        "--previous", nargs=2, required=True, type=os.path.abspath, metavar=("BINARY", "SDK"), help=previous
    )
    migration.add_argument("--sessions", type=size, default=100_000, help="finished sessions")
    migration.add_argument("--kills", type=size, default=8, help="each hits one to three nodes")
    migration.add_argument("--kill-within", type=float, default=0.3, help="seconds after a leader is back")

    soak = add_check("soak", "memory, disk use and latency under full load, with a short `keep`")
    soak.add_argument("--seconds", type=float, default=3600, help="of the load")
    soak.add_argument("--keep-seconds", type=size, default=30, help="the app's `keep`")
    soak.add_argument("--concurrency", type=size, default=32, help="sessions in flight")

    standby = add_check("standby", "time from the crash of a slowly loading worker to its next event")
    standby.add_argument("--load", type=float, default=10, help="seconds that a worker takes to load")
    standby.add_argument("--crashes", type=size, default=5, help="with a standby; there is one without")

    kills = add_check("kills", "ten kills of a hosted worker in quick succession, with forked and with cold workers")
    kills.add_argument("--interval-ms", type=float, default=50, help="between two kills")
    kills.add_argument("--repeats", type=int, default=5, help="series of ten kills")

    voting = add_check("voting", "one of three copies flips bits, and the others are killed")
    voting.add_argument("--rounds", type=size, default=10_000, help="each has a side effect")
    voting.add_argument("--flip-rate", type=float, default=0.01, help="share of rounds in which copy 2 flips a bit")
    voting.add_argument("--kills", type=size, default=20, help="at most so many, spread over the rounds")

    leak = add_check("leak", "a worker that leaks memory is replaced before it reaches a limit")
    leak.add_argument("--seconds", type=float, default=3600, help="at least this long")
    leak.add_argument("--rate", type=float, default=10, help="rounds per second")
    leak.add_argument("--leak", type=size, default=200, help="KiB per round")
    leak.add_argument("--limit", type=size, default=128, help="MiB; `restart_above` is three quarters of it")

    training = add_check("training", "data-parallel training under kills and resizes gives bit-identical weights")
    restart_all = add_check("restart-all", "training with crashes, against restarting all roles from a snapshot")
    restart_all.add_argument("--crash-steps", type=size, default=100, help="steps for each crash")
    restart_all.add_argument("--snapshot-steps", type=size, default=50, help="steps between checkpoints, on both sides")
    for check, trainers, steps, gradient_mb in ((training, 8, 60, 4), (restart_all, 16, 500, 0.1)):
        check.add_argument("--trainers", type=size, default=trainers, help="also the number of shards")
        check.add_argument("--steps", type=size, default=steps, help="of each job")
        check.add_argument("--gradient-mb", type=float, default=gradient_mb, help="of one shard")
        check.add_argument("--checkpoint-mb", type=float, default=12.5 * gradient_mb, help="the server's state")
        check.add_argument("--step-ms", type=float, default=100, help="for which a trainer waits in each step")

    pool = add_check("pool", "a pool with a poison item under kills, then with one slow worker")
    pool.add_argument("--item-ms", type=float, default=50, help="of an item when one worker is ten times slower")
    pool.add_argument("--slow-seconds", type=float, default=30, help="the ideal duration of that job")
    pool_speed = add_check("pool-speed", "trivial items per second, beside Ray's actor pool")
    for check, workers, items in ((pool, 64, 1_000_000), (pool_speed, 8, 50_000)):
        check.add_argument("--workers", type=size, default=workers, help="members of the pool")
        check.add_argument("--items", type=size, default=items, help="of the job")

    start = add_check("start", "time from the start of a gather or a pool to its result, at four sizes")
    start.add_argument("--members", type=size, default=1000, help="the largest size; each other is half the next")

    fan_out = add_check("fan-out", "CPU time per gathered step, timer, child or signal, at two sizes")
    fan_out.add_argument("--items", type=size, default=10_000, help="the larger size; the other is a tenth")
    kinds = ["steps", "timers", "children", "signals"]
    fan_out.add_argument("--kinds", nargs="+", choices=kinds, default=kinds, help="what is gathered")

    operations = add_check("operations", "a listing of a rare workflow, `status()` and a bulk cancellation, at two sizes")
    operations.add_argument("--sessions", type=size, default=20_000, help="the larger number; the other is a tenth")
    operations.add_argument("--steps", type=size, default=10_000, help="the longer journal; the other has a hundredth")

    races = add_check("races", "races between a deadline and a message, under kills")
    races.add_argument("--sessions", type=size, default=10_000, help="races")

    flow = add_check("flow", "orders with a limit per customer and a provider's rate, under kills, then an audit")
    flow.add_argument("--orders", type=size, default=40, help="of each customer")
    fairness = add_check("fairness", "the waits of customers, with and without another one's backlog")
    fairness.add_argument("--backlog", type=size, default=10_000, help="orders of the busy customer")
    for check in (flow, fairness):
        check.add_argument("--customers", type=size, default=500, help="each is a key")
        check.add_argument("--rate", type=size, default=100, help="the provider's charges per second")
        check.add_argument("--burst", type=size, default=30, help="of that rate")

    upgrade = add_check("upgrade", "`deploy --check` and a bulk upgrade, with code that breaks three sessions")
    upgrade.add_argument("--sessions", type=size, default=10_000, help="waiting sessions")

    rollout = add_check("rollout", "waiting sessions move to a new attached worker while some get signals")
    rollout.add_argument("--sessions", type=size, default=100_000, help="waiting sessions")

    evolution = add_check("evolution", "a rollout that changes the protocol, against one that changes only the code")
    evolution.add_argument("--sessions", type=size, default=100_000, help="waiting sessions")

    bad_release = add_check("bad-release", "one command repairs a wrong step of many orders, under kills, then an audit")
    bad_release.add_argument("--sessions", type=size, default=10_000, help="orders, half of which have finished")

    for check in (faults, pool, races, flow):
        check.add_argument("--fault-interval", type=float, default=3, help="mean seconds between kills")
    for check in (faults, pool, races, restart_all, flow, migration):
        check.add_argument("--seed", type=int, default=1, help="of the kills")
    for check in (faults, races):
        check.add_argument("--clients", type=int, default=2, help="client processes")
        check.add_argument("--concurrency", type=int, default=256, help="calls in flight, over all clients")
    for check in (faults, capacity, races, archive):
        check.add_argument("--seconds", type=float, default=3000, help="end each load early after this time")

    options = parser.parse_args()
    succeeded = sandbox.run(f"checks.{options.check.replace('-', '_')}", options, options.timeout)
    print(f"{options.check}: {'passed' if succeeded else 'FAILED'}")
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
