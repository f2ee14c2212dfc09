"""Runs one incarnation of one role of one session: starts its function, passes it the agent's frames, and reports how it has ended."""

from __future__ import annotations

import asyncio
import json
import time
import weakref
from collections import deque
from collections.abc import Sequence
from functools import partial
from json.encoder import encode_basestring_ascii as quote
from typing import TYPE_CHECKING, Any, NoReturn

from .. import codecs, editions, hooks, tracing
from ..codecs import Body, Encoded, failures
from ..codecs.fields import LOSS_PREFIX, ClassChanged, accepted_losses
from ..context import Context
from ..errors import Aborted, AppError, PayloadError, TerminalError, child_error, summary, terminal_error
from ..masking import masked, masked_with_original
from ..roles import Role
from .diagnostics import mistakes
from .preparation import Checkpoint, prepare
from .replay import decoding, upgrade
from .replay.lineage import ANSWERS
from .replay.mailbox import Delivery
from .replay.observation import Observation, describe, log_failure
from .replay.run import RoleRun
from .replay.scope import current_run
from .scope import current_instance
from .steps import generators, intents, timer_markers
from .steps.ahead import Forecast
from .steps.step import Step, StepTable
from .stopping import stragglers, survivors
from .stopping.cancellation import Cancellation
from .stopping.stop import Stop, end_tasks
from .transport import Header, real_time
from .transport.introspection import Answer
from .values import mutations

if TYPE_CHECKING:
    from .host import Host

_RECANCEL_INTERVAL = 0.05
_TIMER_POLL_INTERVAL = 0.02
_UNWIND_ITERATIONS = 20
_CONTROL_FRAMES = frozenset(("credit", "due", "forecast", "compensate", "abort"))
_NO_VALUE: Encoded = ("", ())
_SPREAD_CANCELLATION: tuple[str, Header, Body] = ("spread", {}, b"")
"""Is queued like an answer, so that it takes effect when all tasks are blocked."""


class Instance:
    """Runs a role's function and routes the agent's frames to the part that waits for them."""

    def __init__(
        self, host: Host, run: RoleRun, input: Body, checkpoint: Checkpoint | None, adopted: Sequence[Delivery]
    ) -> None:
        self._host = host
        self._app = host.app.workflows.get(run.start.get("workflow", ""), host.app)
        """The app or workflow that the session runs."""
        self.link = run.link
        self.link.on_divergence = self._diverge
        self.link.on_crash = self._crash
        self.link.on_result = self._take_own_result
        self.run = run
        run.held_edition = editions.held(self._app._stored_edition)
        run.reading = self._app.compensate_with or host.app.compensate_with
        run.inherits_priority = bool(self._app.inherit_priority)
        self.steps = StepTable(self._app.cancel_grace_ms)
        if "remaining_ms" in run.start["ledger"]:
            self.steps.session_deadline = time.monotonic() + run.start["ledger"]["remaining_ms"] / 1000
        run.step_requests = self.steps.pending.keys()
        self.seen = (1 if checkpoint is None else 2) + len(adopted)
        self._answers: deque[tuple[str, Header, Body]] = deque()
        self._adopted = adopted
        self._retry: asyncio.TimerHandle | None = None
        self.context: Context | None = None
        """None until the role's function is called. Its calls raise once the role has ended."""
        self._in_role = False
        self._observation: Observation | None = None
        self._has_crashed = False
        self._cancellation: Cancellation | None = None
        self._stop: Stop | None = None
        context = host.context.copy()
        context.run(current_instance.set, self)
        context.run(current_run.set, run)
        if losses := run.memos.with_prefix(LOSS_PREFIX):
            context.run(accepted_losses.set, losses)
        self._main = context.run(asyncio.Task, self._live(input, checkpoint), loop=run.loop)
        self.steps.attempts.main_task = weakref.ref(self._main)

    # Frames from the agent

    def receive(self, kind: str, header: Header, body: Body) -> None:
        """Handles a frame."""
        self.seen += 1
        self.run.credit.resumed_at = real_time.monotonic()
        if not self.link.is_active:
            self.link.note_activity()
        if self.link.is_aborted:
            return
        if kind in _CONTROL_FRAMES:
            self._control(kind, header, body)
        elif self._answers or kind in ("stop", "cancel", "elapsed") or (kind != "run" and (self.run.tasks.is_concurrent or self.run.tasks.has_set_timer)):
            self.steps.attempts.is_stopping |= kind == "stop"
            self._answers.append((kind, header, body))
            self._host.deliver_when_blocked(self)
        else:
            self._deliver(kind, header, body)

    def _control(self, kind: str, header: Header, body: Body) -> None:
        """Handles a frame that is outside the recorded order."""
        if kind == "credit":
            self.run.credit.grant(header["bytes"])
        elif kind == "due":
            self.run.checkpoint.is_due = True
            self.run.checkpoint.is_last |= bool(header.get("stop"))
        elif kind == "forecast":
            self.steps.forecast = Forecast(header, body)
        elif kind == "compensate":
            self.steps.turn = header["order"]
            self.run.tasks.notify()
        elif kind == "abort":
            if self.link.id in self._host.instances:
                self.steps.confirm()
                for step in self.steps.pending.values():
                    step.note_abort()
            if header.get("abandoned") and not header.get("stopping"):
                self.steps.outlive_round()
            if header.get("stopping") or not header.get("abandoned"):
                self.steps.attempts.report_running()
            self._abort(header.get("abandoned", False))

    def deliver_next(self) -> bool:
        """Hands over one queued answer, or else asks to fire the timers that are due. Returns whether more is ready."""
        run = self.run
        if self._answers and self._must_wait():
            if self._retry is not None:
                self._retry.cancel()
            host = self._host
            self._retry = host.loop.call_later(_TIMER_POLL_INTERVAL, host.deliver_when_blocked, self, context=host.context)
            return False
        has_timers = run.records_timers and run.tasks.has_set_timer
        if not self._answers:
            if has_timers:
                run.firings.ask(self.seen, time.monotonic() - run.credit.resumed_at)
            return False
        kind, header, body = self._answers.popleft()
        if kind != "elapsed":
            self._deliver(kind, header, body)
        elif run.records_timers:
            self.link.unseen_firings -= header["firing"] == "replayed" and self.link.unseen_firings > 0
            if header["firing"] != "declined":
                run.now_ms = max(run.now_ms, run.latest_ms)
            run.firings.deliver(header)
        return bool(self._answers) or (has_timers and run.firings.has_due)

    def _must_wait(self) -> bool:
        """Whether the first queued answer waits for the role."""
        run, (kind, header, _) = self.run, self._answers[0]
        if not run.records_timers:
            return timer_markers.comes_first(run) or self._is_loading()
        if kind != "elapsed":
            return self._is_loading()
        if run.wake is None:
            return not self.link.is_closed
        return run.firings.must_wait(header, lambda: not run.credit.waiters and run.tasks.are_blocked(self._main))

    def _is_loading(self) -> bool:
        """Whether a stop has to wait until the role's function is back where an earlier instance has left it."""
        return self._answers[0][0] == "stop" and self._in_role and self.context is None and not self._is_first_run()

    def _is_first_run(self) -> bool:
        return self.run.start["incarnation"] == 1 and not self.run.progress.is_restored and not self.run.recorded.is_replaying

    def _take_own_result(self, header: Header, body: Body) -> None:
        self._host.context.copy().run(self._deliver, "result", header, body)

    def _deliver(self, kind: str, header: Header, body: Body) -> None:
        run = self.run
        step = self.steps.pending.get(header.get("request", 0))
        if (now_ms := header.get("now")) and now_ms > run.latest_ms:
            run.latest_ms = now_ms
        if kind != "run" and run.latest_ms > run.now_ms and not (step is not None and step.call.answer.done() and run.records_timers):
            run.now_ms = run.latest_ms
        if run.span is not None:
            run.span.note_frame(kind)
        if run.cursor.needs_frames:
            run.cursor.note_frame(kind)
        if run.lineage.originals:
            run.lineage.note_frame(kind)
        if not run.records_timers and kind in ANSWERS:
            run.crossings.note_answer(header.get("request", 0), not run.recorded.answers)
        if run.recorded.is_replaying:
            run.recorded.note_frame(kind)
        if kind != "run":
            run.delivered += 1
            run.tasks.woken_by_timer = None
            for hook in run.answer_hooks and tuple(run.answer_hooks):
                hook()
        if kind == "message":
            if "taken" in header:
                run.progress.note_taken(header["taken"])
            run.position.note_message(header.get("state"))
            run.mailbox.deliver(header, body)
        elif step is not None:
            try:
                step.receive(kind, header, body)
            except Aborted:
                return
            except mutations.Unrepeatable as error:
                self._diverge(
                    f"{step.call.place}: step `{step.call.name}` changed an object that it was given, and a replay "
                    f"cannot repeat that: {error}; return the new value from the step instead, and resume this "
                    "session with `--accept-changes`, which continues without the change"
                )
            run.tasks.notify()
        elif kind in ("cancel", "stop"):
            # A restored role may not have seen an abandoned timer fire, and these frames carry no time.
            run.now_ms = max(run.now_ms, run.start["now"])
            run.recorded.note_cancel()
            (self._cancel if kind == "cancel" else self._begin_stop)(header.get("reason") or "the session was cancelled")
        elif kind == "spread" and (stop := self._cancellation or self._stop) is not None:
            stop.spread()
            run.tasks.notify()
        elif header.get("request") in run.inbox.listens:
            run.inbox.deliver(header, body)
        elif kind in ("fired", "child"):
            run.children.note_end(header["request"])
            if (timer := run.timers.pop(header["request"], None)) is not None and not timer.done():
                timer.set_result((header, body))
            run.tasks.notify()

    def is_blocked(self) -> bool:
        """Whether only a further frame lets a task continue."""
        has_due_timer = self.run.tasks.has_set_timer and self.run.firings.has_due
        return not (self._answers or has_due_timer) and self.run.tasks.are_blocked(self._main)

    # Life cycle

    def park(self) -> None:
        """Detaches permanently. The role stays suspended while attempts with a grant run, which may use its resources."""
        if self.link.id not in self._host.instances:
            return
        self._host.remove(self)
        self._answers.clear()
        self.link.detach()
        self.run.credit.waive()
        self._abort_after_grants()

    def _abort_after_grants(self) -> None:
        grants = (it.grant for it in self.steps.attempts.open if it.grant is not None and it.grant.is_open)
        if (grant := next(grants, None)) is not None:
            grant.on_outcome = partial(self.run.loop.call_soon, self._abort_after_grants, context=self._host.context)
        else:
            self.receive("abort", {"abandoned": True, "stopping": True}, b"")

    async def _finish_cleanup(self, cancellation: Cancellation) -> None:
        """Waits while other tasks react to `cancel` with steps, timers and child sessions."""
        while not cancellation.has_spread:
            await self.run.tasks.change()
        cancellation.cancel_queued()
        while self.run.tasks.running:
            for _ in range(_UNWIND_ITERATIONS):
                await asyncio.sleep(0)
            has_timers = not all(timer.done() for timer in self.run.timers.values())
            if not (self.steps.pending or (has_timers and cancellation.is_cleaning_up())):
                return
            await self.run.tasks.change()

    async def _live(self, input: Body, checkpoint: Checkpoint | None) -> None:
        try:
            if settle := self.run.start["ledger"].get("settle"):
                await self._settle(settle)
            result, error = await self._play(input, checkpoint)
            if self.steps.abandoned.steps and error is None and not self._stopping():
                await self.steps.compensate_unreceived(self.run)
            if not self.link.is_cancelled:
                self._send_done(result, error)
                while self.steps.compensations and not self.link.is_cancelled:
                    await self.run.tasks.change()
            if self.link.is_cancelled:
                if self.context is None and any(it.has_residents for it in self.steps.compensations):
                    await self._load_without_role()
                await self.steps.compensate(self.run)
                self._send_done(_NO_VALUE, None)
            if not self.link.is_aborted:
                self._leave()
                # Without these cycles, the instance is freed at once and the collector rarely runs.
                current_instance.set(None)
                self.run.context = None
        except GeneratorExit:
            raise
        except BaseException as error:
            if not self.link.is_aborted:
                self._leave(self._send_failure(error))
        finally:
            self.run.progress.close()

    async def _settle(self, settle: Header) -> NoReturn:
        """Reports the outcome of an interrupted step, and waits for the agent to abort the instance."""
        await self._load_without_role()
        Step(self.steps, intents.restore(self.run, settle))
        await Answer(loop=self.run.loop)
        raise Aborted

    async def _load_without_role(self) -> None:
        """Provides what a saved call may use."""
        self.run.role = self._role()
        self.run.loaded = await self._host.loader.load(self.run.role.name)
        self.run.context = self.context = Context(self.run, self.steps, None, None)

    async def _play(self, input: Body, checkpoint: Checkpoint | None) -> tuple[Encoded, str | None]:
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
        if failure is not None or self._observation is not None:
            self._observe_end(failure)
        if isinstance(failure, ClassChanged):
            # An adapter has decoded a record of its own.
            decoding.stop(self.run, "a recorded value", failure)
        if self.steps.half_read and not self.link.is_aborted:
            generators.check(self.run, self.steps.half_read)
        if self.link.is_aborted:
            raise Aborted
        terminal: Exception | None = None if failure is None else terminal_error(failure)
        if terminal is None and failure is not None and self.run.rules.fails_with_child:
            terminal = child_error(failure)
        # A replay does not repeat a crash, so cleanup that the crash triggers must have no recorded effects.
        self.link.is_closed = self._has_crashed = failure is not None and terminal is None and not self._stopping()
        if self._has_crashed and self.link.holdback is not None:
            for request in self.link.holdback.withdraw():
                self.steps.pending.pop(request, None)
        if self._cancellation is not None:
            await self._finish_cleanup(self._cancellation)
        elif self.run.tasks.running and failure is None:
            mistakes.report_unstarted_tasks(self.run)
        if self.run.rules.settles_calls and not (self._has_crashed or self.link.is_cancelled):
            await self._end_calls(has_failed=failure is not None)
        if self._stop is not None:
            self._stop.list_failures(failure, self.steps.failed_cleanups)
        if self.run.tasks.running or self.steps.pending:
            await survivors.finish(self.run, self.steps)
            for step in list(self.steps.pending.values()):
                step.abandon()
                # The agent cannot apply the grace period, because it learns of the error only after the steps.
                if terminal is not None:
                    step.interrupt()
        if self.steps.pending:
            with mistakes.report_slow_steps(self.run, self.steps.attempts, failure):
                while self.steps.pending:
                    await self.run.tasks.change()
        if self.run.recorded.postponed:
            self.run.recorded.run_postponed()
        if self.link.losses is not None:
            self.link.report_losses()
        if self.steps.attempts.stragglers:
            await stragglers.wait(self.steps.attempts.stragglers, self._has_crashed)
        if failure is None and not self.run.inbox.is_empty():
            await self.run.inbox.report_unread()
        self.steps.attempts.report_running()
        self.link.is_closed = True
        if failure is not None and not (self.link.is_stopped and isinstance(failure, asyncio.CancelledError)):
            if terminal is None and not self._stopping():
                raise failure
            self._report(failure)
            self.link.log("error", failures.format_traceback(failure))
        return result, None if terminal is None else summary(terminal).removeprefix("TerminalError: ")

    async def _end_calls(self, has_failed: bool) -> None:
        """Ends the tasks, steps and children that outlive the function of a role."""
        run, steps = self.run, self.steps
        if not (run.tasks.running or steps.pending or run.children.awaited or run.children.cancelled):
            return
        if self._stop is None:
            for step in steps.pending.values():
                step.is_left = not step.call.answer.done()
        await end_tasks(run, steps, None if self._stop is None else self._stop.reason)
        steps.abandoned.interrupt()
        if has_failed or self._stop is not None:
            for request, key in list(run.children.awaited.items()):
                run.children.abandon(request, key, steps.attempts.grace_ms)
        while run.children.cancelled and not self.link.is_aborted:
            await run.tasks.change()

    def _observe_end(self, error: BaseException | None) -> None:
        """Shows the end of the role's function to the user's tools."""
        is_stopped = self.link.is_aborted or (self.link.is_stopped and isinstance(error, asyncio.CancelledError))
        if error is None or is_stopped or not self.run.cursor.note_failure(error):
            error = None
        else:
            log_failure(describe(self.run), error)
        if self._observation is not None:
            self._observation.end(error)

    def _role(self) -> Role:
        role = self._app.roles.get(self.run.start["role"].partition("[")[0])
        if role is None:
            raise AppError(f"app `{self._app.name}` has no code for the role `{self.run.start['role']}`")
        return role

    async def _call_role(self, input: Body, checkpoint: Checkpoint | None) -> Encoded:
        role = self.run.role = self._role()
        on_change = self._app.on_change or self._host.app.on_change
        restored = prepare(self.run, self.steps, on_change, checkpoint, self._adopted)
        self._adopted = ()
        if self.run.start.get("undo") == "only" or self._never_starts():
            self._start_span()
            return _NO_VALUE
        decode = partial(decoding.decode, self.run, decoding.INPUT)
        try:
            arguments = role.arguments(self.run.start.get("content_type", ""), input, decode)
        except PayloadError as error:
            raise TerminalError(f"the input of role `{role.name}` does not decode: {error}") from None
        self._in_role = True
        if not self.run.records_timers:
            self.run.tasks.record_timer = partial(timer_markers.record_cancellation, self.run, self.steps)
        try:
            self.run.loaded = await self._host.loader.load(role.name)
            self._start_span()
            recovery = hooks.Recovery.of(self.run.start, checkpoint is not None) if "recovery" in self.run.start else None
            if recovery is not None and (hook := self._app.recovery_hooks.get(role.name)):
                await hooks.call(hook, recovery)
            self.run.context = self.context = Context(self.run, self.steps, recovery, restored)
            self.run.cursor.begin()
            if self._app.role_hooks:
                self._observation = Observation(self._app.role_hooks, describe(self.run), self.link.warn_once)
            self.run.wake = partial(self._host.deliver_when_blocked, self)
            if self.run.is_trial:
                # This count is out of date, so it only shows that the role has loaded. The trial's time limits begin then.
                self.link.write('{"type":"idle","seen":0}')
            self.run.progress.main = main = role.function(self.context, *arguments)
            value = await main
        finally:
            self._in_role, self.run.tasks.record_timer = False, None
        if role is not self._app.first_role:
            return _NO_VALUE
        try:
            return codecs.check_size(codecs.encode(value), "it")
        except PayloadError as error:
            raise TerminalError(f"the result of role `{role.name}` cannot be saved: {error}") from None

    def _never_starts(self) -> bool:
        """Whether the session stops before the role's function has ever been called."""
        if (edition := self._app._stored_edition) is not None:
            return upgrade.refuse_new_role(self.run, self._app.name, edition, self._is_first_run())
        return bool(self.run.start.get("stopping")) and self._is_first_run()

    def _start_span(self) -> None:
        if tracing.has_provider():
            from .replay.spans import RoleSpan

            self.run.span = RoleSpan(self._app.name, self.run.start, self._host.resources)

    def _stopping(self) -> bool:
        return self.link.is_stopped or bool(self.run.start.get("stopping"))

    def _send_done(self, result: Encoded, error: str | None) -> None:
        compensations = "true" if self.steps.compensations else "false"
        failure = ""
        if error is not None:
            shown, body = masked_with_original(error)
            failure, result = f',"error":{quote(shown)}', ("text/plain" if body else "", body)
        self.link.write(
            f'{{"type":"done","content_type":"{result[0]}","compensations":{compensations}{failure}}}', result[1]
        )

    def _report(self, error: BaseException) -> None:
        if self.run.span is not None:
            self.run.span.note_failure(error)
        if self._host.on_exception is not None:
            self._host.on_exception(self, error)

    def _send_failure(self, error: BaseException) -> str:
        self._report(error)
        traceback = masked(failures.format_traceback(error))
        text = summary(error) + mistakes.remedy(error, self.context)
        shown, body = masked_with_original(text)
        header = json.dumps({"type": "failed", "error": shown, "traceback": traceback})
        self.link.write(header, body)
        return header

    def _diverge(self, cause: str) -> None:
        """Stops a replay that would differ from the recorded run, in a way that the role cannot catch."""
        header = json.dumps({"type": "failed", "error": masked(cause), "traceback": "", "diverged": True})
        self.link.write(header)
        self._abort(is_abandoned=True, failure=header)

    def _crash(self, error: BaseException) -> None:
        self._abort(is_abandoned=False, failure=self._send_failure(error))

    def _leave(self, failure: str | None = None) -> None:
        if self.link.holdback is not None:
            self.link.holdback.flush()
        self.link.is_closed = self.link.is_gone = True
        self.link.on_divergence = self.link.on_crash = self.link.on_result = self.link.on_request = self.run.wake = None
        if self.run.tasks.has_set_timer:
            self.run.firings.release()
        self._answers.clear()
        self._host.remove(self, failure)

    def _forget_requests(self) -> list[Answer]:
        """Returns the futures that still wait."""
        answers = self.run.clear() + [step.call.answer for step in self.steps.pending.values()]
        self.steps.pending.clear()
        return [answer for answer in answers if not answer.done()]

    def _begin_stop(self, reason: str) -> None:
        self.link.write('{"type":"stopped"}')
        self.link.is_stopped = True
        upgrade.adopt_current(self.run)
        self.steps.abandoned.interrupt()
        self._stop = Stop(self.run, self._main if self._in_role else None, reason)
        if self.run.tasks.running:
            self._answers.appendleft(_SPREAD_CANCELLATION)

    def _cancel(self, reason: str) -> None:
        self.link.write('{"type":"cancelled"}')
        if self.run.tasks.has_set_timer:
            # The agent drops the frames that have crossed `cancel`.
            self.run.firings.is_asking = False
        if self.link.is_cancelled:
            return
        self.link.is_stopped = self.link.is_cancelled = True
        if self._in_role:
            self._main.cancel(reason)
        # Credit arrives outside the recorded order, so it must not let a waiting call through in the meantime.
        for turn in self.run.credit.waiters:
            turn.cancel()
        self._cancellation = Cancellation(self.run.tasks.running, self._forget_requests())
        if self.run.tasks.running:
            self._answers.appendleft(_SPREAD_CANCELLATION)
        else:
            self._cancellation.spread()
        self.run.tasks.notify()

    def _abort(self, is_abandoned: bool, failure: str | None = None) -> None:
        self.link.is_closed = self.link.is_aborted = True
        self._answers.clear()
        if self.run.tasks.has_set_timer:
            self.run.firings.release()
        for answer in self._forget_requests():
            answer.set_exception(Aborted())
            answer.exception()  # Marks it as retrieved, because not every future has a waiter.
        # The loop holds only a weak reference to a task.
        confirmation = self._confirm_abort(is_abandoned, failure)
        self._aborting = self._host.context.copy().run(asyncio.Task, confirmation, loop=self.run.loop)

    def _cancel_tasks(self) -> list[asyncio.Future[Any]]:
        steps = (attempt.task for attempt in self.steps.attempts.open if attempt.task is not None)
        return [task for task in (self._main, *self.run.tasks.running, *steps) if task.cancel()]

    async def _confirm_abort(self, is_abandoned: bool, failure: str | None) -> None:
        """Lets `Aborted` unwind the tasks, and cancels the others until they end.

        Threads cannot be stopped. They are waited for, unless the runtime has abandoned their round.
        """
        for _ in range(_UNWIND_ITERATIONS):
            if not self._in_role and not self.run.tasks.running:
                break
            await asyncio.sleep(0)
        while (remaining := self._cancel_tasks()) or (self.steps.attempts.open and not is_abandoned):
            if remaining:
                await asyncio.wait(remaining, timeout=_RECANCEL_INTERVAL)
            else:
                await asyncio.sleep(_RECANCEL_INTERVAL)
        if self.steps.attempts.stragglers and not is_abandoned:
            await stragglers.wait(self.steps.attempts.stragglers, self._has_crashed)
        self.link.write('{"type":"aborted"}', always=True)
        self._leave(failure)
