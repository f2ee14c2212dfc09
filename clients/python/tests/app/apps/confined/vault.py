"""Workflows that leak a secret in every way, and that read their limits."""

import logging
import os
import resource
import sys

import rekindle

app = rekindle.App("vault", max_restarts=0)


def echo(token: str) -> dict[str, object]:
    return {"text": f"Bearer {token}", "raw": token.encode()}


def reject(token: str) -> None:
    raise ValueError(f"{token} is rejected")


@app.workflow(secrets={"TOKEN": {"env": "VAULT_TOKEN"}})
async def leak(ctx: rekindle.Context) -> list[object]:
    token = os.environ["TOKEN"]
    print("printed", token, flush=True)
    logging.warning("logged %s", token)
    echoed = await ctx.step("echo", echo, token)
    try:
        await ctx.step("reject", reject, token)
    except ValueError as error:
        return [echoed == echo(token), str(error) == f"{token} is rejected", token[::-1]]
    return []


@app.workflow(secrets={"TOKEN": {"env": "VAULT_TOKEN"}}, checkpoint_every=1)
async def remember(ctx: rekindle.Context) -> bool:
    token = os.environ["TOKEN"]
    stars = "*" * len(token)
    saved = ctx.restored or await ctx.step("echo", echo, f"{stars} {token}")
    await ctx.checkpoint(saved)
    await ctx.signal("continue")
    return bool(saved == echo(f"{stars} {token}"))


@app.workflow(secrets={"TOKEN": {"env": "VAULT_TOKEN"}})
async def tell(ctx: rekindle.Context, how: str) -> str:
    token = os.environ["TOKEN"]
    if how == "output":
        await ctx.output(token)
    elif how == "child":
        await ctx.call(complain, token)
    return token


@app.workflow
async def complain(ctx: rekindle.Context, field: str) -> None:
    raise rekindle.TerminalError(f"missing {field}")


@app.workflow(secrets=["VAULT_TOKEN"])
async def quote(ctx: rekindle.Context) -> None:
    raise rekindle.TerminalError(f"{os.environ['VAULT_TOKEN']} is rejected")


@app.workflow
async def ask(ctx: rekindle.Context) -> bool:
    field = os.environ["PARTITION_KEY"]
    try:
        await ctx.call(complain, field)
    except rekindle.SessionFailed as error:
        return f"missing {field}" in str(error)
    return False


@app.workflow(secrets=["VAULT_TOKEN"])
async def fail(ctx: rekindle.Context) -> None:
    raise RuntimeError(f"raised {os.environ['VAULT_TOKEN']}")


@app.workflow
async def die(ctx: rekindle.Context) -> None:
    print("inherited", os.environ["VAULT_TOKEN"], file=sys.stderr, flush=True)
    os._exit(3)


@app.workflow(secrets=["VAULT_ABSENT"])
async def lack(ctx: rekindle.Context) -> None:
    pass


@app.workflow(memory="3GiB", open_files=77)
async def limited(ctx: rekindle.Context) -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


@app.workflow(memory="400MiB")
async def greedy(ctx: rekindle.Context) -> int:
    return len(b"x" * (600 << 20))


@app.workflow
async def unlimited(ctx: rekindle.Context) -> int:
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]
