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
    await ctx.step("echo", echo, token)
    try:
        await ctx.step("reject", reject, token)
    except ValueError:
        await ctx.output(f"output {token}")
    return [token, token[::-1]]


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
