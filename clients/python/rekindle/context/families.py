"""Implements `ctx.gather`, `dispatch`, `size` and the other calls for a family: numbered copies of a role, such as `trainer[3]`."""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Iterable
from typing import Any, TypeVar, overload

from .. import pools
from ..errors import UsageError
from ..message import Message, family_of, member_index, names_several
from .checkpoints import Checkpoints
from .messages import Messages, to_message

T = TypeVar("T")


class Families(Messages, Checkpoints):
    """The part of `Context` for members of a family, and for the roles that talk to one."""

    __slots__ = ()

    @property
    def index(self) -> int:
        """The role's index in its family, from 1.

        Raises:
            UsageError: The role is not a member of a family.
        """
        index = member_index(self.role)
        if index is None:
            raise UsageError(f"role `{self.role}` is not a member of a family, so it has no index")
        return index

    @property
    def joined(self) -> bool:
        """Whether a resize or upgrade added the role. It then starts at the head of the loop, without state."""
        return bool(self._run.start.get("joined"))

    def size(self, family: str | None = None) -> int:
        """The number of members of a family, by default of the role's own. After a resize the roles restart with it."""
        families = self._run.start.get("families", {})
        name = family_of(self.role if family is None else family)
        if name not in families:
            known = ", ".join(f"`{name}`" for name in families) or "none"
            raise UsageError(f"`{name}` is not a family of the protocol; its families are: {known}")
        size: int = families[name]["size"]
        return size

    @overload
    async def gather(self, family: str, type: type[T]) -> list[Message[T]]: ...
    @overload
    async def gather(self, family: str, type: Any = None) -> list[Message[Any]]: ...
    async def gather(self, family: str, type: Any = None) -> list[Message[Any]]:
        """Returns one message from each member of a family, in the order of their indices, so sums are reproducible.

        Where the protocol has a quorum, returns the first messages that make it up; the others are discarded.
        """
        run = self._enter("gather", while_cancelled=False)
        self.size(family)
        messages = [to_message(it, type) for it in await run.receive_batch(family_of(family), "each")]
        return sorted(messages, key=lambda message: message.index or 0)

    async def ask(self, to: str, label: str, payload: Any = None, type: Any = None) -> Any:
        """Calls `send`, and then `receive` for the reply, or `gather` if `to` is a family such as `trainer[*]`.

        Args:
            type: The annotation that decodes a reply's payload, or a dict of annotations by label.

        Returns:
            The `Message`. For a family, a list of them in the order of the members.
        """
        await self.send(to, label, payload)
        if names_several(to, self._run.start.get("families", ())):
            return await self.gather(to, type)
        return await self.receive(to, type)

    async def dispatch(
        self,
        family: str,
        items: Iterable[Any] | AsyncIterable[Any],
        type: Any = None,
        *,
        state: Any = ...,
        label: str | None = None,
    ) -> list[Message[Any]]:
        """Sends each item to whichever member of a pool is free, then tells all members to stop.

        Args:
            family: The pool. The protocol supplies the labels.
            items: Must yield the same items on replay. After a checkpoint, those already sent are skipped. A
                synchronous generator is read one item ahead, while all members are busy.
            type: Decodes the replies.
            state: `dispatch` checkpoints by itself if it is the role's first call. Otherwise pass the state with which
                the role returns to this call, as to `checkpoint`.
            label: The label of the items, if the role feeds several pools of this family.

        Returns:
            The members' replies that have a payload, in the order of the items, each with the index of its `item`. It
            saves no checkpoint once it has one. The item of a member that crashes goes to another member, once. If that
            fails too, the item's reply has the label `crash`.

        Raises:
            UsageError: The items differ from those before a restart, or every member has ended and items remain.
        """
        run = self._enter("dispatch", while_cancelled=False)
        return await pools.dispatch(self, run, family_of(family), items, type=type, state=state, label=label)

    async def collect(self, family: str, type: Any = None) -> AsyncIterator[Message[Any]]:
        """Yields the messages of a family's members as they arrive, up to and including the last one of each lane."""
        self.size(family)
        name, mailbox = family_of(family), self._run.mailbox
        while True:
            run = self._enter("collect", while_cancelled=False)
            # Waiting messages are kept where they prevent a checkpoint, because the agent counts them as received.
            if (delivery := mailbox.take(name)) is None:
                mailbox.unclaimed += await run.receive_batch(name, "available")
                continue
            if not delivery[0].get("last"):
                yield to_message(delivery, type)
                continue
            # A role that resumed from a checkpoint in this round would come back here and wait for another message.
            run.checkpoint.holds += 1
            try:
                yield to_message(delivery, type)
            finally:
                run.checkpoint.holds -= 1
            return
