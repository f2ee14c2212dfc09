"""A pool of workers counts the words of texts. Whichever worker is free takes the next text.

    python app.py                                             # one session, which is kept in .rekindle/
    rekindle run app.py --input '["a b", "c"]' --size worker=8
    rekindle test app.py                                      # crashes each role at each event
    rekindle deploy app.py                                    # to the cluster in REKINDLE_ENDPOINTS
"""

import logging

import rekindle

app = rekindle.App("my-app", protocol="protocol.scr")

SAMPLE = ["one fish", "two fish", "red fish and blue fish", "this one has a little star", "say what a lot of fish"]


@app.role("writer")
async def writer(ctx: rekindle.Context) -> dict[str, int]:
    """As the first role, it returns the session's result."""
    totals = {"texts": 0, "words": 0, "failed": 0}
    async for message in ctx.collect("worker"):
        if message.label == "row":
            totals["texts"] += 1
            totals["words"] += message.payload
        elif message.label == "failed":
            totals["failed"] += 1
            logging.warning("%s gave up: %s", message.sender, message.payload)
    return totals


@app.role("reader")
async def reader(ctx: rekindle.Context, texts: list[str] = SAMPLE) -> None:
    await ctx.dispatch("worker", texts)


@app.role("worker", count=4)
async def worker(ctx: rekindle.Context) -> None:
    while True:
        # The worker keeps nothing between items, so after a crash it resumes here.
        await ctx.checkpoint(None)
        message = await ctx.receive("reader")
        if message.label == "stop":
            return await ctx.send("writer", "stop")
        await ctx.send("writer", "row", count_words(message.payload))
        await ctx.send("reader", "ready")


def count_words(text: str) -> int:
    """Your work goes here. If it has side effects or is not deterministic, call it through `ctx.step`."""
    return len(text.split())


if __name__ == "__main__":
    print(app.run(input=SAMPLE))
