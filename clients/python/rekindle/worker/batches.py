"""Requests that several messages of a family answer."""

from __future__ import annotations

import asyncio
from json.encoder import encode_basestring_ascii as quote
from typing import TYPE_CHECKING, Literal

from .introspection import Answer

if TYPE_CHECKING:
    from .instance import Instance
    from .mailbox import Delivery


async def receive(instance: Instance, family: str, take: Literal["each", "available"]) -> list[Delivery]:
    """Returns the messages that answer one request. A call that is cancelled leaves its request to the next one."""
    mailbox = instance.mailbox
    abandoned = (
        it for it in mailbox.batches.values() if it.answer.cancelled() and (it.family, it.take) == (family, take)
    )
    batch = next(abandoned, None)
    if batch is None:
        request = instance.request("receive", f',"from":{quote(family)},"take":"{take}"')
        batch = mailbox.open_batch(request, family, take, Answer(loop=instance.loop))
    else:
        batch.answer = Answer(loop=instance.loop)
    if not batch.is_complete:
        try:
            await batch.answer
        except asyncio.CancelledError:
            instance.note_cancelled_call()
            batch.answer = Answer(loop=instance.loop)
            batch.answer.cancel()
            raise
    del mailbox.batches[batch.request]
    return batch.messages
