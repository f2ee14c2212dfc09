"""Implements `ctx.dispatch`, which hands out items to whichever member of a role family is free, and resumes from checkpoints."""

from __future__ import annotations

from collections import deque
from collections.abc import AsyncIterable, Iterable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .errors import UsageError
from .message import Message, member_index
from .worker.replay.checkpoints.progress import NO_STATE
from .worker.replay.checkpoints.sources import Source

if TYPE_CHECKING:
    from .context.families import Families
    from .worker.replay.run import RoleRun
    from .worker.transport import Header


@dataclass
class _Position:
    """What a checkpoint inside `dispatch` saves, with the digest of the items taken."""

    free: deque[str]
    label: str
    active: int = 0
    taken: int = 0
    holding: dict[str, int] = field(default_factory=dict)
    """The number of the item that each busy member has."""
    size: int = 0
    retired: set[str] = field(default_factory=set)
    """The members that have been told to stop, have ended or have crashed. The others are `active`."""
    dead_letters: dict[int, str] = field(default_factory=dict)
    """The member that crashed with each of these items."""
    has_whole_digest: bool = False

    def retire(self, member: str) -> bool:
        """Returns whether the member was active."""
        self.holding.pop(member, None)
        if member in self.retired:
            return False
        self.retired.add(member)
        self.active -= 1
        return True

    def start_at_head(self, family: str, size: int, asks_first: bool) -> None:
        """At the start and after a resize, every lane is at the head of its loop."""
        self.free = deque(() if asks_first else (f"{family}[{index}]" for index in range(1, size + 1)))
        # A member's next request may carry its reply to the item that it got before the resize.
        held = self.holding.items() if asks_first else ()
        self.holding = {member: item for member, item in held if (member_index(member) or 0) <= size}
        self.active = self.size = size
        self.retired = set()


async def dispatch(
    ctx: Families,
    run: RoleRun,
    family: str,
    items: Iterable[Any] | AsyncIterable[Any],
    *,
    type: Any,
    state: Any,
    label: str | None,
) -> list[Message[Any]]:
    """See `Context.dispatch`. `state` is `...` if the caller gave none."""
    size, progress = ctx.size(family), run.progress
    pool = _select(run.start, family, label)
    # A role resumes from its first line, so it may save here only if it knows how to come back.
    is_first = not progress.calls and (progress.dispatching is not None or not progress.checkpoint_calls)
    may_save = state is not ... or is_first
    digest, free, *saved = progress.begin_dispatch() or (0, (), pool["item"])
    position = _Position(deque(free), *saved)
    if position.label != pool["item"]:
        raise UsageError(
            f"the role resumes inside the `ctx.dispatch` of `{position.label}`, but called that of `{pool['item']}`; "
            "pass a `state` with which it skips the pools that have finished"
        )
    if position.size != size:
        position.start_at_head(family, size, pool["asks_first"])
    # A restored role would repeat the calls of the source or of another task, so those end the checkpoints.
    own_calls, source = progress.calls, Source(items)
    if position.taken:
        await source.skip(position.taken, digest, not position.has_whole_digest)
        # The role that saved the checkpoint had come this far.
        source.read_ahead()
    replies: list[Message[Any]] = []
    answered: set[int] = set()

    async def feed_free_members() -> None:
        nonlocal own_calls
        while position.free:
            member = position.free[0]
            item = None if member in progress.crashed else await source.take()
            position.free.popleft()
            own_calls += 1
            if item is None:
                await ctx.send(member, pool["stop"])
                position.retire(member)
                continue
            await ctx._send_encoded(member, pool["item"], item)
            position.holding[member] = position.taken
            position.taken += 1

    def note_crash(member: str) -> None:
        progress.crashed.add(member)
        if (number := position.holding.pop(member, None)) is not None and number not in answered:
            position.dead_letters[number] = member
            run.link.log("error", f"item {number} of `ctx.dispatch` is a dead letter, because `{member}` has crashed")

    await feed_free_members()
    while position.active:
        if source.reads_ahead:
            # This runs after the frames have been written, and before any answer is read.
            run.loop.call_soon(source.read_ahead)
        own_calls += 1
        for header, body in await run.receive_batch(family, "available"):
            sender = header["from"]
            if header.get("content_type") and sender in position.holding:
                replies.append(Message(sender, header["label"], header["content_type"], body, type))
                replies[-1].item = position.holding[sender]
                answered.add(position.holding[sender])
            if header["label"] == "crash":
                note_crash(sender)
            if not header.get("ended"):
                if header.get("ready"):
                    position.free.append(sender)
            elif position.retire(sender) and header.get("ready") and not header.get("last"):
                # A crashed member gets no item, but its lane may have to be ended.
                own_calls += 1
                await ctx.send(sender, pool["stop"])
        if pool["asks_first"]:
            # A resize needs a checkpoint with every lane at the head of its loop, which here is after the sends.
            await feed_free_members()
        if may_save and progress.calls == own_calls and position.active and not replies:
            counts = (position.active, position.taken, position.holding, size, position.retired)
            losses = (position.dead_letters, True)
            progress.dispatching = (source.digest, list(position.free), position.label, *counts, *losses)
            try:
                await ctx.checkpoint(NO_STATE if state is ... else state)
            finally:
                progress.dispatching = None
        await feed_free_members()
    if await source.take() is not None:
        raise UsageError(f"every member of `{family}` has ended after {position.taken} items, and more remain")
    for number, member in position.dead_letters.items():
        replies.append(Message(member, "crash", "", b""))
        replies[-1].item = number
    return sorted(replies, key=lambda reply: reply.item or 0)


def _select(start: Header, family: str, label: str | None) -> dict[str, Any]:
    info, role = start["families"][family], start["role"]
    pools: list[dict[str, Any]] = [info["pool"]] if "pool" in info else info.get("pools", [])
    if not pools:
        raise UsageError(
            f"`ctx.dispatch` needs a loop in which `{role}` chooses between an item and a stop message for each "
            f"`{family}[i]`; the protocol has none"
        )
    selected = [pool for pool in pools if label in (None, pool["item"])]
    if len(selected) != 1:
        problem = "several pools" if selected else f"no pool with the item label `{label}`"
        labels = ", ".join(f"`{pool['item']}`" for pool in pools)
        raise UsageError(f"`{role}` has {problem} over `{family}`; set `label=` to one of: {labels}")
    return selected[0]
