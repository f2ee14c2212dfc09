"""A pool in which the free worker takes the next item. Each score reaches the output file exactly once."""

import os
from dataclasses import dataclass, field

import rekindle

POISON = 3


@dataclass
class Job:
    output: str
    """A file that does not exist yet."""
    items: int = 100


@dataclass
class Summary:
    rows: int = 0
    bytes: int = 0
    dead_letters: list[int] = field(default_factory=list)


def score(item: int) -> int:
    """Stands in for a model. It raises for one item."""
    return 1000 // (item - POISON)


def write(path: str, offset: int, line: bytes) -> None:
    """A repeated call writes the same bytes to the same place, so it is idempotent where an append is not."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o666), "wb", buffering=0) as file:
        file.seek(offset)
        file.write(line)
        os.fsync(file.fileno())


app = rekindle.App("scoring")


@app.role("writer")
async def writer(ctx: rekindle.Context, job: Job) -> Summary:
    summary: Summary = ctx.restored or Summary()
    async for message in ctx.collect("worker", {"row": tuple[int, int], "failed": rekindle.Failure}):
        if message.label == "failed":
            summary.dead_letters.append(message.payload.message.payload)
        elif message.label == "row":
            line = b"%d,%d\n" % message.payload
            await ctx.step("write", write, job.output, summary.bytes, line, idempotent=True)
            summary.rows, summary.bytes = summary.rows + 1, summary.bytes + len(line)
        await ctx.checkpoint(summary)
    return summary


@app.role("reader")
async def reader(ctx: rekindle.Context, job: Job) -> None:
    await ctx.dispatch("worker", range(job.items))


@app.role("worker", count=4)
async def worker(ctx: rekindle.Context) -> None:
    while True:
        await ctx.checkpoint()
        message = await ctx.receive("reader", int)
        if message.label == "stop":
            return await ctx.send("writer", "stop")
        row = message.payload, score(message.payload)
        # The first worker is ten times slower than the others, and so gets a tenth as many items.
        await ctx.sleep(0.1 if ctx.index == 1 else 0.01)
        await ctx.send("writer", "row", row)
        await ctx.send("reader", "ready")
