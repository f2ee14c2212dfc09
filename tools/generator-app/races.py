"""Runs a program of `../generator/replays/programs.py`, and notes the course of each instance."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import json
import os
import random
import secrets
import time
import uuid
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from datetime import datetime, timedelta, timezone
from typing import Any

import rekindle
from rekindle import Context

Op = dict[str, Any]

app = rekindle.App("generated-races", evict_after=0.001, cancel_grace=60)


class Failure(Exception):
    """Ends the operation at the top of its round."""


def _note(path: str, event: str, id: int, value: Any = None, instance: str = "") -> None:
    with open(path, "a") as file:
        file.write(json.dumps([event, id, "", "", value, instance, 0], separators=(",", ":")) + "\n")


def _read_sources() -> str:
    return repr([time.time(), asyncio.get_running_loop().time(), datetime.now(), random.random(), uuid.uuid4()])


def _has_noted(path: str, event: str, id: int) -> bool:
    with open(path) as file:
        return f'["{event}",{id},' in file.read()


async def _act(path: str, id: int, ms: int) -> tuple[str, int]:
    await asyncio.sleep(ms / 1000)
    _note(path, "effect", id, rekindle.idempotency_key())
    return path, id


def _undo(result: tuple[str, int]) -> None:
    _note(result[0], "undo", result[1])


@contextlib.contextmanager
def _checked_timer(deadline: float, expire: Callable[[], None]) -> Iterator[None]:
    """Like a deadline of anyio, it reads the time when it fires, and waits again if that is too early."""
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def check() -> None:
        nonlocal timer
        if loop.time() >= deadline:
            expire()
        else:
            timer = loop.call_at(deadline, check)

    timer = loop.call_at(deadline, check)
    try:
        yield
    finally:
        timer.cancel()


@contextlib.asynccontextmanager
async def _task_group() -> AsyncIterator[asyncio.TaskGroup]:
    """Before Python 3.13, a group that fails leaves its cancellation counted. A timeout around it then raises `CancelledError`."""
    task = asyncio.current_task()
    assert task is not None
    before = task.cancelling()
    try:
        async with asyncio.TaskGroup() as group:
            yield group
    except Exception:
        if task.cancelling() > before:
            task.uncancel()
        raise


class Instance:
    """One run of the workflow's function."""

    def __init__(self, ctx: Context, path: str) -> None:
        self._ctx, self._path, self._id = ctx, path, secrets.token_hex(4)
        self._tasks: list[asyncio.Task[None]] = []

    def note(self, event: str, id: int) -> None:
        """Notes nothing once the instance has been given up, which makes each call of `ctx` raise."""
        with contextlib.suppress(BaseException):
            _ = self._ctx.random
            _note(self._path, event, id, _read_sources() if event == "begin" else None, self._id)

    async def run_round(self, ops: list[Op]) -> None:
        """No task outlives an operation at the top."""
        for op in ops:
            try:
                await self._run_all([op])
            except Exception:
                if op["kind"] == "approval":
                    raise
            while running := [task for task in self._tasks if not task.done()]:
                await asyncio.wait(running)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._tasks.append(task := asyncio.create_task(work))
        task.add_done_callback(lambda ended: ended.cancelled() or ended.exception())
        return task

    async def _run_all(self, ops: list[Op]) -> None:
        for op in ops:
            self.note("begin", op["id"])
            try:
                await self._run(op, op["blocks"], op["ms"] / 1000)
            except (Exception, asyncio.CancelledError) as error:
                self.note("cancel" if isinstance(error, asyncio.CancelledError) else "error", op["id"])
                raise
            self.note("return", op["id"])

    async def _run(self, op: Op, blocks: list[list[Op]], seconds: float) -> None:
        ctx, id = self._ctx, op["id"]
        match op["kind"]:
            case "step":
                undo = _undo if op["variant"] else None
                await ctx.step(f"step-{id}", _act, self._path, id, op["ms"], idempotent=True, compensate=undo)
            case "nap":
                await asyncio.sleep(seconds)
            case "sleep":
                await ctx.sleep(seconds)
            case "unanswered":
                if await ctx.signal(f"signal-{id}", timeout=0.6, default=False) is not False:
                    self.note("answered", id)
            case "signal":
                await self._wait(id, None)
            case "approval":
                async with asyncio.TaskGroup() as group:
                    group.create_task(self._approve(op, seconds))
                    group.create_task(self._crash_once(id))
            case "leave":
                await self._leave(op, seconds)
            case "fail":
                raise Failure
            case "finally":
                try:
                    await self._run_all(blocks[0])
                finally:
                    await self._run_all(blocks[1])
            case "budget":
                await self._spend(op, seconds)
            case "stopwatch":
                began = os.times().elapsed
                await self._run_all(blocks[0])
                if os.times().elapsed - began < seconds:
                    self.note("stray", id)
                    await self._run_all(blocks[1])
            case "guard":
                await self._guard(op, seconds)
            case "group":
                async with _task_group() as group:
                    for block in blocks:
                        group.create_task(self._run_all(block))
            case "wait_for" | "timeout" | "nested" | "deadline" | "poll":
                try:
                    await self._limit(op, blocks, seconds)
                except TimeoutError:
                    self.note("late", id)
                    await self._run_all(blocks[1] if blocks else [])
            case _:
                tasks = [self._spawn(self._run_all(block)) for block in blocks[: 1 if op["kind"] in ("race", "shielded") else None]]
                try:
                    await self._join(op, tasks, seconds)
                finally:
                    for task in tasks:
                        task.cancel()

    async def _limit(self, op: Op, blocks: list[list[Op]], seconds: float) -> None:
        deadline = asyncio.get_running_loop().time() + seconds
        match op["kind"]:
            case "wait_for":
                await asyncio.wait_for(self._spawn(self._run_all(blocks[0])), seconds)
            case "timeout":
                async with asyncio.timeout(seconds + 0.05):
                    await self._run_all(blocks[0])
            case "nested":
                async with asyncio.timeout_at(deadline + 0.05), asyncio.timeout_at(deadline + 0.05):
                    await self._run_all(blocks[0])
            case "deadline":
                async with asyncio.timeout(None) as timeout:
                    with _checked_timer(deadline, lambda: timeout.reschedule(0)):
                        await self._run_all(blocks[0])
            case _:
                async with asyncio.timeout(seconds + 0.05):
                    while True:
                        await self._ctx.step(f"poll-{op['id']}", int, idempotent=True)
                        await asyncio.sleep(0.02)

    async def _spend(self, op: Op, seconds: float) -> None:
        """The second block gets the time that the first has left, which may be none. A third of them race against a sleep."""
        deadline, (first, second) = time.monotonic() + seconds, op["blocks"]
        await self._run_all(first)
        try:
            if op["id"] % 3 == 0:
                task, timer = self._spawn(self._run_all(second)), self._spawn(asyncio.sleep(deadline - time.monotonic()))
                if task not in (await asyncio.wait([task, timer], return_when=asyncio.FIRST_COMPLETED))[0]:
                    self.note("late", op["id"])
                timer.cancel()
                await task
            elif op["variant"]:
                await asyncio.wait_for(self._spawn(self._run_all(second)), deadline - time.monotonic())
            else:
                async with asyncio.timeout(deadline - time.monotonic()):
                    await self._run_all(second)
        except TimeoutError:
            self.note("late", op["id"])

    async def _guard(self, op: Op, seconds: float) -> None:
        """Reads the real wall clock, but only to skip an open timer that is due."""
        due = self._ctx.now() + timedelta(seconds=seconds)
        if _has_noted(self._path, "waited", op["id"]) or due > contextvars.Context().run(datetime.now, timezone.utc):
            waits = [self._ctx.sleep(due), *([self._ctx.signal(f"signal-{op['id']}")] if op["variant"] else [])]
            for loser in (await asyncio.wait(list(map(self._spawn, waits)), return_when=asyncio.FIRST_COMPLETED))[1]:
                loser.cancel()
            self.note("waited", op["id"])
        else:
            self.note("due", op["id"])
        await self._run_all(op["blocks"][0])

    async def _join(self, op: Op, tasks: list[asyncio.Task[None]], seconds: float) -> None:
        is_late = False
        match op["kind"]:
            case "gather":
                await asyncio.gather(*tasks)
            case "race":
                tasks.append(self._spawn(self._ctx.sleep(seconds) if op["variant"] else asyncio.sleep(seconds)))
                await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
                is_late = not tasks[0].done()
                tasks[0].cancel()
            case "wait":
                is_late = bool((await asyncio.wait(tasks, timeout=seconds))[1])
            case "as_completed":
                try:
                    for result in asyncio.as_completed(tasks, timeout=seconds):
                        await result
                except TimeoutError:
                    is_late = True
            case _:
                try:
                    await asyncio.wait_for(asyncio.shield(tasks[0]), seconds)
                except TimeoutError:
                    is_late = True
        if is_late:
            self.note("late", op["id"])
            if op["kind"] in ("race", "shielded"):
                await self._run_all(op["blocks"][1])
            if not op["variant"]:
                await asyncio.wait(tasks)

    async def _leave(self, op: Op, seconds: float) -> None:
        """A task that is late runs to its end, and nothing takes its result."""

        async def work() -> str:
            await self._run_all(op["blocks"][0])
            ended.set()
            return "result"

        task, ended = asyncio.create_task(work()), asyncio.Event()
        try:
            if op["variant"]:
                await asyncio.wait_for(asyncio.shield(task), seconds)
            elif (await asyncio.wait([task], timeout=seconds))[1]:
                raise TimeoutError
        except TimeoutError:
            self.note("late", op["id"])
        await ended.wait()

    async def _wait(self, id: int, timeout: float | None) -> None:
        await self._ctx.signal(f"signal-{id}", timeout=timeout)
        self.note("answered", id)

    async def _approve(self, op: Op, seconds: float) -> None:
        """The cleanup gives the withdrawal the time to be recorded before the role crashes."""
        try:
            await self._wait(op["id"], 3600 if op["variant"] else None)
        finally:
            await asyncio.sleep(seconds)

    async def _crash_once(self, id: int) -> None:
        await self._ctx.step(f"check-{id}", int, idempotent=True)
        if not _has_noted(self._path, "crash", id):
            self.note("crash", id)
            raise MemoryError


@app.workflow
async def races(ctx: Context, job: dict[str, Any]) -> None:
    """Runs the rounds."""
    program, instance = job["program"], Instance(ctx, job["path"])
    for round in range(ctx.restored or 0, len(program["blocks"])):
        if program["variant"]:
            await ctx.checkpoint(round)
        instance.note("round", round)
        await instance.run_round(program["blocks"][round])
