"""A child whose arguments are not recorded."""

import telemetry  # noqa: F401

import rekindle

app = rekindle.App("label", protocol="observed.scr", global_protocol="Solo", record_arguments=False)
app.external("log")


async def measure(text: str) -> int:
    return len(text)


@app.role("main")
async def main(ctx, customer: str):
    size = await ctx.step("print", measure, customer, idempotent=True)
    await ctx.send("log", "done", customer)
    return size
