"""Workflows that follow a script, so that a release's log has each decision of the ledger.

A script is a list of words, and the part after `|` replaces it after the first incarnation. A step is `KIND` or `KIND:FAULT`.
"""

import asyncio
import time
from contextlib import suppress
from typing import Any

import rekindle

# Every release that runs the scripts gives them the same rules and settings.
app = rekindle.App(
    "plans",
    keep="36500d",
    claim_timeout="100ms",
    max_restarts=2,
    commit="pipelined",
    on_change="pause",
    on_orphan="pause",
    environment={"_REKINDLE_JOURNAL_EDITION": "2"},
)
attempted: set[str] = set()


def act(call: str, reference: str) -> object:
    """Only the first attempt has the fault, except for `broken`."""
    is_first = call not in attempted
    attempted.add(call)
    match call.partition(":")[2]:
        case "unsure" if is_first:
            raise rekindle.OutcomeUnknown("no reply")
        case "broken":
            raise rekindle.OutcomeUnknown("no reply")
        case "raise" if is_first:
            raise ConnectionRefusedError("refused")
        case "late" if is_first:
            time.sleep(2)
    return call


def undo(receipt: object) -> None:
    """There is no outside world to restore."""


KINDS: dict[str, dict[str, Any]] = {
    "debit": {},
    "post": {"idempotent": True},
    "book": {"compensate": undo},
    "rent": {"idempotent": True, "compensate": undo},
    "order": {"unknown": act, "compensate": undo},
    "insist": {"idempotent": True, "compensate": undo, "retry": 2},
}


async def follow(ctx: rekindle.Context, script: str) -> None:
    words = script.split("|")[0 if ctx.incarnation == 1 else -1].split()
    start, reference = ctx.restored or (0, "")
    for position, word in enumerate(words[start:], start):
        match word:
            case "draw":
                reference = str(ctx.uuid())
            case "save":
                await ctx.checkpoint((position + 1, reference))
            case "wait":
                await ctx.signal("approve", about="the plan", timeout="1h")
            case "sleep":
                await ctx.sleep("10ms")
            case "child":
                await ctx.call("plans.steady", "post")
            case "start":
                await ctx.start("plans.steady", "wait")
            case "crash":
                raise RuntimeError("the plan is lost")
            case "fail":
                raise rekindle.TerminalError("declined")
            case _:
                await asyncio.gather(*(step(ctx, call, reference) for call in word.split("+")))


async def step(ctx: rekindle.Context, call: str, reference: str) -> None:
    kind, _, fault = call.partition(":")
    timeout = 0.5 if fault == "late" else None
    with suppress(rekindle.OutcomeUnknown, rekindle.StepTimeout, ConnectionError):
        await ctx.step(kind, act, f"{ctx.session} {call}", reference, timeout=timeout, **KINDS[kind])


app.workflow(name="steady", checkpoint_every=1)(follow)
app.workflow(name="wavering", checkpoint_every=1, deterministic=False, abort_timeout="1s")(follow)
