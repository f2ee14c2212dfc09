"""The app of the race check: a message is due at about the time of its deadline."""

import asyncio
import os
from dataclasses import dataclass

import rekindle

from programs import work

BRANCHES = ("arrived", "expired")
DEADLINE_SECONDS = 0.2
"""As in jobs.scr."""

IS_EXTERNAL = os.environ.get("RUNNER") == "external"
app = rekindle.App("race-external" if IS_EXTERNAL else "race", protocol="jobs.scr", global_protocol="Race")


@dataclass
class Race:
    number: int
    seconds: float
    progress: str


async def act(ctx: rekindle.Context, race: Race) -> str:
    """Receives the branch and has a side effect on it, which stays visible even if a crash undid the branch."""
    label = (await ctx.receive("runner")).label
    await ctx.step("act", work.mark, race.progress, race.number, BRANCHES.index(label), idempotent=True)
    return label


@app.role()
async def judge(ctx: rekindle.Context, race: Race) -> list[str]:
    await ctx.send("runner", "go")
    return [await act(ctx, race), (await ctx.receive("witness", str)).payload]


@app.role()
async def witness(ctx: rekindle.Context, race: Race) -> None:
    await ctx.send("judge", "saw", await act(ctx, race))


async def runner(ctx: rekindle.Context, race: Race) -> None:
    await ctx.receive("judge")
    await asyncio.sleep(race.seconds)
    await ctx.send("judge", "arrived")
    await ctx.send("witness", "arrived")


if IS_EXTERNAL:
    app.external("runner")
else:
    app.role()(runner)
