"""Test workflows that show which UUIDs and idempotency keys a role gets after a rollback.

It adds words to those of `ledger.py`: `draw` makes the UUID that the following steps get, and `wait` waits for the
signal `go`. `rent` is a reversible step that does not read its idempotency key, and `insist` pauses the session if it
fails. In `pool`, the lead fails during a member's step, and gives the item to the other member.
"""

from job import Job
from ledger import STEPS, perform, undo

import rekindle


@rekindle.step(idempotent=True, compensate=undo)
def rent(job: Job, effect: str) -> tuple[Job, str]:
    job.record(effect)
    return job, effect


async def draw(ctx: rekindle.Context, job: Job) -> None:
    script, reference = ctx.restored or (job.value, "")
    for at, word in enumerate(script):
        if word == "draw":
            reference = str(ctx.uuid())
        elif word == "crash":
            job.crash_point("role")
        elif word == "save":
            await ctx.checkpoint((script[at:], reference))
        elif word == "wait":
            await ctx.signal("go")
        elif word == "insist":
            await ctx.step(word, perform, job, f"{word}:!", idempotent=True, retry=rekindle.Retry(attempts=1, then="pause"))
        elif word == "rent":
            await rent(job, f"rent:{reference}")
        else:
            await STEPS[word](job, f"{word}:{reference}")


async def lead(ctx: rekindle.Context, job: Job) -> None:
    member = "hand[1]" if job.first_time("started") else "hand[2]"
    await ctx.send(member, "item", 1)
    await job.wait_for("paying")
    if job.first_time("failed"):
        raise RuntimeError("the lead fails")
    job.first_time("reassigned")
    await ctx.receive(member)
    await ctx.send("hand[*]", "stop")


@rekindle.step(idempotent=True)
async def pay(job: Job) -> None:
    job.record(f"pay {rekindle.idempotency_key()}")
    job.first_time("paying")
    await job.wait_for("reassigned")
    job.crash_point("step")


async def hand(ctx: rekindle.Context, job: Job) -> None:
    while (await ctx.receive("lead")).label == "item":
        await pay(job)
        await ctx.send("lead", "ready")


def declare(app: rekindle.App) -> None:
    app.workflow(name="drawing", deterministic=False, on_orphan="pause")(draw)
    app.workflow(name="replaying", checkpoint_every=1)(draw)
    pool = app.add_protocol("pool", "keys.scr", on_orphan="pause")
    pool.role("lead", deterministic=False)(lead)
    pool.role("hand", count=2)(hand)
