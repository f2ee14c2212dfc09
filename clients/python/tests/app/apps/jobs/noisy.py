"""A planner that is not deterministic, a coder that consumes its plans, and an auditor that only supplies the goal."""

import asyncio
import os
import random
from pathlib import Path

import rekindle

app = rekindle.App("noisy", evict_after=0, on_orphan="report")


def note(directory, line):
    with open(Path(directory) / "effects", "a") as file:
        file.write(line + "\n")


def reserve(directory, plan):
    note(directory, f"reserve {plan} {rekindle.idempotency_key()}")
    return plan


def release(plan, directory, _):
    note(directory, f"release {plan}")


def mail(directory, text):
    note(directory, f"mail {text}")


@app.role("planner", deterministic=False, hosting="process")
async def planner(ctx, job: dict):
    directory, plans = job["directory"], ctx.restored or []
    note(directory, f"start planner {len(plans)}")
    while len(plans) < 3:
        await ctx.checkpoint(plans)
        await ctx.receive("auditor")
        plan = random.randrange(1 << 40)
        await ctx.send("coder", "task", plan)
        assert (await ctx.receive("coder")).payload == plan
        await ctx.output(plan)
        if len(plans) == 1 and not os.path.exists(marker := f"{directory}/crashed"):
            Path(marker).touch()
            await ctx.step("wait", asyncio.sleep, 0, idempotent=True)
            os._exit(1)
        plans.append(plan)
    return plans


@app.role("coder", hosting="process")
async def coder(ctx, job: dict):
    directory = job["directory"]
    note(directory, "start coder")
    for round in range(3):
        plan = (await ctx.receive("planner")).payload
        await ctx.step("reserve", reserve, directory, plan, compensate=release)
        await ctx.step("mail", mail, directory, plan if job.get("mails_plan") else round)
        await ctx.send("planner", "done", plan)


@app.role("auditor", hosting="process")
async def auditor(ctx, job: dict):
    note(job["directory"], "start auditor")
    for _ in range(3):
        await ctx.send("planner", "goal")
