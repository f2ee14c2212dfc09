"""The calls that a role makes."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Mapping
from datetime import datetime, timedelta, timezone
from json.encoder import encode_basestring_ascii as quote
from typing import TYPE_CHECKING, Any, TypeVar, overload

from . import children, codecs, flow, pools, workflows
from .allowed import AllowedMessages, describe
from .app import App
from .durations import Duration, milliseconds, seconds
from .errors import Aborted, Timeout, UsageError, printable
from .message import Message, member_index
from .retry import Retry
from .signals import Signals
from .worker import batches, places
from .worker.compensations import Compensation, needed_keywords
from .worker.introspection import Answer
from .worker.progress import NO_STATE
from .worker.scope import current_step
from .worker.steps import Step

if TYPE_CHECKING:
    from random import Random
    from uuid import UUID

    from .app import Role
    from .hooks import Recovery
    from .worker.instance import Instance
    from .worker.mailbox import Delivery

T = TypeVar("T")

_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
# A nondeterministic role saves a larger state only within this share of its time, or when the agent asks.
_SMALL_CHECKPOINT_BYTES = 64 << 10
_MAX_SAVING_SHARE = 0.05
_MAX_SLEEP_MS = 1 << 50


class Context(Signals):
    """A role's connection to its session.

    After a crash the role's function runs again and gets the recorded answers to these calls. Everything else in it
    must be deterministic: put I/O, clocks and randomness into `step`, or use `now`, `random` and `uuid`.

    Attributes:
        session: The session's id.
        role: The role's name, such as `shop` or `trainer[3]`.
        incarnation: Increases each time the role restarts. For diagnostics only: it differs on replay.
        restored: The state of the checkpoint from which the role resumes, or None. For a pair of functions, the
            directory. If None would hide that earlier calls are done, `NO_STATE`, which is false.
    """

    __slots__ = (
        "_save_again_at",
        "_saves_every_round",
        "_checkpoint_every",
        "_instance",
        "incarnation",
        "restored",
        "role",
        "session",
    )

    def __init__(self, instance: Instance, role: Role, restored: Any) -> None:
        self._instance = instance
        self._checkpoint_every = role.checkpoint_every
        self._saves_every_round, self._save_again_at = role.saves_every_round, 0.0
        self.session: str = instance.start["session"]
        self.role: str = instance.start["role"]
        self.incarnation: int = instance.start["incarnation"]
        self.restored = restored

    @property
    def session_id(self) -> str:
        """The same as `session`."""
        return self.session

    @property
    def index(self) -> int:
        """The role's index in its family, from 1.

        Raises:
            UsageError: The role is not a member of a family.
        """
        index = member_index(self.role)
        if index is None:
            raise UsageError(f"role `{self.role}` is not a member of a family, so it has no index")
        return index

    @property
    def joined(self) -> bool:
        """Whether a resize or upgrade added the role. It then starts at the head of the loop, without state."""
        return bool(self._instance.start.get("joined"))

    def size(self, family: str | None = None) -> int:
        """The number of members of a family, by default of the role's own. After a resize the roles restart with it."""
        families = self._instance.start.get("families", {})
        name = (self.role if family is None else family).partition("[")[0]
        if name not in families:
            known = ", ".join(f"`{name}`" for name in families) or "none"
            raise UsageError(f"`{name}` is not a family of the protocol; its families are: {known}")
        size: int = families[name]["size"]
        return size

    @property
    def loaded(self) -> Any:
        """What the role's `app.on_load` function returned in this process."""
        return self._instance.loaded

    @property
    def recovery(self) -> Recovery | None:
        """Why this incarnation was started; None unless it is a restart. For diagnostics: it differs on replay."""
        return self._instance.recovery

    @property
    def replica(self) -> int | None:
        """Which copy of a role with `replicas` this is, from 0. For diagnostics: copies must behave alike."""
        return self._instance.start.get("replica")

    async def send(self, to: str, label: str, payload: Any = None) -> None:
        """Sends a message to a role, to a member such as `trainer[3]`, or to all of `trainer[*]`.

        Waits only if the receiver is far behind.

        Raises:
            PayloadError: The payload cannot be encoded or exceeds 256 MiB.
        """
        encoded = codecs.check_size(codecs.encode(payload), "the message", codecs.MESSAGE_BYTES)
        await self._send_encoded(to, label, encoded)

    def _send_encoded(self, to: str, label: str, encoded: codecs.Encoded) -> Awaitable[None]:
        instance = self._enter("send", while_cancelled=False)
        try:
            fields = f'"type":"send","to":{quote(to)},"label":{quote(label)}'
        except TypeError:
            raise UsageError(
                "the receiver and the label must be strings, as in `ctx.send(to, label, payload)`, "
                f"but have the types `{type(to).__name__}` and `{type(label).__name__}`"
            ) from None
        instance.progress.note_call()
        instance.position.note_send(to, label)
        return instance.emit(fields, encoded)

    def allowed(self) -> AllowedMessages:
        """Returns the messages that the protocol lets the role send now, with the JSON schemas of their payloads.

        Raises:
            UsageError: The role is in the lanes of a `par` or of a family.
        """
        instance = self._enter("allowed")
        return AllowedMessages(describe(instance, edge) for edge in instance.position.sends())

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
        instance = self._enter("receive", while_cancelled=False)
        if from_ is not None and not isinstance(from_, str):
            raise UsageError(
                f"the first argument of `ctx.receive` is the sender's name, not {from_!r}; pass a type as `type=`"
            )
        if isinstance(type, str):
            raise UsageError(
                f"`ctx.receive` cannot wait for the label {type!r}: its second argument is the payload's type; "
                "check the `label` of the message that it returns"
            )
        timer = None if timeout is None else self._start_timer("receive", timeout)
        try:
            delivery = instance.mailbox.take(from_) if instance.mailbox.unclaimed else None
            header, body = delivery or await self._next_message(from_, timer)
        finally:
            if timer is not None:
                timer.cancel()
        return _message((header, body), type)

    @overload
    async def gather(self, family: str, type: type[T]) -> list[Message[T]]: ...
    @overload
    async def gather(self, family: str, type: Any = None) -> list[Message[Any]]: ...
    async def gather(self, family: str, type: Any = None) -> list[Message[Any]]:
        """Returns one message from each member of a family, in the order of their indices, so sums are reproducible.

        Where the protocol has a quorum, returns the first messages that make it up; the others are discarded.
        """
        instance = self._enter("gather", while_cancelled=False)
        self.size(family)
        messages = [_message(it, type) for it in await batches.receive(instance, family.partition("[")[0], "each")]
        return sorted(messages, key=lambda message: message.index or 0)

    async def dispatch(
        self,
        family: str,
        items: Iterable[Any] | AsyncIterable[Any],
        type: Any = None,
        *,
        state: Any = ...,
        label: str | None = None,
    ) -> list[Message[Any]]:
        """Sends each item to whichever member of a pool is free, then tells all members to stop.

        Args:
            family: The pool. The protocol supplies the labels.
            items: Must yield the same items on replay. After a checkpoint, those already sent are skipped. A
                synchronous generator is read one item ahead, while all members are busy.
            type: Decodes the replies.
            state: `dispatch` checkpoints by itself if it is the role's first call. Otherwise pass the state with which
                the role returns to this call, as to `checkpoint`.
            label: The label of the items, if the role feeds several pools of this family.

        Returns:
            The members' replies that have a payload, in the order of the items, each with the index of its `item`. It
            saves no checkpoint once it has one. The item of a member that crashes goes to another member, once. If that
            fails too, the item's reply has the label `crash`.

        Raises:
            UsageError: The items differ from those before a restart, or every member has ended and items remain.
        """
        instance = self._enter("dispatch", while_cancelled=False)
        return await pools.dispatch(
            self, instance, family.partition("[")[0], items, type=type, state=state, label=label
        )

    async def collect(self, family: str, type: Any = None) -> AsyncIterator[Message[Any]]:
        """Yields the messages of a family's members as they arrive, up to and including the last one of each lane."""
        self.size(family)
        name, mailbox = family.partition("[")[0], self._instance.mailbox
        while True:
            instance = self._enter("collect", while_cancelled=False)
            # Waiting messages are kept where they prevent a checkpoint, because the agent counts them as received.
            if (delivery := mailbox.take(name)) is None:
                mailbox.unclaimed += await batches.receive(instance, name, "available")
                continue
            if not delivery[0].get("last"):
                yield _message(delivery, type)
                continue
            # A role that resumed from a checkpoint in this round would come back here and wait for another message.
            instance.checkpoint_holds += 1
            try:
                yield _message(delivery, type)
            finally:
                instance.checkpoint_holds -= 1
            return

    async def call(
        self,
        app: App | workflows.Workflow | str,
        input: Any = None,
        *,
        key: object = None,
        type: Any = None,
        timeout: Duration | None = None,
        sizes: Mapping[str, int] | None = None,
        priority: int = 0,
    ) -> Any:
        """Runs a workflow or a deployed app, once however often this role restarts, and returns its result.

        Args:
            app: A name such as "shop.etl", or the workflow's function or the `App`, whose return annotation then decodes
                the result.
            input: The child's input.
            key: Names the child: its id is `SESSION:ROLE:KEY`. Like a step's key, it may be used repeatedly.
                It is also the child's key for `max_concurrent_per_key`.
            type: The annotation that decodes the result.
            timeout: Cancels the child if it has not finished in this time.
            sizes: The sizes of the child's families, instead of their `count`.
            priority: Among waiting sessions, a higher one comes first.

        Raises:
            SessionError: The child could not start, failed, timed out, or was cancelled or terminated.
        """
        _, end, type = self._request_child("call", app, input, key, type, timeout, sizes, priority, (False, True))
        assert end is not None
        try:
            return children.decode(await end, type)
        except asyncio.CancelledError:
            self._instance.note_cancelled_call()
            raise

    async def start(
        self,
        app: App | workflows.Workflow | str,
        input: Any = None,
        *,
        key: object = None,
        type: Any = None,
        timeout: Duration | None = None,
        sizes: Mapping[str, int] | None = None,
        priority: int = 0,
        detach: bool = False,
    ) -> children.Child:
        """Like `call`, but returns once the child has started. The role saves no checkpoint until it has finished.

        With `detach`, the child is not cancelled with its parent, returns no result, and delays no checkpoint.
        """
        started, end, type = self._request_child("start", app, input, key, type, timeout, sizes, priority, (True, not detach))
        assert started is not None
        return await children.start(self._instance, started, end, type)

    def _request_child(
        self,
        call: str,
        app: App | workflows.Workflow | str,
        input: Any,
        key: object,
        type: Any,
        timeout: Duration | None,
        sizes: Mapping[str, int] | None,
        priority: int,
        waits: tuple[bool, bool],
    ) -> tuple[Answer | None, Answer | None, Any]:
        instance = self._enter(call)
        if not isinstance(app, str):
            if (target := workflows.definition(app)) is None:
                raise UsageError(
                    f"`ctx.{call}` takes an app or an app's name, or a function with `@app.workflow`, but got {app!r}; "
                    "to run a function, use `ctx.step(name, function)`"
                )
            type = workflows.result_type(target) if type is None else type
            app = target.name
        timeout_ms = None if timeout is None else max(1, milliseconds(timeout, "timeout"))
        return *children.request(instance, app, input, key, timeout_ms, sizes, *waits, priority=priority), type

    @overload
    async def step(
        self,
        key: str,
        fn: Callable[..., Awaitable[T]],
        /,
        *args: Any,
        retry: Retry | int | None = None,
        timeout: Duration | None = None,
        idempotent: bool = False,
        unknown: Callable[..., Any] | None = None,
        compensate: Callable[..., Any] | None = None,
        **kwargs: Any,
    ) -> T: ...
    @overload
    async def step(
        self,
        key: str,
        fn: Callable[..., T],
        /,
        *args: Any,
        retry: Retry | int | None = None,
        timeout: Duration | None = None,
        idempotent: bool = False,
        unknown: Callable[..., Any] | None = None,
        compensate: Callable[..., Any] | None = None,
        **kwargs: Any,
    ) -> T: ...
    async def step(
        self,
        key: str,
        fn: Callable[..., Any],
        /,
        *args: Any,
        retry: Retry | int | None = None,
        timeout: Duration | None = None,
        idempotent: bool = False,
        unknown: Callable[..., Any] | None = None,
        compensate: Callable[..., Any] | None = None,
        **kwargs: Any,
    ) -> Any:
        """Runs `fn(*args, **kwargs)` and records its result or exception. A replay returns the record instead.

        If the awaiting task is cancelled, the current attempt still finishes and registers its compensation. If the
        session stops, an attempt without a compensation is interrupted after the app's `cancel_grace`.

        Args:
            key: Names the step. It may be used repeatedly.
            fn: A coroutine function, or a function, which runs in a thread.
            retry: A policy, or a number of attempts. Default: one attempt.
            timeout: Fails an attempt with `StepTimeout`. A coroutine is cancelled. A thread cannot be, so a retry
                waits for it, and a success that comes after the last attempt is compensated.
            idempotent: If a crash interrupts the step, run it again.
            unknown: If a crash interrupts the step, call this with the same arguments and use its result. It raises
                `NotExecuted` to have the step run. After any other exception the outcome stays unknown.
            compensate: Undoes the step if the session is cancelled, times out or fails. It receives the step's result,
                followed by `args` and `kwargs` if it requires them, and must be idempotent.
            kwargs: For `fn`, except `limit`, if it is the name of an `app.limit`, and then `limit_key`. Each attempt
                waits for that limit. `limit_key` is a value, or a function of the step's arguments that returns one;
                each value has the whole limit to itself.

        Raises:
            OutcomeUnknown: A crash interrupted the step, which is not `idempotent`, and no lookup has answered.
            StepError: `fn` raised an exception that cannot be recorded as it is.
            PayloadError: The result cannot be saved.
            UsageError: `compensate` does not accept those arguments. The step has not run.
        """
        instance = self._enter("step")
        if not callable(fn):
            raise UsageError(f'step {key!r} needs a function, not {fn!r}: write `ctx.step("name", function, argument)`')
        if not (unknown is None or callable(unknown)) or not (compensate is None or callable(compensate)):
            raise UsageError(f"step {key!r}: `unknown` and `compensate` must be functions")
        if not (retry is None or isinstance(retry, Retry | int | float)):
            raise UsageError(f"step {key!r}: `retry` must be a `rekindle.Retry(...)` or a number, but is {retry!r}")
        name = printable(str(key)[:200])
        limit_field = flow.take_limit(instance.host.app.settings.get("limits", {}), name, fn, args, kwargs)
        undo_keywords = {} if compensate is None else needed_keywords(name, compensate, args, kwargs)
        step = Step(instance, instance.progress.key(f"step/{key}"), name, fn, args)
        step.keywords, step.idempotent, step.unknown = kwargs, idempotent, unknown
        step.limit_field = limit_field
        step.place = places.caller() or places.definition(fn) or f"role `{self.role}`"
        if retry:
            step.retry = retry if isinstance(retry, Retry) else Retry() if retry is True else Retry(attempts=retry)
        if timeout is not None:
            step.timeout = seconds(timeout)
        if compensate is not None:
            undo = (step.key, name, compensate, args)
            unbound = Compensation(*undo, 0, "", b"", undo_keywords)
            step.undo = unbound.bind
            step.describe_undo = unbound.describe if "undo" in instance.start else None
            step.on_success = lambda order, content_type, body: instance.compensations.append(
                Compensation(*undo, order, content_type, bytes(body), undo_keywords)
            )
        step.begin_attempt()
        try:
            return await step.answer
        except asyncio.CancelledError:
            instance.note_cancelled_call()
            step.abandon()
            raise

    async def sleep(self, duration: Duration | datetime) -> None:
        """Waits for a duration, or until an aware `datetime`. The cluster holds the timer, so it survives crashes."""
        instance = self._enter("sleep")
        try:
            await self._start_timer("sleep", duration)
        except asyncio.CancelledError:
            instance.note_cancelled_call()
            raise

    def now(self) -> datetime:
        """The role's logical time in UTC. It advances with steps, timers and signals, and is the same on replay."""
        now_ms = self._instance.now_ms
        if current_step.get() is None:
            now_ms = self._instance.progress.read_clock(now_ms)
        return _EPOCH + timedelta(milliseconds=now_ms)

    @property
    def random(self) -> Random:
        """A generator that yields the same values on replay. Not for secrets."""
        return self._enter("random").progress.random

    def uuid(self) -> UUID:
        """Returns a new UUID, which is the same on replay."""
        return self._enter("uuid").progress.uuid()

    async def output(self, value: Any) -> None:
        """Emits a value exactly once. Clients see it when no failure can undo it."""
        instance = self._enter("output")
        encoded = codecs.check_size(codecs.encode(value), "the output")
        instance.progress.note_call()
        await instance.emit('"type":"output"', encoded)

    async def stream(self, value: Any) -> None:
        """Emits a provisional value at once, also from inside a step.

        Readers are told if a recovery or retry retracts it.
        """
        instance = self._instance
        encoded = codecs.check_size(codecs.encode(value), "the streamed value", codecs.LOGGED_BYTES)
        fields = '"type":"stream"'
        if (scope := current_step.get()) is None:
            # The agent does not record it, so it does not show that a restored role has passed its checkpoint.
            self._enter("stream").progress.calls += 1
        elif scope[0].is_running(scope[1]):
            fields += f',"step":{scope[1]}'
        else:
            return
        await instance.emit(fields, encoded)

    def stream_sync(self, value: Any) -> None:
        """`stream` for a synchronous step, which runs in a thread."""
        try:
            asyncio.get_running_loop()
        except RuntimeError:
            asyncio.run_coroutine_threadsafe(self.stream(value), self._instance.loop).result()
        else:
            raise UsageError("`ctx.stream_sync` is for synchronous steps; in a coroutine use `await ctx.stream(value)`")

    async def checkpoint(self, state: Any = None, load: Callable[..., Any] | None = None) -> None:
        """Marks the head of a loop, and saves `state` if a checkpoint is due and no other call is pending.

        A role that resumes here starts from its first line with `ctx.restored` set, and must reach this call without
        repeating earlier steps or messages.

        Args:
            state: Any value that a step could return, or a pair of functions `(save, load)` that each take a directory.
                After a restore, the first call runs `load`.

        Raises:
            PayloadError: The state or a registered compensation cannot be saved.
        """
        instance = self._enter("checkpoint")
        if instance.inbox.listens:
            await instance.inbox.settle()
        progress = instance.progress
        if load is None and type(state) in (tuple, list) and len(state) == 2 and all(map(callable, state)):
            state, load = state
        is_new = progress.pass_checkpoint(state)
        if load is not None and (restored := progress.take_unloaded_directory()) and not is_new:
            from .worker import directories

            await directories.call(load, restored.path)
        if is_new and self._checkpoint_every and progress.checkpoint_calls % self._checkpoint_every == 0:
            instance.checkpoint_due = True
        began = time.monotonic()
        if is_new and self._saves_every_round and began >= self._save_again_at:
            instance.checkpoint_due = True
        if not progress.can_restore(state):
            state = NO_STATE
        if is_new and not instance.checkpoint_due and (state is None or state is NO_STATE) and load is None:
            instance.checkpoint_locally(state)
        if not (is_new and instance.checkpoint_due and instance.can_checkpoint()):
            return
        directory = None
        if load is not None:
            from .worker import directories

            state, directory = None, await directories.pack(state)
            if not instance.can_checkpoint():
                return
        content_type, parts = progress.save(state, directory, instance.compensations)
        if codecs.size((content_type, parts)) > _SMALL_CHECKPOINT_BYTES:
            self._save_again_at = began + (time.monotonic() - began) / _MAX_SAVING_SHARE
        instance.checkpoint_due = False
        instance.timers.clear()
        stopped = ',"stopped":true' if instance.stops_at_checkpoint else ""
        instance.write(f'{{"type":"checkpoint","content_type":"{content_type}"{stopped}}}', parts)
        if stopped:
            await Answer(loop=instance.loop)

    def _enter(self, call: str, while_cancelled: bool = True) -> Instance:
        instance = self._instance
        if current_step.get() is not None:
            raise UsageError(
                f"`ctx.{call}` cannot be used inside a step, because a replay skips the step; call it in the role"
            )
        if instance.closed or (instance.cancelled and not while_cancelled):
            if instance.aborted:
                raise Aborted
            raise asyncio.CancelledError(f"`ctx.{call}` is not possible because the role is stopping")
        return instance

    def _start_timer(self, call: str, duration: Duration | datetime) -> Answer:
        if isinstance(duration, datetime):
            if duration.utcoffset() is None:
                raise UsageError(f"`ctx.{call}` needs a time zone for {duration}: set `tzinfo`, or add to `ctx.now()`")
            duration = duration - _EPOCH - timedelta(milliseconds=self._instance.now_ms)
        instance = self._instance
        ms = min(max(0, math.ceil(round(seconds(duration) * 1000, 6))), _MAX_SLEEP_MS)
        timer = Answer(loop=instance.loop)
        instance.timers[instance.request("sleep", f',"key":"{instance.progress.key("sleep")}","ms":{ms}')] = timer
        return timer

    async def _next_message(self, sender: str | None, timer: Answer | None) -> Delivery:
        instance = self._instance
        mailbox = instance.mailbox
        answer = Answer(loop=instance.loop)
        if not (mailbox.requests and mailbox.reuse_request(sender, answer)):
            request = instance.request("receive", "" if sender is None else f',"from":{quote(sender)}')
            mailbox.requests[request] = (sender, answer)
        if timer is not None:

            def expire(_: object) -> None:
                if not answer.done() and not timer.cancelled():
                    answer.set_exception(
                        Timeout(f"no message from {f'`{sender}`' if sender else 'any role'} arrived in time")
                    )

            instance.expect_races()
            timer.add_done_callback(expire)
        try:
            delivery: Delivery = await answer
        except asyncio.CancelledError:
            instance.note_cancelled_call()
            if answer.done() and not answer.cancelled() and answer.exception() is None:
                mailbox.put_back(answer.result())
            raise
        return delivery

    def __repr__(self) -> str:
        return f"Context(session={self.session!r}, role={self.role!r}, incarnation={self.incarnation})"


def _message(delivery: Delivery, type: Any) -> Message[Any]:
    header, body = delivery
    annotation = dict(type) if type is not None and isinstance(type, Mapping) else type
    return Message(header["from"], header["label"], header.get("content_type", ""), body, annotation)
