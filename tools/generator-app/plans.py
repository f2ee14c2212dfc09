"""Runs the oracle's plans with the Python SDK. `../generator/oracle/` defines the actions and the ledger's events."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from typing import Any

from world import Op, World

import rekindle
from rekindle import Context

# Release 0.3.0 has neither these options nor read-only steps.
_HAS_LEDGER = "on_orphan" in inspect.signature(rekindle.App).parameters
_LATE_DELAY = 0.5
_RELEASE_POLL_INTERVAL = 0.05
_MODES: dict[str, dict[str, Any]] = {
    "replay": {},
    "replay-pipelined": {"commit": "pipelined"},
    "patient": {"claim_timeout": "1h"},
    "report": {"claim_timeout": "200ms"},
    "pause": {"claim_timeout": "200ms", "on_orphan": "pause"},
}


async def _crash_once(world: World, id: int) -> None:
    if world.is_among_first(1, "crash", id):
        life = world.request_kill(asyncio.get_running_loop())
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            if life.fault != "cut":
                raise
            # Like a request that is already on its way, the step continues after the worker has reconnected.
            delay = asyncio.ensure_future(asyncio.sleep(_LATE_DELAY))
            while not delay.done():
                with contextlib.suppress(asyncio.CancelledError):
                    await asyncio.shield(delay)
            world.note("late step", id)


async def _halt(world: World, id: int, moment: str) -> None:
    """Waits for the kill of the agent or, at `seen`, until the agent can commit nothing more."""
    marker = f"{world.path}.struck"
    if os.path.exists(marker):
        return
    world.note("halt", id)
    try:
        if moment != "seen":
            await asyncio.get_running_loop().create_future()
        while not os.path.exists(marker):
            await asyncio.sleep(_RELEASE_POLL_INTERVAL)
    finally:
        world.note("leave", id)


@dataclass(frozen=True)
class Call:
    """A request to the external system. Its methods are the functions of steps."""

    request: str
    world: World
    id: int
    crash: str | None
    halt: str | None
    is_traced: bool
    is_read: bool

    async def buy(self) -> str:
        """Has an effect."""
        return await self._perform("buy")

    async def sell(self) -> str:
        """Has another effect with the same arguments."""
        return await self._perform("sell")

    async def look_up(self) -> str:
        """Finds an effect by its idempotency key."""
        if self.is_traced:
            self.world.note("lookup", self.id)
        for receipt in self.world.values("effect", self.id):
            if receipt.endswith(rekindle.idempotency_key()):
                return str(receipt)
        raise rekindle.NotExecuted

    async def _perform(self, function: str) -> str:
        receipt = f"{self.request}|{function}|{rekindle.idempotency_key()}"
        if self.is_traced and self.is_read:
            receipt += f"-{os.getpid()}"
        await self._reach("before")
        self.world.note("effect", self.id, receipt)
        await self._reach("after")
        await self._reach("seen")
        return receipt

    async def undo(self, receipt: str) -> None:
        """Compensates an effect."""
        self.world.note("undo", self.id, receipt)
        await self._reach("undo")

    async def _reach(self, moment: str) -> None:
        if self.crash == moment:
            await _crash_once(self.world, self.id)
        if self.halt == moment:
            await _halt(self.world, self.id, moment)


async def undo(receipt: str, call: Call) -> None:
    """The compensation of a step that has its call as an argument."""
    await call.undo(receipt)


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
                await _halt(self.world, action["id"], "done")
        return values

    async def _run(self, action: Op) -> Any:
        ctx, world, id = self.ctx, self.world, action["id"]
        subject = f"{id}|{action['argument']}"
        match action["kind"]:
            case "step" | "read":
                return await self._step(action, "")
            case "child":
                job = {"path": world.path, "action": action | {"kind": "step"}, "basis": self._basis_of(action)}
                return await ctx.call("generated-python.errand", job, key=action["name"])
            case "callback":
                callback = ctx.callback()
                return [await self._step(action, callback.url), await callback]
            case "question":
                world.note("wait", id)
                return await ctx.signal("answer", about=subject)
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
                await ctx.send("helper[*]", "work", [action["branches"][0], self.basis])
                own = await replace(self).run_all(action["branches"][1])
                return [(await ctx.gather("helper"))[0].payload, own]
            case "raise" if world.is_among_first(1, "raise", id):
                raise RuntimeError("a planned failure")
        return None

    def _basis_of(self, action: Op) -> str:
        return self.basis if action.get("dependent") else ""

    async def _race(self, durations: list[int]) -> int:
        tasks = [asyncio.ensure_future(self.ctx.sleep(ms / 1000) if ms else self.ctx.signal("never")) for ms in durations]
        done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending:
            task.cancel()
        for task in done:
            task.result()
        return min(map(tasks.index, done))

    async def _step(self, action: Op, url: str) -> str:
        id, recovery, is_bound = action["id"], action["recovery"], action.get("bound")
        request = f"{id}|{action['argument']}|{self._basis_of(action)}|{url}"
        is_read = action["kind"] == "read"
        call = Call(request, self.world, id, action.get("crash"), action.get("halt"), "traced" in action, is_read)
        owner = call if is_bound else Call
        function: Callable[..., Awaitable[str]] = getattr(owner, action["function"])
        arguments = [] if is_bound else [call]
        options: dict[str, Any] = {"idempotent": recovery == "idempotent"}
        if recovery == "lookup":
            options["unknown"] = owner.look_up
        if action.get("reversible"):
            options["compensate"] = call.undo if is_bound else undo
        try:
            if is_read and _HAS_LEDGER:
                receipt: str = await rekindle.step(name=action["name"], readonly=True)(function)(*arguments)
            else:
                receipt = await self.ctx.step(action["name"], function, *arguments, **options)
        except rekindle.OutcomeUnknown:
            self.world.note("unknown", id, f"{call.request}|{action['function']}|")
            return "unknown"
        if call.is_traced:
            self.world.note("seen", id)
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
        values = [*values, [variant, await Task(ctx, world).run_all(round["variants"][variant])]]
        choice = 0
    if plan["ending"] == "fail" and not world.values("fork", 0):
        raise rekindle.TerminalError("the planned ending")
    if plan["shape"] == "pair":
        await ctx.send("helper[*]", "stop")
    return list(values)


async def assist(ctx: Context, job: dict[str, Any]) -> None:
    """The first member runs the actions that it receives."""
    world = World(job["path"], "", "helper")
    while True:
        await ctx.checkpoint()
        message = await ctx.receive("main")
        if message.label == "stop":
            return
        actions, basis = message.payload
        await ctx.send("main", "done", await Task(ctx, world, basis).run_all(actions if ctx.index == 1 else []))


async def errand(ctx: Context, job: dict[str, Any]) -> Any:
    """A child with one step."""
    return (await Task(ctx, World(job["path"], ctx.session, "errand"), job["basis"]).run_all([job["action"]]))[0]


def add_workflows(app: rekindle.App) -> None:
    """Declares a workflow for each shape and mode. No number of kills pauses one."""
    app.workflow(max_restarts=1000, processes=1)(errand)
    for mode, settings in _MODES.items():
        options: dict[str, Any] = {"max_restarts": 1000, "processes": 1, "abort_timeout": "5s"}
        options |= settings if _HAS_LEDGER else {}
        app.workflow(f"solo-{mode}", deterministic=mode.startswith("replay"), **options)(lead)
        pair = app.add_protocol(f"pair-{mode}", "pair.scr", **options)
        pair.role("main", deterministic=mode.startswith("replay"))(lead)
        pair.role("helper", count=1)(assist)
