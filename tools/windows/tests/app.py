"""The program that the tests run on both systems. Its arguments are a command and the command's own."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import rekindle
from rekindle import testing

app = rekindle.App("mixed")


@rekindle.step(idempotent=True)
async def shout(text: str) -> str:
    command = [sys.executable, "-c", "print(input().upper())"]
    process = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    output, _ = await process.communicate(text.encode() + b"\n")
    return output.decode().strip()


@rekindle.step(idempotent=True)
def write() -> Path:
    path = Path("out", "report.txt")
    path.parent.mkdir()
    path.write_text(f"written on {sys.platform}")
    return path


@rekindle.step(idempotent=True)
def read(path: Path) -> str:
    if sys.argv[1] == "crash":
        os._exit(9)
    return path.read_text()


@app.workflow(max_restarts=0)
async def greet(ctx: rekindle.Context) -> str:
    return await shout("hello")


@app.workflow
async def report(ctx: rekindle.Context) -> str:
    return await read(await write())


if sys.argv[1] == "replay":
    print(testing.replay(app, sys.argv[2]).verdicts["same"])
elif sys.argv[1] == "test":
    print(testing.run(greet))
else:
    print(app.run(globals()[sys.argv[2]], id="session"))
