"""Implements the methods of `Context` that send and receive messages between roles, such as `send`, `receive` and `messages`."""

from __future__ import annotations

import asyncio
import hashlib
import json
from collections.abc import AsyncIterator, Awaitable, Mapping, Sequence
from datetime import datetime
from functools import partial
from json.encoder import encode_basestring_ascii as quote
from typing import TYPE_CHECKING, Any, TypeVar, overload

from .. import callbacks, codecs
from ..allowed import AllowedMessages, describe
from ..codecs import plain
from ..durations import Duration
from ..errors import Timeout, UsageError
from ..masking import marked
from ..message import Message
from ..worker.replay import places
from ..worker.transport.introspection import Answer
from .base import Base

if TYPE_CHECKING:
    from ..codecs.envelope import Part
    from ..worker.replay.mailbox import Delivery
    from ..worker.transport.grant import Send

T = TypeVar("T")


class Messages(Base):
    """The part of `Context` that talks to one other role at a time."""

    __slots__ = ()

    async def send(self, to: str, label: str, payload: Any = None) -> None:
        """Sends a message to a role, to a member such as `trainer[3]`, or to all of `trainer[*]`.

        Waits only if the receiver is far behind.

        Raises:
            PayloadError: The payload cannot be encoded or exceeds 256 MiB.
        """
        encoded = codecs.check_size(plain.encode_message(payload), "the message", codecs.MESSAGE_BYTES)
        await self._send_encoded(to, label, encoded)

    async def link(self, to: str, label: str, payload: Any = None) -> str:
        """Sends a question to an external role, and returns a secret URL through which that role can answer it.

        The page shows the payload, and offers the labels that the protocol allows. Hand out the URL in a step, and
        then `receive` the answer.

        Raises:
            UsageError: The address of the HTTP API is not known.
        """
        run = self._enter("link", while_cancelled=False)
        if not (isinstance(to, str) and isinstance(label, str)):
            raise UsageError("the receiver and the label must be strings, as in `ctx.link(to, label, payload)`")
        encoded = codecs.check_size(plain.encode_question(payload), "the message", codecs.MESSAGE_BYTES)
        if type(encoded[1]) is plain.VaryingParts:
            raise UsageError(
                "the question has a value whose codec gives another encoding each time, so each replay would make "
                "another link\nhint: leave that value out, or pass an id in its place"
            )
        answers = (edge for edge in run.position.answers(to, label) if edge.payload)
        form = callbacks.answer_forms({edge.label: describe(run.role, edge).type for edge in answers})
        run.progress.note_call()
        digest = hashlib.sha256(f"{to}/{label}/".encode() + codecs.join(encoded)[1]).hexdigest()
        address = callbacks.new_address(run, f"/{digest}")
        url = address.url
        opening = {"type": "callback", "token": address.token, "key": address.key, "public_url": address.base}

        def write(header: str, parts: Sequence[Part]) -> None:
            # The link is for the next message, so no send of another task may come between the two frames.
            run.link.write(json.dumps(opening | {"link": {"to": to, "label": label, "form": form}}))
            run.link.write(header, parts)

        await self._send_encoded(to, label, encoded, write)
        return url

    def _send_encoded(self, to: str, label: str, encoded: codecs.Encoded, write: Send | None = None) -> Awaitable[None]:
        run = self._enter("send", while_cancelled=False)
        try:
            fields = f'"type":"send","to":{quote(to)},"label":{quote(label)}'
        except TypeError:
            raise UsageError(
                "the receiver and the label must be strings, as in `ctx.send(to, label, payload)`, "
                f"but have the types `{type(to).__name__}` and `{type(label).__name__}`"
            ) from None
        if type(encoded[1]) is plain.VaryingParts:
            fields += plain.digest_field(encoded)
        if run.progress.replayed_sends:
            run.progress.replayed_sends -= 1
            if place := places.caller():
                fields += f',"place":{quote(place)}'
        run.progress.note_call()
        run.position.note_send(to, label)
        if run.recorded.is_replaying:
            run.recorded.note_send(to)
        if run.lineage.originals:
            run.lineage.note_send(to)
        return run.credit.emit(fields, (marked(*encoded), encoded[1]), run.tasks.is_concurrent, write)

    def allowed(self) -> AllowedMessages:
        """Returns the messages that the protocol lets the role send now, with the JSON schemas of their payloads.

        Raises:
            UsageError: The role is in the lanes of a `par` or of a family.
        """
        run = self._enter("allowed")
        return AllowedMessages(describe(run.role, edge) for edge in run.position.sends())

    @overload
    async def receive(
        self, from_: str | None, type: type[T], *, timeout: Duration | datetime | None = None
    ) -> Message[T]: ...
    @overload
    async def receive(self, *, type: type[T], timeout: Duration | datetime | None = None) -> Message[T]: ...
    @overload
    async def receive(
        self, from_: str | None = None, type: Any = None, *, timeout: Duration | datetime | None = None
    ) -> Message[Any]: ...
    async def receive(
        self, from_: str | None = None, type: Any = None, *, timeout: Duration | datetime | None = None
    ) -> Message[Any]:
        """Returns the next message. A call that is cancelled or times out loses no message.

        Args:
            from_: The sender, or a family as `trainer[*]`. Default: any role that the protocol allows.
            type: The annotation that decodes the payload, or a dict of annotations by label.
            timeout: A durable limit on the wait: a duration, or an aware `datetime`.

        Raises:
            Timeout: No message arrived within `timeout`.
        """
        run = self._enter("receive", while_cancelled=False)
        if from_ is not None and not isinstance(from_, str):
            raise UsageError(
                f"the first argument of `ctx.receive` is the sender's name, not {from_!r}; pass a type as `type=`"
            )
        if isinstance(type, str):
            raise UsageError(
                f"`ctx.receive` cannot wait for the label {type!r}: its second argument is the payload's type; "
                "check the `label` of the message that it returns"
            )
        timer = None if timeout is None else self._start_timer("receive", timeout)[0]
        delivery = run.mailbox.take(from_) if run.mailbox.unclaimed else None
        try:
            if delivery is None:
                answer = self._request_message(from_, timer)
                header, body = await answer
            else:
                header, body = delivery
        except asyncio.CancelledError:
            run.tasks.note_cancelled_call()
            if answer.done() and not answer.cancelled() and answer.exception() is None:
                run.mailbox.put_back(answer.result())
            raise
        finally:
            if timer is not None:
                timer.cancel()
        if type is None:
            return Message(header["from"], header["label"], header.get("content_type", ""), body)
        return to_message((header, body), type)

    @overload
    def messages(self, from_: str | None, type: type[T], *, until: str | None = None) -> AsyncIterator[Message[T]]: ...
    @overload
    def messages(
        self, from_: str | None = None, type: Any = None, *, until: str | None = None
    ) -> AsyncIterator[Message[Any]]: ...
    def messages(
        self, from_: str | None = None, type: Any = None, *, until: str | None = None
    ) -> AsyncIterator[Message[Any]]:
        """Calls `receive(from_, type)` for each round of an `async for` loop.

        Args:
            until: The label that ends the loop, which does not see that message. Without it,
                the role must wait `on demand` when the session ends.
        """
        return _Incoming(self, from_, type, until)

    def _request_message(self, sender: str | None, timer: Answer | None) -> Answer:
        run = self._run
        mailbox = run.mailbox
        answer = Answer(loop=run.loop)
        if not (mailbox.requests and mailbox.reuse_request(sender, answer)):
            request = run.request("receive", "" if sender is None else f',"from":{quote(sender)}')
            mailbox.requests[request] = (sender, answer)
        if timer is not None:
            run.tasks.is_concurrent = True
            timer.add_done_callback(partial(_expire, answer, sender))
        return answer


class _Incoming(AsyncIterator[Message[Any]]):
    """Not a generator, because the garbage collector would close one in a task that a replay does not repeat."""

    def __init__(self, context: Messages, sender: str | None, type: Any, until: str | None) -> None:
        self._context, self._sender, self._type, self._until = context, sender, type, until

    async def __anext__(self) -> Message[Any]:
        message: Message[Any] = await self._context.receive(self._sender, self._type)
        if message.label == self._until:
            raise StopAsyncIteration
        return message


def _expire(answer: Answer, sender: str | None, timer: asyncio.Future[Any]) -> None:
    if not answer.done() and not timer.cancelled():
        answer.set_exception(Timeout(f"no message from {f'`{sender}`' if sender else 'any role'} arrived in time"))


def to_message(delivery: Delivery, type: Any) -> Message[Any]:
    """Returns a message whose payload decodes as `type`."""
    header, body = delivery
    annotation = dict(type) if type is not None and isinstance(type, Mapping) else type
    return Message(header["from"], header["label"], header.get("content_type", ""), body, annotation)
