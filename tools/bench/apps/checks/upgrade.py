"""Checks new code against many waiting sessions, of which it breaks three, and upgrades the others."""

import argparse
import asyncio
import json
import time
from collections import Counter
from pathlib import Path
from typing import Any

import rekindle

from harness import processes
from harness.cluster import PROGRAMS, Cluster
from harness.load import STALL_TIMEOUT
from harness.starts import start_many

SAMPLE = 100


async def timed(cluster: Cluster, *arguments: str) -> Any:
    """Runs a command that must report the broken sessions with status 1, and returns its JSON."""
    cpu, started = processes.cpu_seconds(), time.monotonic()
    output = await cluster.cli(*arguments, "-o", "json", status=1)
    used = processes.describe(processes.growth(cpu, processes.cpu_seconds(), 1), "s of CPU")
    print(f"{' '.join(arguments[:2])}: {time.monotonic() - started:.1f} s, {used}")
    return json.loads(output)


async def main(options: argparse.Namespace) -> bool:
    cluster = Cluster(options)
    await cluster.start()
    client = rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT)
    ledger, file, numbers = Path("ledger").absolute(), Path("claim/app.py"), range(options.sessions)
    app = (str(file), "--env", f"LEDGER={ledger}")
    file.parent.mkdir()
    file.write_text((PROGRAMS / "claim.py").read_text())
    await cluster.cli("deploy", *app)
    audited = {numbers[0], numbers[len(numbers) // 2], numbers[-1]}
    broken = {f"claim-{number}" for number in audited}
    await start_many(cluster, client, "claim", audited.__contains__, numbers, options.timeout)
    while await client.list("claim", status=["queued", "running"], page_size=1000):
        await asyncio.sleep(1)
    effects = ledger.read_text()

    file.write_text(file.read_text().replace("VERSION = 1", "VERSION = 2").replace('step("audit"', 'step("review"'))
    checked = await timed(cluster, "deploy", "--check", *app)
    print(f"  {checked['compatible']:,} can move, and {checked['unchecked']:,} were not checked")
    for finding in checked["incompatible_sessions"][:10]:
        print(f"  {finding['session']}: {finding['reason']}")
    await cluster.cli("deploy", *app)
    upgraded = await timed(cluster, "session", "upgrade", "--app", "claim")
    print(f"  {len(upgraded['sessions']):,} upgraded; refused: {Counter(it['reason'] for it in upgraded['failed'])}")
    revisions = {session.id: session.revision async for session in client.list("claim", page_size=1000)}
    has_no_effect = ledger.read_text() == effects and effects.count("\n") == len(numbers) + len(broken)

    async def finish(id: str) -> bool:
        await client.session(id).send("approve")
        return bool(await client.session(id).result(STALL_TIMEOUT, or_paused=True) == revisions[id])

    sample = broken | {f"claim-{number}" for number in numbers[:: max(len(numbers) // SAMPLE, 1)]}
    verdicts = {
        "the check names exactly the broken sessions": {it["session"] for it in checked["incompatible_sessions"]}
        == broken,
        "it passes all others": checked["compatible"] == len(numbers) - len(broken),
        "no step ran in the check or the upgrade": has_no_effect,
        "only the broken sessions keep their revision": {id for id in revisions if revisions[id] == 1} == broken,
        f"{len(sample)} sessions finish with their revision's code": all(await asyncio.gather(*map(finish, sample))),
    }
    for claim, holds in verdicts.items():
        print(f"{claim}: {'yes' if holds else 'NO'}")
    return all(verdicts.values())
