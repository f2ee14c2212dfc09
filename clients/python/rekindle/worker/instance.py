"""One incarnation of one role of one session: its requests, its tasks and how it ends."""

from __future__ import annotations

import asyncio
import json
import sys
import time
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from json.encoder import encode_basestring_ascii as quote
from typing import TYPE_CHECKING, Any

from .. import codecs, hooks, tracing
from ..codecs import failures
from ..codecs.envelope import Body, Encoded, Part
from ..context import Context
from ..errors import Aborted, AppError, PayloadError, TerminalError, summary, terminal_error
from . import introspection, mistakes, stragglers, timers
from .cancellation import Cancellation
from .compensations import Compensation
from .connection import Header
from .inbox import Inbox
from .introspection import Answer
from .mailbox import Mailbox
from .position import Position
from .progress import Progress
from .scope import current_instance
from .steps import Step
from .tasks import RoleTask

if TYPE_CHECKING:
    from ..app import Role
    from .host import Host
    from .spans import RoleSpan

_INITIAL_CREDIT_BYTES = 8 << 20
_FRAME_COST_BYTES = 64
_RECANCEL_INTERVAL = 0.05
_UNWIND_ITERATIONS = 20
_TIME_SLICE = 0.01
_LOG_CHARACTERS = 16_000
_NO_VALUE: Encoded = ("", ())
_SPREAD_CANCELLATION: tuple[str, Header, Body] = ("spread", {}, b"")
"""Is queued like an answer, so that it takes effect when all tasks are blocked."""


class Instance:
    """Runs a role's function and exchanges frames with the agent on its behalf."""

    def __init__(
        self,
        host: Host,
        id: int,
        start: Header,
        input: Body,
        checkpoint: tuple[str, Body] | None,
        adopted: Sequence[tuple[Header, Body]] = (),
    ) -> None:
        self.host = host
        self.loop = host.loop
        self.id = id
        self.start = start
        self.now_ms: int = start["now"]
        self.seen = (1 if checkpoint is None else 2) + len(adopted)
        self._adopted = adopted
        self.recovery = hooks.Recovery.of(start, checkpoint is not None)
        self.replayed_sends: int = start.get("replay", 0)
        """At most so many of the next sends are compared with recorded ones, and therefore name their lines."""
        self.loaded: Any = None
        self.span: RoleSpan | None = None
        self.progress = Progress(start)
        self.app = host.app.workflows.get(start.get("workflow", ""), host.app)
        """The app or workflow that the session runs."""
        self.position = Position(start)
        self.mailbox = Mailbox()
        self.inbox = Inbox(weakref.proxy(self))
        self._role: Role | None = None
        self._context: Context | None = None
        self.timers: dict[int, Answer] = {}
        self.steps: dict[int, Step] = {}
        """By the request of their current attempt or backoff."""
        self.running_steps: set[Step] = set()
        self.compensations: list[Compensation] = []
        self.stragglers: set[stragglers.Straggler] = set()
        self.repeated_changes: dict[int, int] = {}
        """See `mutations.repeat`."""
        self.role_function: Callable[..., Any] | None = None
        self.woken_by_timer: str | None = None
        """Where the timer of asyncio was set that has run the role's code since the last answer."""
        self.has_crashed = False
        self._warnings: set[str] = set()
        self.checkpoint_due = False
        self.checkpoint_holds = 0
        """While positive, the role is at a place to which it could not return from a checkpoint."""
        self.stops_at_checkpoint = False
        """The role continues in another process after its next checkpoint."""
        self.awaits_foreign_futures = False
        """It has passed `asyncio.as_completed` a future that is not a task, and that a thread may resolve."""
        self.framework_waits = 0
        """Requests that an agent framework waits for. Its other tasks then wait for those, in ways that are opaque."""
        self.cancelled = False
        self.closed = False
        """The role's code may no longer call the agent, because the instance has failed or ended."""
        self.aborted = False
        self._gone = False
        self._in_role = False
        self._cancellation: Cancellation | None = None
        self._requests = 0
        self._credit_bytes = _INITIAL_CREDIT_BYTES
        self._credit_waiters: list[Answer] = []
        self._answers: deque[tuple[str, Header, Body]] = deque()
        self._concurrent = False
        self._slice_end = time.monotonic() + _TIME_SLICE
        self._changed: Answer | None = None
        context = host.context.copy()
        context.run(current_instance.set, self)
        self._main = context.run(asyncio.Task, self._live(input, checkpoint), loop=self.loop)
        self._tasks: set[RoleTask] = set()

    @property
    def context(self) -> Context | None:
        """None until the role's function is called. Code that outlives the role gets one whose calls raise."""
        if self._context is None and self._role is not None:
            return Context(self, self._role, None)
        return self._context

    # Frames to the agent

    def write(self, header: str, parts: Sequence[Part] = ()) -> None:
        """Sends a frame, unless the agent has given up on the instance."""
        if not self.aborted and not self._gone:
            self.host.write(self.id, header, parts)

    def request(self, kind: str, fields: str, parts: Sequence[Part] = ()) -> int:
        """Sends a request and returns its number. `fields` is empty or starts with a comma."""
        self.write(f'{{"type":"{kind}","request":{self.next_request()}{fields}}}', parts)
        return self._requests

    def next_request(self) -> int:
        """Returns the number of a request that the caller is about to send."""
        self._requests += 1
        self.progress.note_call()
        self.host.idle.watch(self)
        return self._requests

    async def emit(self, fields: str, encoded: Encoded) -> None:
        """Sends a frame that costs credit."""
        if self._credit_bytes <= 0 or self._credit_waiters:
            await self._emit_later(fields, encoded)
            return
        self._spend(fields, encoded)
        # A role that emits without ever waiting must let other instances run. One with several tasks is exempt,
        # because yielding by the clock would interleave them differently on replay.
        if not self._concurrent and time.monotonic() > self._slice_end:
            await asyncio.sleep(0)
            self._slice_end = time.monotonic() + _TIME_SLICE

    async def _emit_later(self, fields: str, encoded: Encoded) -> None:
        """Waits for credit, first come first served."""
        content_type, body = codecs.join(encoded)
        turn = Answer(loop=self.loop)
        self._credit_waiters.append(turn)
        self._grant_credit()
        self.host.idle.watch(self)
        try:
            await turn
            self._spend(fields, (content_type, (body,)))
        finally:
            self._credit_waiters.remove(turn)
            self._grant_credit()

    def log(self, level: str, text: str) -> None:
        """Adds a line to the session's log."""
        self.write(f'{{"type":"log","level":{quote(level)},"text":{quote(text[:_LOG_CHARACTERS])}}}')

    def warn(self, text: str) -> None:
        """Logs a warning. If the session no longer listens, it goes to the agent's log."""
        if self.aborted or self._gone:
            print(f"WARNING session `{self.start['session']}`, role `{self.start['role']}`: {text}", file=sys.stderr)
        else:
            self.log("warning", text)

    def warn_once(self, text: str) -> None:
        """Logs a warning that starts with a line of the app, unless that line has had one."""
        if (place := text.partition(": ")[0]) not in self._warnings:
            self._warnings.add(place)
            self.warn(text)

    def diverge(self, cause: str) -> None:
        """Stops a replay that would differ from the recorded run, in a way that the role cannot catch."""
        header = json.dumps({"type": "failed", "error": cause, "traceback": "", "diverged": True})
        self.write(header)
        self._abort(is_abandoned=True, failure=header)

    def _spend(self, fields: str, encoded: Encoded) -> None:
        content_type, parts = encoded
        self._credit_bytes -= (len(parts[0]) if len(parts) == 1 else codecs.size(encoded)) + _FRAME_COST_BYTES
        self.write(f'{{{fields},"content_type":"{content_type}"}}', parts)

    def _grant_credit(self) -> None:
        if self._credit_bytes > 0 and self._credit_waiters and not self._credit_waiters[0].done():
            self._credit_waiters[0].set_result(None)

    # Frames from the agent

    def receive(self, kind: str, header: Header, body: Body) -> None:
        """Handles a frame."""
        self.seen += 1
        self._slice_end = time.monotonic() + _TIME_SLICE
        self.host.idle.watch(self)
        if self.aborted:
            return
        if kind == "credit":
            self._credit_bytes += header["bytes"]
            self._grant_credit()
        elif kind == "due":
            self.checkpoint_due = True
            self.stops_at_checkpoint |= bool(header.get("stop"))
        elif kind == "abort":
            if header.get("abandoned") and not header.get("stopping"):
                for step in dict.fromkeys((*self.steps.values(), *self.running_steps)):
                    step.outlive_round()
            self._abort(header.get("abandoned", False))
        elif self._answers or kind == "cancel" or (self._concurrent and kind != "run"):
            self._answers.append((kind, header, body))
            self.host.deliver_when_blocked(self)
        else:
            self._deliver(kind, header, body)

    def deliver_next(self) -> bool:
        """Hands over one queued answer. Returns whether more are queued."""
        if self._answers:
            self._deliver(*self._answers.popleft())
        return bool(self._answers)

    def _deliver(self, kind: str, header: Header, body: Body) -> None:
        if (now_ms := header.get("now")) and now_ms > self.now_ms:
            self.now_ms = now_ms
        if self.span is not None:
            self.span.note_frame(kind)
        if kind != "run":
            self.woken_by_timer = None
        if kind == "message":
            if "taken" in header:
                self.progress.note_taken(header["taken"])
            self.position.note_message(header.get("state"))
            self.mailbox.deliver(header, body)
        elif kind == "cancel":
            # A restored role may not have seen an abandoned timer fire, and `cancel` carries no time.
            self.now_ms = max(self.now_ms, self.start["now"])
            self._cancel(header.get("reason") or "the session was cancelled")
        elif kind == "spread" and self._cancellation is not None:
            self._cancellation.spread()
            self.notify()
        elif header.get("request") in self.inbox.listens:
            self.inbox.deliver(header, body)
        elif (step := self.steps.get(header.get("request", 0))) is not None:
            step.receive(kind, header, body)
            self.notify()
        elif kind in ("fired", "child") and (timer := self.timers.pop(header["request"], None)) and not timer.done():
            timer.set_result((header, body))
            self.notify()

    # Tasks

    def adopt(self, task: RoleTask) -> None:
        """Tracks a task that the role's code created."""
        if not self._gone:
            self._concurrent = True
            self._tasks.add(task)
            task.add_done_callback(self._on_task_done)

    def expect_races(self) -> None:
        """Notes that several requests may be pending although the role has only one task."""
        self._concurrent = True

    def note_cancelled_call(self) -> None:
        """Notes that a task has stopped waiting for an answer."""
        self._concurrent = True
        place, self.woken_by_timer = self.woken_by_timer, None
        if place is not None and self._in_role and not self.closed:
            timers.record_cancellation(self, place)

    def has_tasks(self) -> bool:
        """Whether the role has tasks besides its main one."""
        return bool(self._tasks)

    def has_requests(self) -> bool:
        """Whether the agent has yet to answer something."""
        awaits_message = self.mailbox.requests or self.mailbox.batches or self.inbox.listens
        return bool(self.steps or self.timers or awaits_message or self._credit_waiters)

    def can_checkpoint(self) -> bool:
        """Whether nothing is pending except abandoned timers, which a checkpoint drops."""
        mailbox = self.mailbox
        pending = self.steps or mailbox.requests or mailbox.batches or mailbox.unclaimed or self._credit_waiters
        if pending or self.cancelled or self.checkpoint_holds or not self.inbox.is_empty():
            return False
        return all(timer.done() for timer in self.timers.values())

    def is_blocked(self) -> bool:
        """Whether every task waits for the agent, directly or through other tasks of the instance."""
        tasks = self._tasks
        if self._answers:
            return False
        if self.framework_waits:
            return all(map(introspection.is_suspended, (self._main, *tasks)))
        return all(introspection.waits_for_agent(task, self, tasks) for task in (self._main, *tasks))

    def notify(self) -> None:
        """Wakes the main task if it waits for steps, timers, tasks or `cancel`."""
        if self._changed is not None and not self._changed.done():
            self._changed.set_result(None)

    def _on_task_done(self, task: RoleTask) -> None:
        self._tasks.discard(task)
        if self.aborted and not task.cancelled():
            task.exception()
        if not self._gone:
            self.host.idle.watch(self)
            self.notify()

    async def _change(self) -> None:
        self._changed = Answer(loop=self.loop)
        await self._changed

    async def _finish_steps(self) -> None:
        while self.steps:
            await self._change()

    async def _finish_cleanup(self, cancellation: Cancellation) -> None:
        """Waits while other tasks react to `cancel` with steps, timers and child sessions."""
        while not cancellation.has_spread:
            await self._change()
        cancellation.cancel_queued()
        while self._tasks:
            for _ in range(_UNWIND_ITERATIONS):
                await asyncio.sleep(0)
            has_timers = not all(timer.done() for timer in self.timers.values())
            if not (self.steps or (has_timers and cancellation.is_cleaning_up())):
                return
            await self._change()

    async def _finish_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()
        while self._tasks:
            await self._change()

    # Life cycle

    async def _live(self, input: Body, checkpoint: tuple[str, Body] | None) -> None:
        try:
            result, error = await self._play(input, checkpoint)
            if not self.cancelled:
                self._send_done(result, error)
                while self.compensations and not self.cancelled:
                    await self._change()
            if self.cancelled:
                self.compensations.sort(key=lambda compensation: compensation.order)
                while self.compensations:
                    await self.compensations.pop().run(self)
                self._send_done(_NO_VALUE, None)
            if not self.aborted:
                self._leave()
                # Without these cycles, the instance is freed at once and the collector rarely runs.
                self._context = None
                current_instance.set(None)
        except GeneratorExit:
            raise
        except BaseException as error:
            if not self.aborted:
                self._fail(error)
        finally:
            self.progress.close()

    async def _play(self, input: Body, checkpoint: tuple[str, Body] | None) -> tuple[Encoded, str | None]:
        """Runs the role until its tasks and steps have ended.

        Returns its result, and the error that fails the session.
        """
        result, failure = _NO_VALUE, None
        try:
            result = await self._call_role(input, checkpoint)
        except GeneratorExit:
            raise
        except BaseException as error:
            failure = error
        if self.aborted:
            raise Aborted
        terminal = None if failure is None else terminal_error(failure)
        # A replay does not repeat a crash, so cleanup that the crash triggers must have no recorded effects.
        self.closed = self.has_crashed = failure is not None and terminal is None and not self._stopping()
        if self._cancellation is not None:
            await self._finish_cleanup(self._cancellation)
        elif self._tasks and failure is None:
            mistakes.report_unstarted_tasks(self, self._tasks)
        if self._tasks or self.steps:
            await self._finish_tasks()
            for step in list(self.steps.values()):
                step.abandon()
                # The agent cannot apply the grace period, because it learns of the error only after the steps.
                if terminal is not None:
                    step.interrupt_after(self.app.cancel_grace_ms / 1000)
        if self.steps:
            with mistakes.report_slow_steps(self, failure):
                await self._finish_steps()
        if self.stragglers:
            await stragglers.wait(self)
        self.closed = True
        if failure is not None and not (self.cancelled and isinstance(failure, asyncio.CancelledError)):
            if terminal is None and not self._stopping():
                raise failure
            self._report(failure)
            self.log("error", failures.format_traceback(failure))
        return result, None if terminal is None else summary(terminal).removeprefix("TerminalError: ")

    async def _call_role(self, input: Body, checkpoint: tuple[str, Body] | None) -> Encoded:
        role = self.app.roles.get(self.start["role"].partition("[")[0])
        if role is None:
            raise AppError(f"app `{self.app.name}` has no code for the role `{self.start['role']}`")
        try:
            arguments = role.arguments(self.start.get("content_type", ""), input)
        except PayloadError as error:
            raise TerminalError(f"the input of role `{role.name}` does not decode: {error}") from None
        self.progress.source = role.source
        restored = None
        if checkpoint is not None:
            restored, self.compensations, self.now_ms = self.progress.restore(*checkpoint)
        if self._adopted:
            known = {compensation.order for compensation in self.compensations}
            self.compensations += [Compensation.adopt(*it) for it in self._adopted if it[0]["order"] not in known]
            self._adopted = ()
        if self.start.get("undo") == "only":
            self._start_span()
            return _NO_VALUE
        self._in_role, self.role_function = True, role.function
        try:
            self.loaded = await self.host.loader.load(role.name)
            self._start_span()
            if self.recovery is not None and (hook := self.app.recovery_hooks.get(role.name)):
                await hooks.call(hook, self.recovery)
            self._role, self._context = role, Context(self, role, restored)
            value = await role.function(self._context, *arguments)
        finally:
            self._in_role = False
        if role is not self.app.first_role:
            return _NO_VALUE
        try:
            return codecs.check_size(codecs.encode(value), "it")
        except PayloadError as error:
            raise TerminalError(f"the result of role `{role.name}` cannot be saved: {error}") from None

    def _start_span(self) -> None:
        if tracing.has_provider():
            from .spans import RoleSpan

            self.span = RoleSpan(self)

    def _stopping(self) -> bool:
        return self.cancelled or bool(self.start.get("stopping"))

    def _send_done(self, result: Encoded, error: str | None) -> None:
        compensations = "true" if self.compensations else "false"
        failure = "" if error is None else f',"error":{quote(error)}'
        self.write(
            f'{{"type":"done","content_type":"{result[0]}","compensations":{compensations}{failure}}}', result[1]
        )

    def _report(self, error: BaseException) -> None:
        if self.span is not None:
            self.span.note_failure(error)
        if self.host.on_exception is not None:
            self.host.on_exception(self, error)

    def _fail(self, error: BaseException) -> None:
        self._report(error)
        header = json.dumps({"type": "failed", "error": summary(error), "traceback": failures.format_traceback(error)})
        self.write(header)
        self._leave(header)

    def _leave(self, failure: str | None = None) -> None:
        self.closed = self._gone = True
        self._answers.clear()
        self.host.remove(self, failure)

    def _forget_requests(self) -> list[Answer]:
        """Returns the futures that still wait."""
        answers = [*self.mailbox.clear(), *self.inbox.clear(), *self.timers.values(), *self._credit_waiters]
        answers += [step.answer for step in self.steps.values()]
        self.timers.clear()
        self.steps.clear()
        return [answer for answer in answers if not answer.done()]

    def _cancel(self, reason: str) -> None:
        self.write('{"type":"cancelled"}')
        if self.cancelled:
            return
        self.cancelled = True
        if self._in_role:
            self._main.cancel(reason)
        # Credit arrives outside the recorded order, so it must not let a waiting call through in the meantime.
        for turn in self._credit_waiters:
            turn.cancel()
        self._cancellation = Cancellation(self._tasks, self._forget_requests())
        if self._tasks:
            self._answers.appendleft(_SPREAD_CANCELLATION)
        else:
            self._cancellation.spread()
        self.notify()

    def _abort(self, is_abandoned: bool, failure: str | None = None) -> None:
        self.closed = self.aborted = True
        self._answers.clear()
        for answer in self._forget_requests():
            answer.set_exception(Aborted())
            answer.exception()  # Marks it as retrieved, because not every future has a waiter.
        # The loop holds only a weak reference to a task.
        confirmation = self._confirm_abort(is_abandoned, failure)
        self._aborting = self.host.context.copy().run(asyncio.Task, confirmation, loop=self.loop)

    def _cancel_tasks(self) -> list[asyncio.Task[Any]]:
        steps = (step.task for step in self.running_steps if step.task is not None)
        return [task for task in (self._main, *self._tasks, *steps) if task.cancel()]

    async def _confirm_abort(self, is_abandoned: bool, failure: str | None) -> None:
        """Lets `Aborted` unwind the tasks, and cancels the others until they end.

        Threads cannot be stopped. They are waited for, unless the runtime has abandoned their round.
        """
        for _ in range(_UNWIND_ITERATIONS):
            if not self._in_role and not self._tasks:
                break
            await asyncio.sleep(0)
        while (remaining := self._cancel_tasks()) or (self.running_steps and not is_abandoned):
            if remaining:
                await asyncio.wait(remaining, timeout=_RECANCEL_INTERVAL)
            else:
                await asyncio.sleep(_RECANCEL_INTERVAL)
        if self.stragglers and not is_abandoned:
            await stragglers.wait(self)
        self.host.write(self.id, '{"type":"aborted"}', ())
        self._leave(failure)
