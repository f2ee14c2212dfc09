"""Takes a call of `ctx.step` through its attempts, their recorded outcomes, and the waits between them."""

from __future__ import annotations

import contextlib
import json
from json.encoder import encode_basestring_ascii as quote
from types import FrameType
from typing import TYPE_CHECKING, Any, Literal
from zlib import crc32

from ...codecs import Body, exact, failures
from ...errors import PayloadError
from ...masking import masked
from .. import undo
from ..released import swaps
from ..replay import decoding
from ..stopping.abandoned import Abandoned
from ..transport import Header, real_time
from ..transport.grant import Grant
from ..transport.holdback import REJOIN
from ..transport.introspection import Answer
from ..values import change_records, leaves, mutations, previews
from ..values.fingerprint import fingerprint
from . import generators, hedging, holds, intents, readings, signatures, variables
from .ahead import Early, Forecast
from .attempt import Attempt, Attempts
from .call import Call
from .failed_calls import FailedCall

if TYPE_CHECKING:
    from ..replay.run import RoleRun

_ORDERS_PER_FRAME = 10_000
"""A header has at most 1 MiB."""

State = Literal["requested", "running", "backing off", "ended"]


class StepTable:
    """The steps of an instance: those that wait for the agent, and what the others have left behind."""

    def __init__(self, grace_ms: int) -> None:
        self.pending: dict[int, Step] = {}
        """By the request of their current attempt or backoff."""
        self.attempts = Attempts(grace_ms)
        self.abandoned = Abandoned()
        self.failed_cleanups: list[tuple[Exception, str]] = []
        """The errors that steps have raised since the stop, with the steps' names."""
        self.compensations: list[readings.Readings] = []
        self.turn: int | None = None
        """The `order` of the step whose compensation the agent wants next."""
        self.repeated_changes: dict[int, int] = {}
        """See `change_records.repeat`."""
        self.half_read: dict[int, generators.HalfRead] = {}
        """By the generator's id."""
        self.has_new_outcome = False
        self.opaque_calls: dict[str, signatures.OpaqueCall] = {}
        self.failed_calls: dict[str, FailedCall] = {}
        """By the step's name."""
        self.session_deadline: float | None = None
        """As the start or the latest attempt has shown it."""
        self.forecast: Forecast | None = None
        self.unconfirmed: Grant | None = None
        """Of an outcome with which the role has continued, and which the agent may not have."""

    def confirm(self) -> None:
        """Notes a frame which shows that the agent has the last outcome, or has no use for it."""
        if self.unconfirmed is not None:
            self.unconfirmed.is_answered, self.unconfirmed = True, None

    def abandon_cancelled(self, run: RoleRun) -> None:
        """Abandons the steps whose tasks were cancelled, before those tasks run. An equal call can then claim them."""
        run.tasks.has_new_cancellation = False
        for step in [it for it in self.pending.values() if it.call.answer.cancelled() and not it.call.is_abandoned]:
            run.tasks.note_cancelled_call()
            step.lose_caller()

    def outlive_round(self) -> None:
        """Tells the attempts without a recorded outcome that the runtime has ended the role's round."""
        unrecorded = [step.attempt for step in self.pending.values() if step.attempt is not None]
        for attempt in dict.fromkeys((*unrecorded, *self.attempts.open)):
            attempt.outlive_round()

    async def compensate(self, run: RoleRun) -> None:
        """Runs the compensations as idempotent steps, in the order that the agent decides."""
        readings.check(run, self.compensations)
        left, self.compensations = {it.order: it for it in self.compensations}, []
        orders = list(left)
        for end in range(_ORDERS_PER_FRAME, len(orders) + _ORDERS_PER_FRAME, _ORDERS_PER_FRAME):
            run.link.write(json.dumps({"type": "compensable", "orders": orders[end - _ORDERS_PER_FRAME : end], "more": end < len(orders)}))
        while left:
            while self.turn is None:
                await run.tasks.change()
            pending, self.turn = left.pop(self.turn), None
            await self._undo(run, pending, has_others=bool(left))

    async def compensate_unreceived(self, run: RoleRun) -> None:
        """Gives up the abandoned steps that have ended, newest first. Those without a compensation stay listed."""
        while step := next((it for it in reversed(self.abandoned.steps) if it.has_ended), None):
            self.abandoned.remove(step)
            if step.readings is not None:
                self.compensations.remove(step.readings)
                await self._undo(run, step.readings, has_others=bool(self.compensations))

    def _undo(self, run: RoleRun, pending: readings.Readings, has_others: bool) -> Answer:
        done, is_live = pending.choose()
        try:
            arguments = done.recorded_arguments(run)
        except PayloadError as error:
            decoding.stop(run, f"the compensation of step `{done.name}`", error)
        call = Call(run, f"undo/{done.key}", f"compensate {done.name}", done.function, arguments)
        call.keywords, call.compensates, call.idempotent = done.keywords, done.order, True
        call.shares_objects = is_live and has_others
        Step(self, call)
        return call.answer


class Step:
    """Starts when it is created. Frames drive it, and not the task that awaits the call's answer, so that cancelling
    that task does not interrupt a side effect.

    State        Frame     Next state
    requested    `run`     running
    requested    `result`  as from running; this is a replay
    running      `result`  ended, or for a retry backing off or requested
    backing off  `fired`   requested, or ended if the caller has stopped waiting
    """

    # Few steps have them.
    _as_written: Any = None
    """The function of its compensation, before `variables.with_passed`."""
    _is_held = False
    """Its last attempt has paused the session. Whatever its recorded outcome is, it may have taken effect."""
    _retry_watch: hedging.RetryWatch | None = None
    _generators: tuple[tuple[Any, bool], ...] = ()
    """From `change_records.half_read`. Its own retries may continue to read them."""

    def __init__(self, table: StepTable, call: Call, caller: FrameType | None = None) -> None:
        if table.half_read:
            generators.check(call.run, table.half_read, call.roots())
        self.call = call
        self.attempt: Attempt | None = None
        """Is set while the step is running."""
        self.readings: readings.Readings | None = None
        """Of its compensation, once it has succeeded."""
        self.is_left = False
        """Its role has ended without cancelling it, so a success is listed, and not compensated."""
        self._table = table
        self.requested_key = call.key
        self._unreceived: tuple[Any, ...] = ()
        """The result, if no caller has taken it."""
        self._was_rejoined = False
        self._number = call.settles and call.settles - 1
        self._description = ""
        self._variables: readings.Digests = {}
        if call.compensation is not None:
            self._as_written = call.compensation.function
            if caller is None and variables.may_capture(call.compensation) and (call.reading or call.run.reading) != "live":
                call.compensation = variables.with_passed(call.compensation, call.keywords)
            self._variables = readings.at_request(call.run, call.compensation, call.reading)
        call.has_small_arguments = leaves.are_small(call.arguments)
        signature = self._signed = signatures.of_step(call, table.opaque_calls) if call.run.signs and call.place is not None else None
        self._signature = f',"signature":{signatures.dump(signature)},"ahead":true' if signature else ""
        if signature and "opaque" in signature and (noted := table.opaque_calls.get(call.name)) and noted.is_ordered:
            self._signature += ',"ordered":true'
        self._created = real_time.monotonic()
        self._state: State = "requested"
        self._request, self._first_request = 0, call.run.link.last_request + 1
        if not table.has_new_outcome:
            call.follows_crash = "recovery" in call.run.start or call.run.resources.has_injected_crash
        if not (signature and table.forecast is not None and self._follow_forecast(signature)):
            self._request_attempt(caller)

    def receive(self, kind: str, header: Header, body: Body) -> None:
        """Handles a frame for the current request.

        Raises:
            mutations.Unrepeatable: The replay would differ from the recorded run.
            Aborted: The outcome no longer decodes, and the replay has stopped.
        """
        call = self.call
        if self._table.unconfirmed is not None:
            self._table.confirm()
        if "assigned" in header:
            call.assign(header["assigned"])
        if kind == "run":
            grant, grants = None, call.run.resources.grants
            if grants is not None and "grant" in header and (grant := grants.begin(call.run.link.id, header)) is None:
                return
            self._state = "running"
            call.execution = header.get("execution", "")
            call.origin = header.get("key")
            call.was_interrupted = bool(header.get("unknown"))
            in_doubt = "lookup" in header or (self._is_held and not call.idempotent)
            self.attempt = Attempt(self._table.attempts, call, self._number, self._request)
            self.attempt.grant = grant
            if "early" in header:
                self.attempt.early = Early(header["early"], self._created, real_time.monotonic())
            if (loan := call.run.resources.loan) is not None:
                self.attempt.place = loan.take(call.run.link.id)
            if "remaining_ms" in header:
                self.attempt.session_deadline = real_time.monotonic() + header["remaining_ms"] / 1000
            self._table.session_deadline = self.attempt.session_deadline
            self.attempt.true_number += header.get("reruns", 0)
            if "heartbeat" in header:
                self.attempt.pulse(header["heartbeat"])
            if "supplied" in header:
                self.attempt.supply(header["supplied"])
            else:
                self.attempt.start(in_doubt, bool(header.get("timed_out")))
        elif kind == "result":
            if self.attempt is not None and self.attempt.grant is not None:
                self._table.unconfirmed = self.attempt.grant
                if "early" not in header:
                    self._table.confirm()
            is_replayed = self._state == "requested"
            try:
                if is_replayed:
                    call.context.copy().run(self._conclude, header, body)
                else:
                    self._conclude(header, body)
            except PayloadError as error:
                decoding.refuse(call.run, f"the outcome of step `{call.name}`", body, error, is_replayed)
                self._raise(error)
        elif call.answer.done():
            self._enter("ended")
        else:
            self._request_attempt()
        if self._generators and self.has_ended:
            self._table.half_read |= {id(it): generators.HalfRead(call, it, was_new) for it, was_new in reversed(self._generators)}
            self._generators = ()
            generators.check(call.run, self._table.half_read, [step.call.roots() for step in self._table.pending.values()])

    def note_abort(self) -> None:
        """The agent no longer waits for the current attempt."""
        if self.attempt is not None and self.attempt.grant is not None:
            self.attempt.grant.note_abort()

    def abandon(self) -> None:
        """Lets the current attempt finish, and makes no further one."""
        self.call.answer.cancel()
        if self._state == "backing off" and self._request in self._table.pending:
            self.call.run.timers[self._request] = self.call.answer
            self._enter("ended")

    @property
    def has_ended(self) -> bool:
        """Whether it waits for no frame."""
        return self._state == "ended"

    def lose_caller(self) -> None:
        """Abandons the step because its caller was cancelled, and tells the agent."""
        call, run, answer = self.call, self.call.run, self.call.answer
        has_failed = answer.done() and not answer.cancelled() and answer.exception() is not None
        if call.is_abandoned or has_failed:
            return
        if answer.done() and not answer.cancelled():
            self._unreceived = (answer.result(),)
        call.is_abandoned = True
        self.abandon()
        settles = run.rules.settles_calls and not (run.link.is_closed or run.link.is_cancelled)
        if settles or not call.readonly:
            grace_ms = self._table.attempts.grace_ms if settles else None
            run.link.note_abandoned(self._request, self.requested_key, self._number, grace_ms, self._first_request)
        if settles and not self.is_left and not call.readonly:
            self._table.abandoned.add(self)
        if settles and (call.readonly or run.link.is_stopped or self.is_left):
            self.interrupt()

    def rejoin(self) -> None:
        """Gives an abandoned step a new caller. Unless it has succeeded, it continues with its attempts."""
        call = self.call
        call.answer, call.is_abandoned, call.grace = Answer(loop=call.run.loop), False, None
        call.run.link.write(f'{REJOIN},"key":{quote(self.requested_key)},"attempt":{self._number}}}')
        self._was_rejoined = not self.has_ended
        if self._unreceived:
            call.run.now_ms = max(call.run.now_ms, call.run.latest_ms)
            call.answer.set_result(self._unreceived[0])
        elif self.has_ended:
            self._table.abandoned.interrupt()
            self._request_attempt()
        elif self.attempt is not None:
            self.attempt.resume()
            if self._retry_watch is None or self._retry_watch.first is not self.attempt:
                self._retry_watch = hedging.watch(self._table.attempts, self.attempt, self._created)
            if self._retry_watch is not None:
                self._retry_watch.note_retry()

    def interrupt(self) -> None:
        """Limits the current attempt to the grace period, unless it has a compensation or is one."""
        call = self.call
        if call.compensation is None and call.compensates is None and call.grace is None:
            call.grace = 0 if call.readonly and call.is_abandoned and call.run.rules.settles_calls else self._table.attempts.grace_ms / 1000
            if self.attempt is not None:
                self.attempt.interrupt_after(call.grace)

    def _enter(self, state: State, request: int = 0) -> None:
        """Ends the current request. Every state but "ended" waits for the answer to a new one."""
        self._table.pending.pop(self._request, None)
        self._state, self._request, self.attempt = state, request, None
        if request:
            self._table.pending[request] = self

    def _follow_forecast(self, signature: dict[str, Any]) -> bool:
        """Ends the step with its recorded result, if that has been sent ahead. The agent still checks the request."""
        call, link, forecast = self.call, self.call.run.link, self._table.forecast
        if forecast is None or link.on_result is None or (answer := forecast.take(call, signature)) is None:
            self._table.forecast = None
            return False
        call.run.progress.note_call()
        self._enter("requested", link.next_request())
        link.write(
            f'{{"type":"step","request":{self._request},"key":{quote(call.key + "/1")},"name":{quote(call.name)},'
            f'"attempt":1,"begin":false,"call":{{"foreseen":true{self._signature}}}}}'
        )
        link.on_result(*answer)
        return True

    def _request_attempt(self, caller: FrameType | None = None) -> None:
        call, run = self.call, self.call.run
        number = self._number = self._number + 1
        begin = "false" if call.idempotent and call.compensation is None else "true"
        key = quote(f"{call.key}/{number}")
        fields = f',"key":{key},"name":{quote(call.name)},"attempt":{number},"begin":{begin}{call.limit_field}'
        if call.retry is not None:
            # The simulated time of a test is the same in every run.
            fields += f',"backoff":{call.retry._describe_backoff(may_jitter=run.resources.mocks is None)}'
        if call.timeout is not None:
            fields += f',"timeout_ms":{min(max(1, round(call.timeout * 1000)), 1 << 50)}'
        if call.compensates is not None:
            fields += f',"compensates":{call.compensates}'
        elif call.compensation is None:
            fields += f',"grace_ms":{self._table.attempts.grace_ms}'
        body = () if call.post is None else call.post[1:]
        if number > 1:
            # Only the copy that ran an attempt may have changed the arguments, so later attempts are not compared.
            self._enter("requested", run.request("step", fields + self._description, body))
            return
        if "undo" in run.start and not call.settles:
            has_digest = begin == "true" or "exposed" in run.start or (run.has_unsigned and swaps.needs_digest(run))
            if self._signature or has_digest or call.readonly or run.checkpoint.holds or body:
                self._description = self._describe_call(has_digest)
                fields += self._description
        if run.resources.settings.get("record_arguments", True):
            fields += f',"preview":{quote(masked(previews.arguments(call.function, call.arguments, call.keywords, call.has_small_arguments)))}'
        arguments = (fingerprint(call.function, call.arguments, call.keywords),) if "replica" in run.start and not body else body
        self._enter("requested", run.request("step", fields, arguments, caller))
        holdback = run.link.holdback
        if holdback is not None and not run.tasks.is_unordered:
            holdback.amendments[self._request] = self._describe_again

    def _describe_again(self, header: str) -> str:
        """A task had raised just before this call."""
        rest = header.replace(self._description, "", 1)[:-1]
        self._description = self.call.context.copy().run(self._describe_call, True)
        return f"{rest}{self._description}}}"

    def _describe_call(self, has_digest: bool) -> str:
        """Returns the fields by which the agent recognises the call after a rollback."""
        call = self.call
        fields = self._ledger_fields()
        if has_digest:
            fields += f',"digest":"{signatures.identity(call, self._signed)}"'
        if not fields:
            return ""
        idempotent = "true" if call.idempotent else "false"
        compensable = "false" if call.compensation is None else "true"
        return f',"call":{{"idempotent":{idempotent},"compensable":{compensable}{fields}}}'

    def _ledger_fields(self) -> str:
        call, run = self.call, self.call.run
        fields = self._signature + (swaps.fields(call) if run.tasks.is_unordered or run.tasks.has_hash_order else "")
        if call.readonly:
            fields += ',"readonly":true'
        if run.recorded.is_replaying and call.place is not None:
            fields += f',"place":{quote(call.place)}'
        if call.post is not None:
            fields += call.post[0]
        if call.is_optional:
            fields += ',"optional":true'
        if call.is_marker:
            fields += ',"marker":true'
        if call.compensation is not None and (intent := intents.describe(call)):
            fields += f',"intent":{intent}'
        if (signed := self._signed) and ("opaque" in signed or "varies" in signed) and (identity := signatures.retry_identity(call)):
            fields += f',"identity":"{identity}"'
        if signed and (adjacent := signatures.adjacent_digests(call)):
            fields += f',"adjacent":{adjacent}'
        if (failed := self._table.failed_calls.get(call.name)) and failed.has_objects_of(call):
            fields += f',"reuses":{quote(failed.key)}'
        is_exposed = "exposed" in run.start
        # A role that no failure rolls back pays for the digest only while it has a callback to hand out.
        if not (is_exposed or (run.checkpoint.holds and run.tokens)):
            return fields
        from .requests import Request

        request = Request(call)
        if is_exposed or request.tokens:
            fields += f',"request":"{request.digest}"' + ',"opaque":true' * request.is_opaque
        if is_exposed and request.hidden:
            fields += f',"hidden":"{request.hidden}"'
        if is_exposed and "[" in run.start["role"]:
            fields += ',"portable":true'
        if request.tokens:
            fields += f',"tokens":{json.dumps(sorted(request.tokens))}'
        return fields

    def _conclude(self, header: Header, body: Body) -> None:
        """Uses only what was recorded, so that the first run and a replay behave alike."""
        call, is_replayed = self.call, self._state == "requested"
        self._table.has_new_outcome |= not is_replayed
        self._enter("ended")
        content_type = header.get("content_type", "")
        description: Body = b""
        may_continue = True
        if ";" in content_type:
            content_type, body, description = undo.detach(content_type, body)
        if content_type == change_records.CONTENT_TYPE:
            content_type, body, changes, sharing = change_records.unwrap(body)
            if call.compensates is None:
                may_continue = self._repeat(changes, sharing, is_replayed)
            elif is_replayed and header["outcome"] == "ok":
                # After a restore, a compensation may have copies of the objects that it changed.
                with contextlib.suppress(mutations.Unrepeatable):
                    change_records.repeat(call.roots(), changes, bool(sharing), self._table.repeated_changes)
        self._is_held = content_type == holds.CONTENT_TYPE
        if header["outcome"] == "ok":
            if call.compensation is not None:
                done = call.compensation._replace(order=header["order"], content_type=content_type, body=bytes(body))
                done = done._replace(description=bytes(description))
                pending = readings.Readings.of_step(call.run, done, call.reading, self._variables, self._as_written)
                if call.answer.done():
                    pending.note_unreceived()
                self._table.compensations.append(pending)
                self.readings = pending
                if is_replayed:
                    # A trial must find what would prevent the compensation.
                    pending.check_record()
            if call.run.link.is_stopped and call.has_partial_result():
                self._table.abandoned.remove(self)
                self._raise(call.interruption_error())
            elif may_continue and not call.answer.done():
                call.answer.set_result(exact.decode(content_type, body))
            elif self in self._table.abandoned.steps:
                self._unreceived = (exact.decode(content_type, body),)
        elif not may_continue:
            return
        elif self._is_held:
            if not call.answer.done():
                self._request_attempt()
        elif call.run.rules.settles_calls and self._was_cut_short(header["outcome"] == "unknown", bool(content_type)):
            self._was_rejoined = False
            if not call.answer.done():
                self._request_attempt()
        elif content_type:
            error, retry = failures.decode(content_type, body)
            delays = failures.delay_ms(content_type, body) if retry else None, header.get("backoff_ms", 0)
            self._retry_or_raise(error, retry, delays, is_replayed)
        else:
            self._raise(call.unknown_error())

    def _repeat(self, changes: list[Any], sharing: change_records.Sharing, is_replayed: bool) -> bool:
        """Makes the step's changes to its objects again, or checks that a replay can. Returns whether the role may go on."""
        call, run, is_shared = self.call, self.call.run, bool(sharing)
        is_settled = change_records.is_settled(sharing, run.delivered - 1 - call.answers_before)
        try:
            self._generators += tuple(change_records.half_read(call.roots(), changes, is_replayed))
            if is_replayed and not change_records.repeat(call.roots(), changes, is_shared, self._table.repeated_changes, is_settled):
                run.warn_of_replay(
                    f"change/{crc32(call.name.encode(errors='replace')):x}",
                    f"{call.place}: step `{call.name}` changed an object that holds a connection, and a replay does not "
                    "repeat that change; tell the class's data from its connection with `@rekindle.connection_state`",
                )
            is_checked = run.rules.checks_changes and not is_replayed
            change_records.check([change for change in changes if is_checked or not change.path], is_shared)
        except mutations.Unrepeatable:
            if run.memos.get(consent := f"unrepeated/{call.name}") is None:
                if run.start.get("stopping") and not run.link.is_cancelled and run.recorded.answers <= 1:
                    # The first run has paused here, so the stop finds the role at this call.
                    return False
                run.memos.dispute(consent)
                raise
            run.link.warn_once(f"{call.place}: a replay skips what step `{call.name}` has changed in its objects")
        return True

    def _was_cut_short(self, is_unknown: bool, has_error: bool) -> bool:
        """Whether the attempt has ended only because its step was abandoned, so that a caller needs another one."""
        call = self.call
        if not is_unknown:
            return not has_error
        can_continue = call.idempotent or call.unknown is not None
        return call.answer.done() or (can_continue and (self._was_rejoined or not has_error))

    def _retry_or_raise(self, error: Exception, retry: bool, delays: tuple[int | None, int], is_replayed: bool) -> None:
        """`delays` are the wait that the step has asked for, and the agent's backoff."""
        call, (requested_ms, backoff_ms) = self.call, delays
        if call.compensates is not None and is_replayed:
            # A compensation makes one new attempt per incarnation: the agent's restarts provide backoff and a limit.
            self._request_attempt()
        elif call.compensates is not None and not call.run.link.is_cancelled and call.run.link.on_crash is not None:
            call.run.link.on_crash(error)
        elif not retry or (call.retry is None and requested_ms is None):
            self._table.abandoned.remove(self)
            self._raise(error)
        elif call.answer.done():
            return
        elif delay_ms := max(backoff_ms, call.retry._note_retry(error)) if call.retry and requested_ms is None else requested_ms:
            key = quote(f"{call.key}/{self._number}/wait")
            self._enter("backing off", call.run.request("sleep", f',"key":{key},"ms":{delay_ms}'))
        else:
            self._request_attempt()

    def _raise(self, error: Exception) -> None:
        if self._signed and not self.call.readonly:
            self._table.failed_calls[self.call.name] = FailedCall.of(self.call)
        if not self.call.answer.done():
            self.call.answer.set_exception(error)
            if self.call.run.link.is_stopped:
                self._table.failed_cleanups.append((error, self.call.name))
