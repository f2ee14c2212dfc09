"""The outside world of edited programs. `../generator/edits/sessions.py` lists the events of its ledgers."""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any

from world import World

import rekindle

_THREAD_DURATION = 0.01


def _world() -> World:
    """A child writes to the ledger of its parent."""
    current = rekindle.current()
    assert current is not None
    return World(os.path.join(os.environ["LEDGERS"], current.session.partition(":")[0]), "", "")


def _is_edited() -> bool:
    return bool(_world().values("edit", 0))


def _request(service: str, item: str, amount: int, note: str) -> str:
    return f"{item}|{amount}|{note}||{service}|"


def _begin(request: str, is_flaky: bool) -> str:
    """Returns the receipt. A flaky service refuses the first call with each key."""
    key = str(rekindle.idempotency_key())
    if is_flaky and key not in _world().values("refusal", 0):
        _world().note("refusal", 0, key)
        raise ConnectionRefusedError
    return request + key


def act_in_thread(service: str, item: str, amount: int, note: str, is_flaky: bool = False) -> str:
    """Has an effect, and returns its receipt."""
    receipt = _begin(_request(service, item, amount, note), is_flaky)
    _world().note("effect", 0, receipt)
    return receipt


async def act(service: str, item: str, amount: int, note: str, is_flaky: bool = False) -> str:
    """Like `act_in_thread`, but waits for the kill if the program stops at this request."""
    world, request = _world(), _request(service, item, amount, note)
    receipt = _begin(request, is_flaky)
    point, held = world.values("stop", 0)[0]
    is_held = held == re.sub("=[^|]*", "", request) and not _is_edited()
    if not is_held or point == "after":
        world.note("effect", 0, receipt)
    if is_held:
        world.note("halt", 0, receipt)
        await asyncio.Event().wait()
    return receipt


async def look_up(*_: object) -> str:
    """Finds an effect by its key."""
    for receipt in map(str, _world().values("effect", 0)):
        if receipt.endswith(f"|{rekindle.idempotency_key()}"):
            return receipt
    raise rekindle.NotExecuted


async def undo(receipt: str) -> None:
    """A compensation that needs only the result."""
    _world().note("undo", 0, receipt)


async def refund(receipt: str, item: str, amount: int, note: str) -> None:
    """A compensation that trusts its arguments."""
    *_, service, key = receipt.split("|")
    await undo(_request(service, item, amount, note) + key)


async def keep(kept: list[Any], service: str, item: str, amount: int, note: str, call: Awaitable[Any]) -> None:
    """Adds a request and its outcome to the workflow's result."""
    kept.append([_request(service, item, amount, note), await call])
    _world().note("seen", 0, len(kept))


async def later(rank: int, call: Callable[[], Awaitable[None]]) -> None:
    """Makes the call after work in a thread. The edit reverses the threads' durations."""
    await asyncio.to_thread(time.sleep, _THREAD_DURATION * (3 - rank if _is_edited() else rank))
    await call()


def clock() -> str:
    """A timestamp that advances at the edit."""
    return "time2" if _is_edited() else "time1"


def forever(*request: object) -> Iterator[tuple[object, ...]]:
    """Hides a request in a value that cannot be encoded."""
    while True:
        yield request
