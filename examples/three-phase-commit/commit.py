"""Three-phase commit. A timeout before `preCommit` aborts, and a timeout after it commits.

In the textbook each participant has its own timer, so a partition can make them disagree. Here a timeout is a branch
of the protocol, which the runtime takes once for all roles.
"""

from dataclasses import dataclass, field

import rekindle

DECISIONS = {"doCommit": "commit", "commitOnTimeout": "commit", "abort": "abort", "abortOnTimeout": "abort"}


@dataclass
class Scenario:
    refuses: list[int] = field(default_factory=list)
    """Participants that vote no."""
    hangs: list[int] = field(default_factory=list)
    """Participants that hang before they vote."""
    coordinator_hangs_before: str = ""
    """`preCommit` or `doCommit`."""


app = rekindle.App("three-phase-commit", protocol="commit.scr")


# The first role returns the result. The coordinator cannot, because a timeout may end it.
@app.role("participant", count=3)
async def participant(ctx: rekindle.Context, scenario: Scenario) -> str:
    while True:
        label = (await ctx.receive("coordinator")).label
        if label == "canCommit":
            if ctx.index in scenario.hangs:
                await ctx.sleep("1h")
            await ctx.send("coordinator", "vote", ctx.index not in scenario.refuses)
        elif label == "preCommit":
            await ctx.send("coordinator", "ack")
        else:
            await ctx.output(DECISIONS[label])
            return DECISIONS[label]


@app.role("coordinator")
async def coordinator(ctx: rekindle.Context, scenario: Scenario) -> None:
    async def announce(label: str) -> None:
        if label == scenario.coordinator_hangs_before:
            await ctx.sleep("1h")
        await ctx.send("participant[*]", label)

    await announce("canCommit")
    votes = await ctx.gather("participant", bool)
    if not all(vote.label == "vote" and vote.payload for vote in votes):
        return await announce("abort")
    await announce("preCommit")
    await ctx.gather("participant")
    await announce("doCommit")
