"""Sends the starts and waits of a busy asyncio client over one `Batch` stream per connection.

An attempt fails with the error of the unary call, so the same rules decide about its retry.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import math
from collections.abc import Callable
from typing import Any

import grpc

from . import apps_pb2 as pb
from . import rejections

_FIELDS = {"Start": "start", "Wait": "wait"}
_CODES = {code.value[0]: code for code in grpc.StatusCode}
# The largest request, and the size at which a message takes no further call. A node accepts messages of 1 MiB.
_CALL_BYTES = 256 << 10
# A stream pays off only if it is reused. It opens after this many calls in an interval, and closes after an idle one.
_UNARY_CALLS = 16
_INTERVAL_SECONDS = 1.0
# A proxy that buffers requests never passes on the confirmation of a stream.
_OPENING_SECONDS = 2.0
# The node may be upgraded.
_REFUSED_SECONDS = 60.0
# gRPC completes a cancelled RPC on its own thread, offers no way to await that, and logs an error if the loop has closed.
_CANCELLATION_SECONDS = 0.02


def fits(method: str, request: Any) -> bool:
    """Whether a stream can carry this call. A large one would delay the others."""
    return method in _FIELDS and request.ByteSize() <= _CALL_BYTES


class Batcher:
    """Decides when a connection has a stream. `connect` starts the RPC. `refused_at` is that of an earlier connection."""

    def __init__(self, connect: Callable[..., Any], refused_at: float = -math.inf) -> None:
        self._connect = connect
        self._earlier_refusal = refused_at
        self._loop = asyncio.get_running_loop()
        self._stream: _Stream | None = None
        self._interval_end = -math.inf
        self._calls = 0

    async def call(self, method: str, request: Any, timeout: float | None, metadata: Any) -> Any:
        """Returns the reply, or None if the caller must make a unary call instead."""
        if self._stream is None or self._stream.has_ended:
            if not self._should_open():
                return None
            # The stream outlives this call, so it must not inherit the caller's trace or step.
            self._stream = contextvars.Context().run(lambda: _Stream(self._connect(metadata=metadata)))
        return await self._stream.call(_FIELDS[method], request, timeout)

    @property
    def refused_at(self) -> float:
        """When a stream was last refused, or has stopped answering."""
        return self._earlier_refusal if self._stream is None else self._stream.refused_at

    def initial_metadata(self) -> tuple[Any, ...]:
        """The metadata with which the node confirmed the stream."""
        return () if self._stream is None else self._stream.initial_metadata

    async def close(self) -> None:
        """Cancels the calls in flight."""
        if self._stream is not None and self._loop is asyncio.get_running_loop():
            await self._stream.close()

    def _should_open(self) -> bool:
        now = self._loop.time()
        if now < self.refused_at + _REFUSED_SECONDS:
            return False
        if now > self._interval_end:
            self._interval_end = now + _INTERVAL_SECONDS
            self._calls = 0
        self._calls += 1
        return self._calls > _UNARY_CALLS


class _Stream:
    """One RPC. The calls that are made in one iteration of the loop, or during a write, share a message."""

    def __init__(self, rpc: Any) -> None:
        self.has_ended = False
        self.refused_at = -math.inf
        self.initial_metadata: tuple[Any, ...] = ()
        self._rpc = rpc
        self._loop = asyncio.get_running_loop()
        self._last_number = 0
        # The result is a reply, an error, or None for a unary call.
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._unsent: dict[int, tuple[str, Any]] = {}
        self._cancelled: list[int] = []
        self._deadlines: dict[int, float] = {}
        # One timer serves them all, because few calls reach their deadline.
        self._deadline_timer: asyncio.TimerHandle | None = None
        self._next_deadline = math.inf
        self._output: asyncio.Future[None] | None = None
        """Is set while the writer waits."""
        self._idle_timer: asyncio.TimerHandle | None = None
        self._opening_timer = self._loop.call_later(_OPENING_SECONDS, self._give_up)
        self._tasks: list[asyncio.Task[None]] = []
        self._own(self._loop.create_task(self._read()))

    async def call(self, field: str, request: Any, timeout: float | None) -> Any:
        number = self._last_number = self._last_number + 1
        future = self._pending[number] = self._loop.create_future()
        self._unsent[number] = field, request
        if self._output is not None:
            self._wake_writer()
        if timeout is not None:
            deadline = self._deadlines[number] = self._loop.time() + timeout
            if deadline < self._next_deadline:
                self._expire_at(deadline)
        try:
            outcome = await future
        except asyncio.CancelledError:
            self._release(number)
            raise
        self._release(number)
        if isinstance(outcome, grpc.RpcError):
            if field == "start" and outcome.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                # A busy loop reads one message per iteration. Retries would lengthen the queue that has delayed this answer.
                self._give_up()
            raise outcome
        return outcome

    async def close(self) -> None:
        for future in self._pending.values():
            future.cancel()
        self._end(None)
        await asyncio.wait(self._tasks)

    def _wake_writer(self) -> None:
        output, self._output = self._output, None
        if output is not None:
            _resolve(output, None)

    def _expire_at(self, deadline: float) -> None:
        if self._deadline_timer is not None:
            self._deadline_timer.cancel()
        self._next_deadline = deadline
        self._deadline_timer = self._loop.call_at(deadline, self._expire, context=contextvars.Context())

    def _expire(self) -> None:
        now, self._next_deadline = max(self._loop.time(), self._next_deadline), math.inf
        for number in [number for number, deadline in self._deadlines.items() if deadline <= now]:
            del self._deadlines[number]
            if (future := self._pending.get(number)) is not None:
                _resolve(future, _error(grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded"))
        if self._deadlines:
            self._expire_at(min(self._deadlines.values()))

    def _release(self, number: int) -> None:
        self._deadlines.pop(number, None)
        if self._pending.pop(number, None) is not None and self._unsent.pop(number, None) is None:
            self._cancelled.append(number)
            self._wake_writer()
        if self._idle_timer is None and not (self._pending or self.has_ended):
            self._end_if_idle(None)

    def _end_if_idle(self, earlier_number: int | None) -> None:
        self._idle_timer = None
        if self._pending:
            return
        if earlier_number == self._last_number:
            self._end(None)
        else:
            self._idle_timer = self._loop.call_later(_INTERVAL_SECONDS, self._end_if_idle, self._last_number)

    def _own(self, task: asyncio.Task[None]) -> None:
        self._tasks.append(task)
        task.add_done_callback(lambda _: self._end(_lost()))

    def _give_up(self) -> None:
        self.refused_at = self._loop.time()
        self._end(None)

    def _end(self, failure: grpc.RpcError | None) -> None:
        if self.has_ended:
            return
        self.has_ended = True
        for future in self._pending.values():
            _resolve(future, failure)
        self._pending.clear()
        self._unsent.clear()
        self._opening_timer.cancel()
        self._rpc.cancel()
        for task in self._tasks:
            if task is not asyncio.current_task():
                task.cancel()
        for timer in (self._idle_timer, self._deadline_timer):
            if timer is not None:
                timer.cancel()

    async def _read(self) -> None:
        is_open = False
        try:
            # Write only after the node's confirmation: gRPC replaces the status of a refusal if a write fails.
            await self._rpc.read()
            is_open = True
            self._opening_timer.cancel()
            self.initial_metadata = tuple(await self._rpc.initial_metadata())
            self._own(self._loop.create_task(self._write()))
            while (message := await self._rpc.read()) is not grpc.aio.EOF:
                for answer in message.answers:
                    if (future := self._pending.pop(answer.number, None)) is not None:
                        _resolve(future, _outcome(answer))
        except asyncio.CancelledError:
            self._end(_lost())
            await asyncio.sleep(_CANCELLATION_SECONDS)
            raise
        except grpc.aio.AioRpcError as failure:
            if failure.code() is grpc.StatusCode.UNAVAILABLE or (is_open and rejections.parse(failure).transient):
                self._end(failure)
            else:
                # An older node, or a proxy, rejects the stream. That says nothing about its calls.
                self._give_up()

    async def _write(self) -> None:
        with contextlib.suppress(grpc.RpcError, asyncio.InvalidStateError):
            while True:
                while self._unsent or self._cancelled:
                    await self._rpc.write(self._take_calls())
                self._output = self._loop.create_future()
                await self._output

    def _take_calls(self) -> pb.AppCalls:
        message = pb.AppCalls(cancelled=self._cancelled)
        self._cancelled.clear()
        size = 0
        for number in list(self._unsent):
            field, request = self._unsent.pop(number)
            size += message.calls.add(number=number, **{field: request}).ByteSize()
            if size >= _CALL_BYTES:
                break
        return message


def _outcome(answer: pb.AppAnswer) -> Any:
    kind = answer.WhichOneof("outcome")
    if kind == "error":
        error = answer.error
        return _error(_CODES.get(error.code, grpc.StatusCode.UNKNOWN), error.message, error.details)
    if kind == "start":
        return answer.start
    return answer.wait if kind == "wait" else None


def _resolve(future: asyncio.Future[Any], outcome: Any) -> None:
    if not future.done():
        future.set_result(outcome)


def _lost() -> grpc.RpcError:
    return _error(grpc.StatusCode.UNAVAILABLE, "the stream has ended")


def _error(code: grpc.StatusCode, message: str, details: bytes = b"") -> grpc.RpcError:
    trailers = grpc.aio.Metadata(("grpc-status-details-bin", details))
    return grpc.aio.AioRpcError(code, grpc.aio.Metadata(), trailers, message, None)
