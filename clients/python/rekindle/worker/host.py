"""Holds the role instances of one app in a worker process, and routes the agent's frames to them."""

from __future__ import annotations

import asyncio
import contextvars
from collections.abc import Callable
from typing import Any

from ..app import App
from ..codecs.envelope import Body
from .diagnostics import logs
from .idle import IdleSweeper
from .instance import Instance
from .loading import Loader
from .replay import primitives, tasks
from .replay.resources import Resources
from .replay.run import RoleRun
from .replay.scope import current_run
from .replay.sources import interception
from .steps import timer_markers
from .stopping import stragglers
from .transport import Header, introspection, real_time
from .transport.link import Link, Write

_REMEMBERED_FAILURES = 1024
# A task that polls with `asyncio.sleep(0)` never blocks; it must not starve its instance.
_MAX_SETTLE_ITERATIONS = 1000


class Host:
    """The instances of one app on one event loop, which the host must own."""

    def __init__(self, app: App, loop: asyncio.AbstractEventLoop, write: Write) -> None:
        self.app = app
        self.loop = loop
        self.write = write
        self.instances: dict[int, Instance] = {}
        self.context = contextvars.copy_context()
        self.idle = IdleSweeper(self.instances, loop, self.context)
        self.loader = Loader(app.load_hooks, loop, self.context)
        self.on_exception: Callable[[Instance, BaseException], None] | None = None
        self.resources = Resources(app.name, app.settings, app.source, app.step_hooks)
        self._checkpoints: dict[int, tuple[str, Body]] = {}
        self._adopted: dict[int, list[tuple[Header, Body]]] = {}
        self._failures: dict[int, str] = {}
        self._settling: dict[Instance, int] = {}
        loop.set_task_factory(tasks.create)
        primitives.track()
        tasks.order_completions()
        interception.install()
        _track_timers(loop)
        logs.observe()

    def receive(self, id: int, header: Header, body: Body) -> None:
        """Handles a frame from the agent."""
        instance = self.instances.get(id)
        kind = header["type"]
        if self.resources.loan is not None:
            self.resources.loan.observe(id, header, has_reader=instance is not None)
        if instance is not None:
            instance.receive(kind, header, body)
        elif kind == "start":
            checkpoint, adopted = self._checkpoints.pop(id, None), self._adopted.pop(id, ())
            link = Link(id, header, self.write, self.idle.watch)
            run = RoleRun(link, header, self.loop, self.resources)
            self.instances[id] = Instance(self, run, body, checkpoint, adopted)
        elif kind == "stopping":
            if (stopping := self.instances.get(header["instance"])) is not None:
                stopping.steps.attempts.is_stopping = True
        elif kind == "undo":
            stragglers.direct(header)
        elif kind == "restore":
            self._checkpoints[id] = (header.get("content_type", ""), body)
        elif kind == "adopt":
            self._adopted.setdefault(id, []).append((header, body))
        elif kind == "abort":
            self._checkpoints.pop(id, None)
            self._adopted.pop(id, None)
            self.write(id, '{"type":"aborted"}', ())
        elif kind == "cancel":
            # The instance's last frame crossed `cancel`, and the agent drops what precedes the confirmation.
            self.write(id, '{"type":"cancelled"}', ())
            self.write(id, self._failures.pop(id, '{"type":"done","compensations":false}'), ())

    def abandon(self) -> None:
        """Stops each instance once its attempts have ended, because their connection is lost."""
        for instance in list(self.instances.values()):
            instance.park()
        if self.resources.loan is not None:
            self.resources.loan.close()

    def remove(self, instance: Instance, failure: str | None = None) -> None:
        """Forgets an instance. `failure` is the `failed` header with which it ended."""
        self.instances.pop(instance.link.id, None)
        if self.resources.loan is not None:
            self.resources.loan.forget(instance.link.id)
        if failure is not None:
            self._failures[instance.link.id] = failure
            if len(self._failures) > _REMEMBERED_FAILURES:
                del self._failures[next(iter(self._failures))]

    def deliver_when_blocked(self, instance: Instance) -> None:
        """Hands over the instance's queued answers one at a time, each after its tasks have run until they block."""
        if not self._settling:
            self.loop.call_soon(self._deliver, context=self.context)
        self._settling.setdefault(instance, 0)

    def _deliver(self) -> None:
        runnable = introspection.runnable(self.loop, current_run)
        settling, self._settling = self._settling, {}
        for instance, iterations in settling.items():
            if instance.run in runnable and iterations < _MAX_SETTLE_ITERATIONS:
                self._settling[instance] = iterations + 1
            elif instance.deliver_next():
                self._settling[instance] = 0
        if self._settling:
            self.loop.call_soon(self._deliver, context=self.context)


def _track_timers(loop: asyncio.AbstractEventLoop) -> None:
    """Hands the timers that roles set on `loop` to their instances."""
    if "call_at" in vars(loop):
        return
    original = loop.call_at

    def call_at(
        when: float, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None, delay: float | None = None
    ) -> asyncio.TimerHandle:
        run = current_run.get() if context is None else context.get(current_run)
        if run is None:
            return original(when, callback, *args, context=context)
        if run is current_run.get():
            run.tasks.note_timed_wait(is_sleep=len(args) == 2 and asyncio.isfuture(args[0]))
            if run.repeats_sources():
                callback, when = run.clock.alarm_at(when, callback) if delay is None else run.clock.alarm_after(delay, callback)
        if not run.records_timers:
            handle = timer_markers.set_timer(run, original, when, (callback, *args), context)
        elif run.wake is None:
            return original(when, callback, *args, context=context)
        else:
            handle = run.firings.set(original, run.wake, when, (callback, *args), context)
        run.tasks.has_set_timer = True
        if run.resources.on_timer is not None:
            run.resources.on_timer(run, handle, len(args) == 2 and asyncio.isfuture(args[0]))
        return handle

    def call_later(delay: float, callback: Callable[..., Any], *args: Any, context: contextvars.Context | None = None) -> asyncio.TimerHandle:
        """It reads no clock of the role, so a sleep needs no record of the time."""
        return call_at(real_time.monotonic() + delay, callback, *args, context=context, delay=delay)

    vars(loop).update(call_at=call_at, call_later=call_later, time=interception.loop_time)
