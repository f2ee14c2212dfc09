"""Requests the child sessions that a role starts, and defines `Child`, the handle by which it awaits, signals or cancels one."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Generator, Mapping
from typing import TYPE_CHECKING, Any, Generic, NamedTuple

from . import codecs, flow
from .durations import Duration, milliseconds
from .errors import SessionCancelled, SessionError, SessionFailed, SessionTerminated, SessionTimedOut, UsageError, printable
from .masking import marked
from .session_labels import check_labels
from .signatures import Result
from .worker.replay import decoding
from .worker.steps import signatures
from .worker.transport.introspection import Answer

if TYPE_CHECKING:
    from .context.steps import Steps
    from .worker.replay.mailbox import Delivery
    from .worker.replay.run import RoleRun

_ERRORS: dict[str, tuple[type[SessionError], str]] = {
    "cancelled": (SessionCancelled, "was cancelled"),
    "timed_out": (SessionTimedOut, "timed out"),
    "terminated": (SessionTerminated, "was terminated"),
}


class _Unnamed(int):
    """Differs from a priority that a call names only by its identity."""


UNNAMED_PRIORITY: int = _Unnamed(0)


class Child(Generic[Result]):
    """A session that `ctx.start` has started. Awaiting it is the same as awaiting `result()`.

    Attributes:
        id: Its id, which begins with the parent's.
    """

    def __init__(self, id: str, ctx: Steps, end: Answer | None, type: Any) -> None:
        self.id = id
        self._ctx, self._run, self._end, self._type = ctx, ctx._run, end, type

    async def send(self, name: str, payload: Any = None, *, role: str | None = None) -> None:
        """Signals the session, like `ctx.send_signal`."""
        await self._ctx.send_signal(self.id, name, payload, role=role)

    async def cancel(self) -> None:
        """Cancels the session, like `ctx.cancel_child`."""
        await self._ctx.cancel_child(self.id)

    async def result(self) -> Result:
        """Waits for the session and returns its result.

        Raises:
            SessionError: It failed, timed out, or was cancelled or terminated.
        """
        if self._end is None:
            raise UsageError(f"session `{self.id}` was started with `detach=True`; read its result with a client")
        # Cancelling one caller must not cancel the answer, so each waits on a future of its own.
        end, waiter = self._end, Answer(loop=self._run.loop)
        if not end.done():
            end.add_done_callback(lambda _: None if waiter.done() else waiter.set_result(None))
            try:
                await waiter
            except asyncio.CancelledError:
                self._run.tasks.note_cancelled_call()
                raise
        result: Result = decode(self._run, end.result(), self._type)
        return result

    def __await__(self) -> Generator[Any, None, Result]:
        return self.result().__await__()

    def __repr__(self) -> str:
        return f"Child({self.id!r})"


class Requested(NamedTuple):
    """The futures of a child's start and its end, as far as they are wanted."""

    started: Answer | None
    end: Answer | None
    key: str
    request: int

    def abandon(self, run: RoleRun, grace_ms: int) -> None:
        """Notes that the caller was cancelled."""
        run.tasks.note_cancelled_call()
        if self.end is not None:
            self.end.cancel()
            run.children.abandon(self.request, self.key, grace_ms if run.rules.settles_calls else None)


def request(
    run: RoleRun,
    app: str,
    input: Any,
    key: object,
    timeout: Duration | None,
    sizes: Mapping[str, int] | None,
    priority: int,
    labels: Mapping[str, object] | None,
    fair_key: object,
    started: bool,
    finished: bool,
) -> Requested:
    """Asks for a child."""
    timeout_ms = None if timeout is None else max(1, milliseconds(timeout, "timeout"))
    if not (sizes is None or isinstance(sizes, Mapping)):
        raise UsageError(f'`sizes` must map families to numbers, such as {{"worker": 4}}, but is {sizes!r}')
    for family, size in (sizes or {}).items():
        if type(size) is not int or not 1 <= size < 1 << 32:
            raise UsageError(f"the size of `{family}` must be a positive integer, but is {size!r}")
    if priority is UNNAMED_PRIORITY and run.inherits_priority:
        priority = run.priority
    options = flow.child_flow(key, priority, fair_key)
    if own_labels := check_labels(labels):
        options["labels"] = own_labels
    if (own_labels or fair_key is not None) and "labels" not in run.start["ledger"]:
        raise UsageError("the `labels` and `fair_key` of a child need feature level 12")
    content_type, parts = codecs.check_size(codecs.encode(input), "the input of a child session")
    progress = run.progress
    name = printable(str(app if key is None else key)[:200])
    progress.note_call()
    unique = progress.key(f"call/{name}")
    # The first use of a key before any checkpoint names the child as it is.
    round, _, rest = unique.partition("/")
    occurrence = rest.rpartition("/")[2]
    suffix = "" if (round, occurrence) == ("0", "1") else f"~{round}.{occurrence}"
    # No key may look like another one with a suffix.
    name = name.replace("~", "~~") + suffix
    header: dict[str, Any] = {"type": "call", "key": unique, "name": name, "app": app, "timeout_ms": timeout_ms}
    header |= signatures.of_value(run, "input", input) | signatures.place(run)
    if run.tasks.note_effect() and run.rules.settles_calls:
        header["protected"] = True
    if sizes:
        header["sizes"] = {str(family): size for family, size in sizes.items()}
    if run.span is not None and (trace := run.span.for_child()):
        header["trace"] = trace
    answers: list[Answer | None] = []
    for field, wanted in (("started", started), ("request", finished)):
        answers.append(Answer(loop=run.loop) if wanted else None)
        if (answer := answers[-1]) is not None:
            progress.note_call()
            header[field] = number = run.link.next_request()
            run.timers[number] = answer
    run.tasks.is_concurrent = True
    run.link.write_effect(json.dumps({**header, **options, "content_type": marked(content_type, parts)}), parts)
    if finished:
        run.children.awaited[number] = unique
        if "protected" in header:
            run.children.protected.add(number)
    return Requested(answers[0], answers[1], unique, number)


async def start(ctx: Steps, requested: Requested, type: Any, grace_ms: int) -> Child:
    """Waits until the child has started."""
    run, started, end = ctx._run, requested.started, requested.end
    assert started is not None
    try:
        delivery: Delivery = await started
        decode(run, delivery, None)
    except asyncio.CancelledError:
        requested.abandon(run, grace_ms)
        raise
    except SessionError:
        if end is not None:
            end.cancel()
        raise
    return Child(delivery[0]["id"], ctx, end, type)


def decode(run: RoleRun, delivery: Delivery, type: Any) -> Any:
    """Returns the value in a `child` frame, or raises the reason why it has none."""
    header, body = delivery
    if header["status"] in ("queued", "completed"):
        content_type = header.get("content_type")
        return decoding.decode(run, "the result of a child", content_type, body, type) if content_type else None
    kind, what = _ERRORS.get(header["status"], (SessionFailed, "failed"))
    # The header has the reason as people see it, with masks.
    reason = str(body, errors="replace") if len(body) else header["reason"]
    error = kind(f"child session `{header['id']}` {what}: {reason}", reason)
    error.is_of_child = True
    raise error
