"""The steps of plans, which write the ledger. `../generator/oracle/evidence.py` lists its events."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import sqlite3
import threading
from dataclasses import dataclass
from email.message import Message
from typing import Any
from urllib.error import HTTPError

from world import World

import rekindle

TIMEOUT = 0.3
_DELAY = 0.5
_RELEASE_POLL_INTERVAL = 0.05


async def _delay_despite_cancellation() -> None:
    """Like a request that is already on its way."""
    delay = asyncio.ensure_future(asyncio.sleep(_DELAY))
    while not delay.done():
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.shield(delay)


async def _crash_once(world: World, id: int) -> None:
    if world.is_among_first(1, "crash", id):
        life = world.request_kill(asyncio.get_running_loop())
        try:
            await life.survived.wait()
        except asyncio.CancelledError:
            if life.fault != "cut":
                raise
        if life.fault == "cut":
            await _delay_despite_cancellation()
            world.note("late step", id)


async def halt(world: World, id: int, moment: str) -> None:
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


class SoldOut(Exception):
    """A class of the app, which needs no declaration."""


ERRORS: dict[str, type[Exception]] = {
    "": ConnectionRefusedError,
    "own": SoldOut,
    "skip": rekindle.NotExecuted,
    "bug": KeyError,
    "unique": sqlite3.IntegrityError,
}


class _Unstorable:
    def __init__(self, receipt: str) -> None:
        self.receipt, self.lock = receipt, threading.Lock()

    def __str__(self) -> str:
        return self.receipt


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
    trouble: str | None
    troubles: int
    retries: int
    undo_errors: int
    error: str = ""
    is_lost_early: bool = False

    async def buy(self) -> Any:
        """Has an effect."""
        return await self._perform("buy")

    async def sell(self) -> Any:
        """Has another effect with the same arguments."""
        return await self._perform("sell")

    async def look_up(self) -> str:
        """Finds an effect by its idempotency key."""
        if self.is_traced:
            self.world.note("lookup", self.id)
        for receipt in self.world.values("effect", self.id):
            if receipt.endswith(rekindle.idempotency_key()):
                self.world.note("return", self.id, receipt)
                return str(receipt)
        raise rekindle.NotExecuted

    def _receipt(self, function: str) -> str:
        request = f"{self.request}|{function}"
        key = hashlib.sha256(request.encode()).hexdigest()[:16] if "urn:uuid:" in request else rekindle.idempotency_key()
        return f"{request}|{key}" + (f"-{os.getpid()}" if self.is_traced and self.is_read else "")

    def _failure(self, receipt: str) -> Exception:
        if self.trouble != "lost":
            self.world.note("raised", self.id, receipt)
        if self.error.isdigit():
            return HTTPError("/orders", int(self.error), "failed", Message(), None)
        return ConnectionResetError(self.id) if self.trouble == "lost" else ERRORS[self.error](str(self.id))

    async def _perform(self, function: str) -> Any:
        world, receipt = self.world, self._receipt(function)
        await self._reach("before")
        trouble = self.trouble if world.is_among_first(self.troubles, "trouble", self.id) else None
        is_last = rekindle.step_attempt() > self.retries
        if trouble == "refuse" or (trouble == "lost" and self.is_lost_early):
            raise self._failure(receipt)
        # A provider answers a known key as it did before.
        if trouble == "decline" and receipt not in world.values("effect", self.id):
            raise rekindle.TerminalError("declined")
        if trouble == "late":
            world.note("sent", self.id)
            await _delay_despite_cancellation()
        world.note("effect", self.id, receipt)
        match trouble:
            case "reset" | "lost":
                raise self._failure(receipt)
            case "hang":
                await asyncio.Event().wait()
            case "late":
                world.note("arrived", self.id)
                if is_last:
                    return receipt
            case "unstorable":
                return _Unstorable(receipt)
            case "slow":
                await asyncio.sleep(_DELAY)
        await self._reach("after")
        await self._reach("seen")
        world.note("return", self.id, receipt)
        return receipt

    async def undo(self, receipt: str) -> None:
        """Compensates an effect."""
        if self.world.is_among_first(self.undo_errors, "undo error", self.id):
            raise ConnectionRefusedError(self.id)
        self.world.note("undo", self.id, str(receipt))
        await self._reach("undo")

    async def _reach(self, moment: str) -> None:
        if self.crash == moment:
            await _crash_once(self.world, self.id)
        if self.halt == moment:
            await halt(self.world, self.id, moment)


async def undo(receipt: str, call: Call) -> None:
    """The compensation of a step that has its call as an argument."""
    await call.undo(receipt)
