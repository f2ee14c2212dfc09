"""Runs the oracle's plans with the Python SDK. `../generator/oracle/` defines the actions and the ledger's events."""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any
from urllib.error import HTTPError

from calls import ERRORS, TIMEOUT, Call, halt, undo
from world import Op, World

import rekindle
from rekindle import Context

_FAILURES: dict[type[Exception], str] = {
    rekindle.OutcomeUnknown: "unknown",
    rekindle.StepTimeout: "timeout",
    rekindle.PayloadError: "unstorable",
    rekindle.TerminalError: "error",
    ConnectionResetError: "error",
    HTTPError: "error",
    **dict.fromkeys(ERRORS.values(), "error"),
}
_MODES: dict[str, dict[str, Any]] = {
    "replay": {},
    "replay-pipelined": {"commit": "pipelined"},
    "replay-fragile": {"max_restarts": 1},
    "patient": {"claim_timeout": "1h"},
    "report": {"claim_timeout": "200ms"},
    "pause": {"claim_timeout": "200ms", "on_orphan": "pause"},
    "divergent": {"claim_timeout": "200ms"},
}


@dataclass
class Task:
    """Runs actions in order. `basis` is the key in its last receipt."""

    ctx: Context
    world: World
    basis: str = ""

    async def run_all(self, actions: list[Op]) -> list[Any]:
        """Returns the value of each action."""
        values = []
        for action in actions:
            values.append(await self._run(action))
            # A child has a copy of its parent's action.
            if action.get("halt") == "done" and not self.world.session:
                await halt(self.world, action["id"], "done")
        return values

    async def _run(self, action: Op) -> Any:
        ctx, world, id = self.ctx, self.world, action["id"]
        subject = f"{id}|{action['argument']}"
        timeout = action.get("timeout_ms", 0) / 1000 or None
        match action["kind"]:
            case "step" | "read":
                return await self._step(action, ctx.uuid().urn if action.get("drawn") else "")
            case "child":
                job = {"path": world.path, "action": action | {"kind": "step"}, "basis": self._basis_of(action)}
                return await ctx.call("generated-python.errand", job, key=action["name"])
            case "callback":
                callback = ctx.callback()
                return [await self._step(action, callback.url), await callback]
            case "question":
                world.note("wait", id)
                return await ctx.signal("answer", about=subject, timeout=timeout)
            case "expiry":
                world.note("expiry", id)
                return await ctx.signal("silence", timeout=timeout)
            case "approval":
                await ctx.publish(subject)
                world.note("wait", id)
                return await ctx.signal("answer")
            case "publish":
                await ctx.publish(subject)
            case "label":
                ctx.label("subject", subject)
            case "output":
                await ctx.output(subject)
            case "race":
                return await self._race(action["durations"])
            case "gather":
                return await asyncio.gather(*(replace(self).run_all(branch) for branch in action["branches"]))
            case "exchange":
                await ctx.send("helper[*]", "work", [action["branches"][0], self.basis, id, action.get("detour", [])])
                own = await replace(self).run_all(action["branches"][1])
                return [(await ctx.gather("helper"))[0].payload, own]
            case "pool":
                items: list[Any] = [[branch, self.basis, id, []] for branch in action["branches"]]
                return [reply.payload for reply in await ctx.dispatch("helper", items)]
            case "try":
                return await self._try(id, *action["branches"])
            case "raise" if world.is_among_first(1, "raise", id):
                raise RuntimeError("a planned failure")
        return None

    def _basis_of(self, action: Op) -> str:
        return self.basis if action.get("dependent") else ""

    async def _try(self, id: int, body: list[Op], cleanup: list[Op]) -> list[Any]:
        self.world.note("try", id)
        try:
            values = await replace(self).run_all(body)
        finally:
            # A role that leaves its process is unwound by another exception, and runs no step here.
            if isinstance(sys.exc_info()[1], Exception | asyncio.CancelledError | None):
                self.world.note("finally", id)
            cleaned = await replace(self).run_all(cleanup)
        return [values, cleaned]

    async def _race(self, durations: list[int]) -> int:
        tasks = [asyncio.ensure_future(self.ctx.sleep(ms / 1000) if ms else self.ctx.signal("never")) for ms in durations]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        for task in done:
            task.result()
        return min(map(tasks.index, done))

    async def _step(self, action: Op, url: str, repeated: int = 0) -> str:
        id, recovery, is_bound = action["id"], action["recovery"], action.get("bound")
        request = f"{id}|{action['argument']}|{self._basis_of(action)}|{url}"
        is_read = action["kind"] == "read"
        trouble, retries = action.get("trouble"), action.get("retries", 0)
        script = trouble, action.get("troubles", 0), retries, action.get("undo_errors", 0), action.get("error", ""), "is_lost_early" in action
        call = Call(request, self.world, id, action.get("crash"), action.get("halt"), "traced" in action, is_read, *script)
        owner = call if is_bound else Call
        function: Callable[..., Awaitable[str]] = getattr(owner, action["function"])
        arguments = [] if is_bound else [call]
        options: dict[str, Any] = {"idempotent": recovery == "idempotent"}
        if recovery == "lookup":
            options["unknown"] = owner.look_up
        if action.get("reversible"):
            options["compensate"] = call.undo if is_bound else undo
        if retries:
            options["retry"] = rekindle.Retry(attempts=retries + 1, initial=action.get("backoff_ms", 0) / 1000, factor=1)
        if trouble in ("hang", "late"):
            options["timeout"] = TIMEOUT
        if action.get("limited"):
            options |= {"limit": "slot", "limit_key": os.path.basename(self.world.path)}
        try:
            if is_read:
                receipt: str = await rekindle.step(name=action["name"], readonly=True, **options)(function)(*arguments)
            else:
                receipt = await self.ctx.step(action["name"], function, *arguments, **options)
        except tuple(_FAILURES) as error:
            failure = _FAILURES[type(error)]
            if failure in ("error", "timeout") and repeated < action.get("repeats", 0):
                self.world.note("repeat", id)
                return await self._step(action, url, repeated + 1)
            self.world.note(failure, id, f"{request}|{action['function']}|")
            if action.get("uncaught"):
                raise
            return failure
        self.world.note("seen", id, receipt)
        self.basis = receipt.rpartition("|")[2]
        return receipt


async def lead(ctx: Context, job: dict[str, Any]) -> list[Any]:
    """Returns the variant that it has chosen in each round, with its values."""
    world, plan = World(job["path"], "", "main"), job["plan"]
    values, choice = ctx.restored or ([], 0)
    for round in plan["rounds"][len(values) :]:
        if round["saves"] == "choice":
            choice = choice or world.noise(len(values))
        if round["saves"] != "nothing":
            await ctx.checkpoint([values, choice])
        variant = min(choice or world.noise(len(values)), len(round["variants"])) - 1
        world.note("variant", len(values), variant)
        values = [*values, [variant, await Task(ctx, world).run_all(round["variants"][variant])]]
        choice = 0
    if plan["ending"] == "fail" and not world.values("fork", 0):
        world.note("ending", 0, values)
        raise rekindle.TerminalError("the planned ending")
    if plan["shape"] in ("pair", "duo"):
        await ctx.send("helper[*]", "stop")
    return list(values)


async def assist(ctx: Context, job: dict[str, Any]) -> None:
    """Runs the actions that it receives. Outside a pool, only the first member does."""
    world = World(job["path"], "", "helper")
    while True:
        await ctx.checkpoint()
        message = await ctx.receive("main")
        if message.label == "stop":
            return
        actions, basis, id, detour = message.payload
        task = Task(ctx, world, basis)
        if ctx.index != 1 and job["plan"]["shape"] != "pool":
            actions = []
        elif detour and world.is_among_first(1, "detour", id):
            await task.run_all(detour)
            raise RuntimeError("a planned failure")
        await ctx.send("main", "done", await task.run_all(actions))


async def errand(ctx: Context, job: dict[str, Any]) -> Any:
    """A child with one step."""
    return (await Task(ctx, World(job["path"], ctx.session, "errand"), job["basis"]).run_all([job["action"]]))[0]


def add_workflows(app: rekindle.App) -> None:
    """Declares a workflow for each shape and mode. No number of kills pauses one, unless it is fragile."""
    app.workflow(max_restarts=1000, processes=1)(errand)
    for mode, settings in _MODES.items():
        options: dict[str, Any] = {"max_restarts": 1000, "processes": 1, "abort_timeout": "5s"}
        options |= {"on_orphan": "report", "commit": "sync"} | settings
        main: dict[str, Any] = {"deterministic": mode.startswith("replay")}
        if mode == "divergent":
            main = {"on_divergence": "rollback"}
        app.workflow(f"solo-{mode}", **main, **options)(lead)
        for shape, protocol, count in (("pair", "pair.scr", 1), ("duo", "pair.scr", 1), ("pool", "pool.scr", 2)):
            workflow = app.add_protocol(f"{shape}-{mode}", protocol, **options)
            workflow.role("main", **main)(lead)
            workflow.role("helper", count=count, deterministic=shape != "duo")(assist)
