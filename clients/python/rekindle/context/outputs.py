"""Implements `ctx.output` and `ctx.stream`, which emit final and provisional values to a session's clients."""

from __future__ import annotations

import asyncio
from typing import Any

from .. import codecs
from ..codecs import plain
from ..errors import UsageError
from ..worker.steps import current_attempt
from ..worker.transport import loops
from .base import Base


class Outputs(Base):
    """The part of `Context` that emits values to clients."""

    __slots__ = ()

    async def output(self, value: Any) -> None:
        """Emits a value exactly once. Clients see it when no failure can undo it."""
        run = self._enter("output")
        encoded = codecs.check_size(plain.encode_message(value), "the output")
        run.progress.note_call()
        run.recorded.outputs -= 1
        await run.credit.emit('"type":"output"' + plain.digest_field(encoded), encoded, run.tasks.is_concurrent)

    async def stream(self, value: Any) -> None:
        """Emits a provisional value at once, also from inside a step.

        Readers are told if a recovery or retry retracts it.
        """
        run = self._run
        if run.resources.lease is not None and asyncio.get_running_loop() is not run.loop:
            return await loops.run_on(run.loop, lambda: self.stream(value))
        encoded = codecs.check_size(codecs.encode(value), "the streamed value", codecs.LOGGED_BYTES)
        fields = '"type":"stream"'
        if (attempt := current_attempt.get()) is None:
            # The agent does not record it, so it does not show that a restored role has passed its checkpoint.
            self._enter("stream").progress.calls += 1
        elif attempt in self._steps.attempts.open:
            fields += f',"step":{attempt.request}'
        else:
            return
        send = attempt.grant.stream if attempt and attempt.grant else None
        await run.credit.emit(fields, encoded, run.tasks.is_concurrent, send)

    def stream_sync(self, value: Any) -> None:
        """`stream` for a synchronous step, which runs in a thread."""
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            asyncio.run_coroutine_threadsafe(self.stream(value), self._run.loop).result()
        else:
            raise UsageError("`ctx.stream_sync` is for synchronous steps; in a coroutine use `await ctx.stream(value)`")
