"""Matches signals to the calls that wait for them."""

from __future__ import annotations

import asyncio
import contextlib
import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ...codecs.envelope import Body, Encoded
from ..transport import Header
from ..transport.introspection import Answer
from ..transport.link import Link
from . import places
from .checkpoints.progress import Progress
from .mailbox import Delivery
from .scope import current_run
from .tasks import Tasks

_REMEMBERED_FORMS = 16


@dataclass
class _Listen:
    key: str
    name: str | None
    """None if only an answer to this very question counts."""
    answer: Answer
    delivered: int
    """The number of answers that the role had seen when it began to wait."""
    withdrawal: Answer | None = None
    """Is resolved when the agent has ended a withdrawn request."""


class Inbox:
    """A cancelled call withdraws its request. A signal that crosses the withdrawal is left to the next call."""

    __slots__ = ("_described", "_link", "_progress", "_tasks", "_unclaimed", "listens")

    def __init__(self, link: Link, progress: Progress, tasks: Tasks) -> None:
        self._link = link
        self._progress = progress
        self._tasks = tasks
        self.listens: dict[int, _Listen] = {}
        self._unclaimed: list[tuple[str, Delivery]] = []
        self._described: tuple[tuple[str, str], ...] = ()

    def is_empty(self) -> bool:
        """Whether a checkpoint would lose nothing."""
        return not (self.listens or self._unclaimed)

    def is_awaited(self) -> bool:
        """Whether a call waits for a signal."""
        return not all(listen.answer.done() for listen in self.listens.values())

    async def wait(
        self, name: str, label: str, fields: dict[str, Any], about: Encoded | None, delivered: int
    ) -> Delivery | None:
        """Returns the next signal, or None at the timeout. `fields` are further keys of the `listen` frame."""
        if about is None and (delivery := self.take(name)):
            return delivery
        if about is None and any(it.name == name and it.delivered < delivered and not it.answer.done() for it in self.listens.values()):
            self._link.warn_once(
                f"{places.caller() or 'a task of the role'}: an older wait for the signal `{label}` is still open, and gets "
                "the next one; if it has lost a race, cancel its task, or keep waiting for that task"
            )
        content_type, parts = about or ("", ())
        key, request = self._progress.key(f"signal/{label}"), self._link.next_request()
        if self._tasks.has_set_timer and (run := current_run.get()) is not None and run.records_timers:
            run.firings.note_wait(key)
        self._progress.note_call()
        listen = self.listens[request] = _Listen(key, name if about is None else None, Answer(), delivered)
        header = {"type": "listen", "request": request, "key": key, "name": name, "content_type": content_type}
        self._link.write(json.dumps(header | fields | {"exclusive": about is not None}), parts)
        try:
            received: Delivery | None = await listen.answer
        except asyncio.CancelledError:
            self._tasks.note_cancelled_call()
            answer = listen.answer
            if answer.done() and not answer.cancelled() and answer.exception() is None and answer.result():
                self._pass_on(listen, answer.result(), at=0)
            elif request in self.listens:
                self._withdraw(listen)
            raise
        return received

    def describe(self, name: str, type_name: str, form: Callable[[], str]) -> None:
        """Sends the form for the waits with this name and type, unless it was sent recently."""
        if (name, type_name) not in self._described:
            self._described = (*self._described, (name, type_name))[-_REMEMBERED_FORMS:]
            self._link.write(json.dumps({"type": "expect", "name": name, "type_name": type_name, "form": form()}))

    def put_back(self, name: str, delivery: Delivery) -> None:
        """Leaves a signal to the next call."""
        self._unclaimed.insert(0, (name, delivery))

    async def report_unread(self) -> None:
        """Tells the agent which signals the role, which has returned, did not read."""
        # The session may be cancelled meanwhile.
        with contextlib.suppress(asyncio.CancelledError):
            await self.settle()
        for _, (header, _) in self._unclaimed:
            self._link.write(json.dumps({"type": "unread", "signal": header["number"]}))

    def take(self, name: str) -> Delivery | None:
        """Removes the oldest unclaimed signal of this name."""
        at = next((at for at, (its, _) in enumerate(self._unclaimed) if its == name), None)
        return None if at is None else self._unclaimed.pop(at)[1]

    def deliver(self, header: Header, body: Body) -> None:
        """Handles the `signal` or `fired` frame that answers one of `listens`."""
        listen = self.listens.pop(header["request"])
        delivery = (header, body) if header["type"] == "signal" else None
        if not listen.answer.done():
            listen.answer.set_result(delivery)
        elif delivery is not None:
            self._pass_on(listen, delivery, at=len(self._unclaimed))
        if listen.withdrawal is not None and not listen.withdrawal.done():
            listen.withdrawal.set_result(None)

    async def settle(self) -> None:
        """Waits until the agent has ended the requests of cancelled calls, so that they prevent no checkpoint."""
        while listen := next((it for it in self.listens.values() if it.answer.done()), None):
            self._withdraw(listen)
            assert listen.withdrawal is not None
            if listen.withdrawal.done():
                listen.withdrawal = Answer()
            await listen.withdrawal

    def clear(self) -> list[Answer]:
        """Forgets the requests, and returns the futures of the calls."""
        answers = [future for it in self.listens.values() for future in (it.answer, it.withdrawal) if future is not None]
        self.listens.clear()
        return answers

    def _withdraw(self, listen: _Listen) -> None:
        if listen.withdrawal is None:
            listen.withdrawal = Answer()
            self._link.write_unless_crashing(json.dumps({"type": "withdraw", "key": listen.key}))

    def _pass_on(self, abandoned: _Listen, delivery: Delivery, at: int) -> None:
        if abandoned.name is None:
            return
        for listen in self.listens.values():
            if listen.name == abandoned.name and not listen.answer.done():
                listen.answer.set_result(delivery)
                self._withdraw(listen)
                return
        self._unclaimed.insert(at, (abandoned.name, delivery))
