"""Hands out items to whichever member of a family is free."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .errors import UsageError
from .message import Message
from .worker import batches
from .worker.sources import Source

if TYPE_CHECKING:
    from .context import Context
    from .worker.instance import Instance


@dataclass
class _Position:
    """What a checkpoint inside `dispatch` saves."""

    free: deque[str]
    active: int
    taken: int = 0
    holding: dict[str, int] = field(default_factory=dict)
    """The number of the item that each busy member has."""
    size: int = 0


async def dispatch(
    ctx: Context, instance: Instance, family: str, items: Iterable[Any] | AsyncIterable[Any], type: Any, state: Any
) -> list[Message[Any]]:
    """See `Context.dispatch`. `state` is `...` if the caller gave none."""
    size, pool = ctx.size(family), instance.start["families"][family].get("pool")
    if pool is None:
        raise UsageError(
            f"`ctx.dispatch` needs a loop in which `{ctx.role}` chooses between an item and a stop message for each "
            f"`{family}[i]`; the protocol has none"
        )
    progress = instance.progress
    # A role resumes from its first line, so it may save here only if it knows how to come back.
    is_first = not progress.calls and (progress.dispatching is not None or not progress.checkpoint_calls)
    may_save = state is not ... or is_first
    saved = progress.begin_dispatch() or ((), 0)
    position = _Position(deque(saved[0]), *saved[1:])
    if position.size != size:
        # At the start and after a resize, every lane is at the head of its loop.
        members = () if pool["asks_first"] else (f"{family}[{index}]" for index in range(1, size + 1))
        position = _Position(deque(members), size, position.taken, size=size)
    source = Source(items)
    if position.taken:
        await source.skip(position.taken)
        # The role that saved the checkpoint had come this far.
        source.read_ahead()
    replies: list[tuple[int, Message[Any]]] = []
    while True:
        while position.free:
            calls = progress.calls
            member, item = position.free.popleft(), await source.take()
            # A source that runs steps or emits outputs cannot be skipped forward, because that would repeat them.
            may_save &= progress.calls == calls
            if item is None:
                await ctx.send(member, pool["stop"])
                position.holding.pop(member, None)
                position.active -= 1
            else:
                await ctx._send_encoded(member, pool["item"], item)
                position.holding[member] = position.taken
                position.taken += 1
        if not position.active:
            return [message for _, message in sorted(replies, key=lambda reply: reply[0])]
        if source.reads_ahead:
            # This runs after the frames have been written, and before any answer is read.
            instance.loop.call_soon(source.read_ahead)
        for header, body in await batches.receive(instance, family, "available"):
            sender = header["from"]
            if header.get("content_type") and sender in position.holding:
                message: Message[Any] = Message(sender, header["label"], header["content_type"], body, type)
                replies.append((position.holding[sender], message))
            if header.get("ready"):
                position.free.append(sender)
            elif header.get("ended") and position.holding.pop(sender, None) is not None:
                position.active -= 1
        if may_save and not replies:
            progress.dispatching = (list(position.free), position.active, position.taken, position.holding, size)
            try:
                await ctx.checkpoint(None if state is ... else state)
            finally:
                progress.dispatching = None
