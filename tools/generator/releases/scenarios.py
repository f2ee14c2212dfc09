"""Fixed programs for what the generated ones leave out: waits, lingering tasks, SQL steps and schedules.

Each has one right outcome, which is what plain asyncio or the provider's ledger would show. The workflows are in
`../../generator-app/scenarios.py`.

They have negative seeds. They check that each wait lasts at least its time, so a slow machine can hide a difference but
not cause one. A wait that has become longer goes unnoticed.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from pathlib import Path
from typing import Any, NamedTuple

import rekindle
from tools.cluster import Cluster, until

from .outcomes import Outcome

APP_FILE = "scenarios.py"
_POLL_INTERVAL = 0.3
_SCHEDULED_APP = """
import rekindle

app = rekindle.App({name!r})

@app.workflow
async def sync(ctx, input):
    await ctx.signal("never")

for region in {regions!r}:
    app.schedule({cron!r}, input={{"region": region, "batch": {batch}}})
"""


class _Right(NamedTuple):
    result: Any = None
    effects: tuple[str, ...] = ()


WORKFLOWS = {
    "fixed_backoff": _Right(True),
    "growing_backoff": _Right(True),
    "timeouts": _Right([True, True, True]),
    "loop_time": _Right([True, True]),
    "draining_task": _Right(effects=("order", "mail 0", "mail 1", "mail 2")),
    "sleeping_cleanup": _Right(effects=("order", "unlock")),
    "locked_cart": _Right(effects=("charge 100",)),
    "transaction": _Right(effects=("committed", "1 row")),
    "frozen_transaction": _Right(effects=("committed", "1 row")),
}
SCHEDULES = {
    # Whether each schedule is paused, after a release of an app whose first schedule was.
    "edited_schedules": _Right([True, False]),
    "inserted_schedule": _Right([False, True, False]),
    # The unfinished sessions of two schedules with `overlap="skip"`, after a release.
    "busy_schedules": _Right(2),
}


def right_outcome(name: str) -> Outcome:
    """That of a scenario."""
    return _outcome(*(WORKFLOWS | SCHEDULES)[name])


async def play_workflow(client: rekindle.AsyncClient, workflow: str, ledger: Path, timeout: float) -> Outcome:
    """Runs a session, and lets it leave its worker at its wait for `go`."""
    ledger.touch()
    handle, deadline = await client.start(workflow, str(ledger)), time.monotonic() + timeout
    info = await handle.status()
    while not (info.finished or info.status == "paused") and time.monotonic() < deadline:
        if info.status == "waiting" and any("go" in question.answers for question in info.questions):
            with contextlib.suppress(rekindle.SessionEnded):
                await handle.send("go")
        await asyncio.sleep(_POLL_INTERVAL)
        info = await handle.status()
    outcome = _outcome(info.result, tuple(ledger.read_text().splitlines()), str(info.status))
    outcome.reports = {"main": sorted([it.role, it.name, it.fate] for it in info.orphaned_steps)} if info.orphaned_steps else {}
    outcome.reasons = [info.reason] if info.status == "paused" else []
    return outcome


def play_schedules(cluster: Cluster, name: str) -> Outcome:
    """Deploys two releases of an app with unnamed schedules."""
    is_busy, is_inserted = name == "busy_schedules", name == "inserted_schedule"
    (directory := cluster.directory / name).mkdir()

    def deploy(regions: list[str], batch: int) -> None:
        cron = "* * * * * *" if is_busy else "0 3 29 2 *"
        (directory / "scheduled.py").write_text(_SCHEDULED_APP.format(name=name, regions=regions, cron=cron, batch=batch))
        cluster.deploy(directory / "scheduled.py")
        if is_busy:
            until(lambda: all(schedule["blocked_by"] for schedule in listed()), "each schedule to skip a tick")

    def listed() -> list[dict[str, Any]]:
        return [schedule for schedule in cluster.json("schedule", "list")["schedules"] if schedule["app"] == name]

    deploy(["eu", "us"], 100)
    if not is_busy:
        cluster.cli("schedule", "pause", name, listed()[0]["name"])
    deploy(["asia"] * is_inserted + ["eu", "us"], 100 if is_inserted else 200)
    if is_busy:
        return _outcome(len(cluster.json("session", "list", "--app", name)["sessions"]), ())
    return _outcome([schedule["paused"] for schedule in listed()], ())


def _outcome(result: Any, effects: tuple[str, ...], status: str = "completed") -> Outcome:
    return Outcome({"main": [["effect", 0, effect] for effect in effects]}, {"main": status}, {}, result, [], [], [])
