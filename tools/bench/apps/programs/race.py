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


@app.role()
async def judge(ctx: rekindle.Context, race: Race) -> list[str]:
    await ctx.send("runner", "go")
    return [message.payload for message in await ctx.gather("witness", str)]


@app.role(count=2)
async def witness(ctx: rekindle.Context, race: Race) -> None:
    label = (await ctx.receive("runner")).label
    # This side effect would stay visible if a crash undid the branch.
    await ctx.step("act", work.mark, race.progress, race.number, BRANCHES.index(label), idempotent=True)
    await ctx.send("judge", "saw", label)


async def runner(ctx: rekindle.Context, race: Race) -> None:
    await ctx.receive("judge")
    await asyncio.sleep(race.seconds)
    await ctx.send("witness[*]", "arrived")


if IS_EXTERNAL:
    app.external("runner")
else:
    app.role()(runner)
