"""A planner, a coder and a reviewer that call their models freely, without steps.

After a crash, a role restarts from its checkpoint and may then answer differently. The roles that used its lost
answers roll back with it, and the others continue.
"""

import os
from dataclasses import dataclass

import scripted
from pydantic_ai import Agent

import rekindle

MAX_TASKS = 10
MAX_REVISIONS = 3

app = rekindle.App("agent-team", protocol="protocol.scr")
model = os.environ.get("MODEL")
planning = Agent(model or scripted.PLANNER, instructions="Name the next coding task, or answer DONE.")
coding = Agent(model or scripted.CODER, instructions="Answer with only the code for the task.")
reviewing = Agent(model or scripted.REVIEWER, instructions="Answer OK, or say what must change.")


@dataclass
class Patch:
    task: str
    code: str


@dataclass
class Outcome:
    patch: Patch
    accepted: bool


@app.role("planner", deterministic=False)
async def planner(ctx: rekindle.Context, goal: str = "a function that parses dates") -> list[Outcome]:
    outcomes: list[Outcome] = ctx.restored or []
    while len(outcomes) < MAX_TASKS:
        await ctx.checkpoint(outcomes)
        done = "".join(f"\n{'Done' if it.accepted else 'Failed'}: {it.patch.task}" for it in outcomes)
        task = (await planning.run(f"Goal: {goal}{done}")).output
        if task.strip() == "DONE":
            break
        await ctx.send("coder", "task", task)
        outcomes.append((await ctx.receive("reviewer", Outcome)).payload)
    await ctx.send("coder", "finish")
    return outcomes


@app.role("coder", deterministic=False)
async def coder(ctx: rekindle.Context) -> None:
    while True:
        await ctx.checkpoint()
        order = await ctx.receive("planner", str)
        if order.label == "finish":
            return await ctx.send("reviewer", "finish")
        draft = await coding.run(order.payload)
        while True:
            await ctx.send("reviewer", "patch", Patch(order.payload, draft.output))
            review = await ctx.receive("reviewer", str)
            if review.label == "closed":
                break
            draft = await coding.run(review.payload, message_history=draft.all_messages())


@app.role("reviewer", deterministic=False)
async def reviewer(ctx: rekindle.Context) -> None:
    while True:
        await ctx.checkpoint()
        for revision in range(MAX_REVISIONS + 1):
            message = await ctx.receive("coder", Patch)
            if message.label == "finish":
                return
            patch = message.payload
            verdict = (await reviewing.run(f"Task: {patch.task}\n{patch.code}")).output.strip()
            if verdict == "OK" or revision == MAX_REVISIONS:
                break
            await ctx.send("coder", "changes", verdict)
        await ctx.send("coder", "closed")
        await ctx.send("planner", "outcome", Outcome(patch, accepted=verdict == "OK"))


if __name__ == "__main__":
    for outcome in app.run():
        print(f"{'accepted' if outcome.accepted else 'rejected'}: {outcome.patch.task}\n{outcome.patch.code}")
