"""Implements `AsyncClient` and `AsyncHandle`, which start, inspect and control sessions from asyncio. The blocking client in `sync` shares
their methods, so they await nothing but `self._call`.
"""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import AsyncGenerator, Callable, Generator, Iterable, Mapping, Sequence
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

import grpc

from ..app import App
from ..durations import Duration, seconds
from ..errors import InputMismatch, Timeout
from ..signatures import Input, MapFunction, RequestOptions, Result, StartOptions, WithInput, WithoutInput
from ..workflows import Workflow
from . import apps_pb2 as pb
from . import batching, feeds, inputs, messages, repairs, rollbacks
from .base import _BaseClient, _BaseHandle
from .erasures import Erasing
from .items import Items
from .models import LogLine, Question, SessionInfo, Status, StatusName, StreamEvent
from .routing import Attempts, Router
from .schedules import AsyncSchedules

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")


async def _call(attempts: Attempts, method: str, request: Any) -> Any:
    while True:
        try:
            if batching.fits(method, request):
                with attempts.next("Batch") as (batcher, options):
                    if (reply := await batcher.call(method, request, **options)) is not None:
                        attempts.router.prefer_leader(batcher.initial_metadata())
                        return reply
                attempts.ended()
            with attempts.next(method, request) as (call, options):
                pending = call(request, **options)
                reply = await pending
            attempts.router.prefer_leader(tuple(await pending.initial_metadata()))
            return reply
        except grpc.RpcError as failure:
            await asyncio.sleep(attempts.failed(failure))


async def _pages(router: Router, method: str, request: Any, read: Callable[[Any], Iterable[T]]) -> AsyncGenerator[T, None]:
    while True:
        page = await _call(Attempts(router), method, request)
        for item in read(page):
            yield item
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token


async def _follow(router: Router, feed: feeds.Feed[T]) -> AsyncGenerator[T, None]:
    attempts = Attempts(router, waits=True)
    while True:
        try:
            with attempts.next(feed.method) as (call, options):
                replies = call(feed.request, **options)
                try:
                    async for reply in replies:
                        for item in feed.read(reply):
                            yield item
                        attempts.progressed()
                    return
                finally:
                    replies.cancel()
        except grpc.RpcError as failure:
            await asyncio.sleep(attempts.failed(failure))


class AsyncClient(Erasing, _BaseClient):
    """`Client` for asyncio, with the same arguments and methods. Use it in one event loop.

    While it is busy, it sends starts and waits through one stream, and falls back to unary calls if a node or proxy
    rejects that. If you close the event loop yourself, without `asyncio.run`, close the client first: an open stream
    keeps its connection until the process exits.
    """

    _api = grpc.aio
    _call = staticmethod(_call)

    @overload
    async def start(
        self, app: App | str | MapFunction[..., Any], input: Any = None, **options: Unpack[StartOptions]
    ) -> AsyncHandle[Any]: ...
    @overload
    async def start(
        self, app: WithInput[Input, T], input: Input, **options: Unpack[StartOptions]
    ) -> AsyncHandle[T]: ...
    @overload
    async def start(
        self, app: WithoutInput[T], input: None = None, **options: Unpack[StartOptions]
    ) -> AsyncHandle[T]: ...
    async def start(
        self,
        app: App | Workflow | str,
        input: Any = None,
        *,
        id: object = None,
        sizes: Mapping[str, int] | None = None,
        timeout: Duration | None = None,
        delay: Duration | datetime | None = None,
        labels: Mapping[str, object] | None = None,
        signal: tuple[str, Any] | str | None = None,
        reuse: Literal["finished", "existing"] | None = None,
        key: object = None,
        priority: int = 0,
        debounce: Duration | None = None,
        version: str | Mapping[str, str] | None = None,
    ) -> AsyncHandle:
        """Starts a session, or returns the one that already has this id and input, running or finished.

        Args:
            app: A name such as "shop.etl", or the workflow's function or the `App`, whose return annotation then decodes
                the result.
            input: The session's input.
            id: Up to 256 bytes. Default: a random UUID.
            sizes: The sizes of role families. Default: each role's `count`.
            timeout: Cancels the session if it has not finished in this time after the delay.
            delay: The session starts after this duration, or at this aware `datetime`.
            labels: For filtering in `list`. Roles read them as `ctx.labels`, and children inherit them.
            signal: A pair `(name, payload)` for the new session, or for the unfinished one that has this id.
            reuse: "finished" deletes a finished session that has this id, and starts a new one. "existing" returns the
                session that has this id, whatever its input.
            key: Sessions of one key and priority start in order, and keys take turns. Up to 256 bytes.
            priority: Among waiting sessions, a higher one comes first.
            debounce: The session waits until this time has passed without another debounced start with its key or id.
                Such a start replaces the input and options, and returns the waiting session.
            version: The version in which the session and its children in this app start, or one for each role's service, as in
                `{"billing": "7"}`. Default: the current one, or a canary by its share.

        Raises:
            UnknownApp: The app is not deployed, or has no such workflow.
            InputMismatch: The session with this id has another input; see its `session`.
            SessionEnded: There is a `signal`, and the session with this id has finished.
            QueueFull: Too many sessions are queued; see `retry_after`.
        """
        request = messages.start(app, input, id, sizes, timeout, delay, labels, signal, reuse, key, priority, debounce)
        request.run_registration = self._run_registration
        if version is not None:
            request.versions.update(messages.versions(version))
        annotation = messages.result_type(app)
        try:
            reply = await self._call(Attempts(self._router), "Start", request)
        except InputMismatch as error:
            error.session = self._handle(self._router, request.id, annotation, False)
            get = pb.AppGetRequest(id=request.id)
            if not (inputs.varies(input) and inputs.decodes_to(await self._call(Attempts(self._router), "Get", get), input)):
                raise
            request.reuse_existing = True
            reply = await self._call(Attempts(self._router), "Start", request)
        return self._handle(self._router, reply.debounced_id or request.id, annotation, reply.created)

    def session(self, id: object, app: App | Workflow | None = None) -> AsyncHandle:
        """Returns the handle of a session without contacting the cluster. `app` decodes the result."""
        return self._handle(self._router, str(id), messages.result_type(app), False)

    def list(
        self,
        app: App | Workflow | str | None = None,
        *,
        status: Status | StatusName | Iterable[Status | StatusName] | None = None,
        labels: Mapping[str, object] | None = None,
        since: datetime | Duration | None = None,
        until: datetime | Duration | None = None,
        page_size: int = 200,
        orphaned: bool = False,
        ended_since: datetime | Duration | None = None,
        ended_until: datetime | Duration | None = None,
        version: str | None = None,
        roots: bool = False,
    ) -> Items[SessionInfo]:
        """Yields the sessions that match all filters, newest first.

        The sessions have started at or after `since`, and before `until`. Each is a time or an age. `orphaned` selects those
        with unresolved orphaned steps. `ended_since` and `ended_until` limit the time of the end. `version` is the app's, or
        `ROLE=VERSION`. `labels` also match the children that have inherited them, and `roots` leaves out all children. Pages
        are fetched on demand.
        """
        request = messages.listing(app, status, labels, since, until, page_size, orphaned, ended_since, ended_until)
        request.version = "" if version is None else str(version)
        request.roots = roots
        return self._pages(self._router, "List", request, lambda page: messages.listed(request, page))

    async def set_limit(
        self,
        app: App | str,
        name: str,
        *,
        key: object = None,
        rate: str | None = None,
        concurrent: int | None = None,
        burst: int | None = None,
    ) -> None:
        """Overrides the values that `app.limit` declares, for one key or for all. Without values, it removes the override.

        It replaces the earlier override of that key. An omitted value comes from the override of all keys, or else from the
        declaration. The change applies to waiting steps at once, and grants no new burst. The override outlasts releases and
        erasures, until it is removed or the app is deleted.

        Raises:
            InvalidRequest: The app declares no such limit, the key is empty, or a value is invalid.
            UnknownApp: The app has never been served or deployed.
        """
        await self._call(Attempts(self._router), "SetLimit", messages.limit_override(app, name, key, rate, concurrent, burst))

    @property
    def schedules(self) -> AsyncSchedules:
        """Sets, lists, pauses and deletes schedules."""
        return AsyncSchedules(self._router, _call, self._pages)

    async def close(self) -> None:
        """Closes the connections. Sessions continue."""
        for channel in self._router.close():
            await channel.close()

    @staticmethod
    def _pages(router: Router, method: str, request: Any, read: Callable[[Any], Iterable[T]]) -> Items[T]:
        return Items(_pages(router, method, request, read))

    @staticmethod
    def _handle(router: Router, id: str, annotation: Any, created: bool) -> AsyncHandle:
        return AsyncHandle(router, id, annotation, created)

    async def __aenter__(self) -> AsyncClient:
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.close()


class AsyncHandle(_BaseHandle[Result]):
    """`Handle` for asyncio, with the same attributes and methods."""

    _call = staticmethod(_call)

    @overload
    async def result(self, timeout: Duration | None = None, *, type: None = None, or_paused: bool = False) -> Result: ...
    @overload
    async def result(self, timeout: Duration | None = None, *, type: type[T], or_paused: bool = False) -> T: ...
    @overload
    async def result(self, timeout: Duration | None = None, *, type: Any = None, or_paused: bool = False) -> Any: ...
    async def result(self, timeout: Duration | None = None, *, type: Any = None, or_paused: bool = False) -> Any:
        """Waits until the session has finished and returns its result, decoded by `type`.

        If the session has orphaned steps, an `OrphanedStepsWarning` names them.

        Raises:
            Timeout: It has not finished within `timeout`. It continues.
            SessionError: It failed, was cancelled or terminated, or timed out; with `or_paused`, also if it is paused.
        """
        limit = None if timeout is None else seconds(timeout)
        if limit is not None and limit <= 0:
            session = await self._call(Attempts(self._router), "Get", pb.AppGetRequest(id=self.id))
            if not session.finished_ms and not (or_paused and session.status == pb.APP_STATUS_PAUSED):
                raise Timeout(f"session `{self.id}` has not finished")
        else:
            request = pb.AppWaitRequest(id=self.id, or_paused=or_paused)
            session = await self._call(Attempts(self._router, waits=True, timeout=limit), "Wait", request)
        rollbacks.warn_of_orphans(session, self._frames)
        return messages.result(session, self._annotation if type is None else type)

    async def status(self) -> SessionInfo:
        """Returns the session's state, with its steps, recoveries and open questions."""
        return messages.session_info(await self._call(Attempts(self._router), "Get", pb.AppGetRequest(id=self.id)))

    async def signal(
        self,
        role: str,
        label: str,
        payload: Any = None,
        *,
        question: Question | int | None = None,
        idempotency_key: object = None,
    ) -> None:
        """Sends a message as an external role.

        It is buffered until the protocol allows it, unless it answers a `question`. For up to ten minutes, the cluster
        ignores further signals with the same role, label and `idempotency_key`, such as a webhook's event id.

        Raises:
            StaleQuestion: `question` is no longer open.
            InvalidRequest: The role never sends this label.
            SessionEnded: The session has finished.
        """
        with messages.suggesting_send():
            request = messages.signal(self.id, role, label, payload, question)
            if idempotency_key is not None:
                session = await self._call(Attempts(self._router), "Get", pb.AppGetRequest(id=self.id))
                request.request_id = messages.keyed_request_id(request, session, idempotency_key)
            await self._call(Attempts(self._router), "Signal", request)

    async def send(
        self,
        name: str,
        payload: Any = None,
        *,
        question: Question | int | None = None,
        role: str | None = None,
        idempotency_key: object = None,
    ) -> None:
        """Sends a signal that a role receives with `ctx.signal`. It is buffered until then.

        Args:
            name: The signal's name, or the label of a message that an external role may send.
            payload: Its payload.
            question: One of `status().questions`. The signal then counts only as the answer to it.
            role: The receiver. Default: the role that waits for the name, else the one that returns the result.
            idempotency_key: For up to ten minutes, further signals with this name and key are ignored.

        Raises:
            StaleQuestion: `question` is no longer open.
            InvalidRequest: The role waits with `about`, and `question` is missing.
            SessionEnded: The session has finished.
        """
        request = messages.send(self.id, name, payload, question, role, idempotency_key)
        await self._call(Attempts(self._router), "Send", request)

    @overload
    async def request(self, name: str, payload: Any = None, *, type: type[T], **options: Unpack[RequestOptions]) -> T: ...
    @overload
    async def request(self, name: str, payload: Any = None, *, type: Any = None, **options: Unpack[RequestOptions]) -> Any: ...
    async def request(
        self,
        name: str,
        payload: Any = None,
        *,
        type: Any = None,
        timeout: Duration | None = None,
        role: str | None = None,
        idempotency_key: object = None,
    ) -> Any:
        """Sends a request that a role receives with `ctx.request`, and returns the reply, decoded by `type`.

        The role receives it once, and each call with the same name and `idempotency_key` returns the same reply.

        Raises:
            InvalidRequest: The payload has the wrong type, or the role rejected it.
            SessionEnded: The session finished without a reply.
            Timeout: No reply arrived within `timeout`. The role may still receive the request.
        """
        key = uuid.uuid4() if idempotency_key in (None, "") else idempotency_key
        request = messages.send(self.id, name, payload, None, role, key)
        attempts = Attempts(self._router, waits=True, timeout=None if timeout is None else seconds(timeout))
        try:
            return messages.value(await self._call(attempts, "Ask", request), type)
        except Timeout:
            raise messages.no_reply(request) from None

    # `Any` stands for None, which a caller that knows of a published value need not rule out.
    @overload
    async def query(self, role: str | None = None, *, type: type[T], wait: Duration = 5) -> T | Any: ...
    @overload
    async def query(self, role: str | None = None, *, type: Any = None, wait: Duration = 5) -> Any: ...
    async def query(self, role: str | None = None, *, type: Any = None, wait: Duration = 5) -> Any:
        """Returns the value that the session has published last, decoded by `type`, or None.

        If the session is busy and has published nothing yet, waits up to `wait` for its first value.
        """
        reply = await self._call(Attempts(self._router, waits=True, is_brief=True), "Query", messages.query(self.id, role, wait))
        return messages.value(reply.value, type)

    @overload
    def outputs(self, role: str | None = None, *, type: type[T], follow: bool = True, after: int = 0) -> Items[T]: ...
    @overload
    def outputs(self, role: str | None = None, *, type: Any = None, follow: bool = True, after: int = 0) -> Items[Any]: ...
    def outputs(self, role: str | None = None, *, type: Any = None, follow: bool = True, after: int = 0) -> Items[Any]:
        """Yields a role's outputs, skipping the first `after`, until the session has finished; without `follow`, those
        so far.
        """
        return self._follow(self._router, feeds.Outputs(self.id, role, type, follow, after))

    def stream(self, role: str | None = None, *, type: Any = None, children: bool = False) -> Items[StreamEvent]:
        """Yields the provisional output of a role, or of all roles, and its retractions until the session has finished.

        `children` adds the streams of the descendants that the token covers, to which `role` and `type` apply too. Each event
        then names its `session`, and the values of a child that a rollback or a repair replaces are retracted.
        """
        return self._follow(self._router, feeds.Stream(self.id, role, type, children))

    def logs(self, *, follow: bool = False) -> Items[LogLine]:
        """Yields the session's log; with `follow`, until the session has finished."""
        return self._follow(self._router, feeds.Logs(self.id, follow))

    async def cancel(self, reason: str = "") -> None:
        """Raises `asyncio.CancelledError` in every role and then runs the compensations. Does not wait for them."""
        await self._control("CANCEL", reason)

    async def terminate(self, reason: str = "") -> None:
        """Stops the session at once, without cleanup or compensations."""
        await self._control("TERMINATE", reason)

    async def pause(self, reason: str = "") -> None:
        """Stops running the session until `resume`."""
        await self._control("PAUSE", reason)

    async def resume(
        self,
        *,
        rollback: bool = False,
        accept_changes: bool = False,
        undone: str | Iterable[str] = (),
        keep: Sequence[str | int] = (),
        ask_again: Sequence[str | int] = (),
        confirm: Sequence[str] = (),
        undo: Sequence[str] = (),
    ) -> None:
        """Continues a paused session.

        With `rollback`, a role whose replay differs keeps what it now does, and its dependants roll back.
        With `accept_changes`, changed requests take their recorded outcomes, and a stranded session first moves to the
        current version. `undone` has the calls that you have undone yourself, each by its name or as the pause shows it;
        an equal call then runs again. After the pause of a repair, `keep` and `ask_again` decide about the answers that
        have arrived since, and about the URLs of changed questions, as they do in `repair`. `confirm` names the effects
        that stay and may happen twice. After a pause for results that no code has taken, `undo` names the steps that are
        compensated, and `keep` all others.

        Raises:
            InvalidRequest: An effect, an answer or a URL needs a decision. The session stays paused.
        """
        calls = [undone] if isinstance(undone, str) else list(undone)
        request = messages.control(self.id, "RESUME", rollback=rollback, accept_changes=accept_changes, undone=calls)
        repairs.add_choices(request, confirm, keep, ask_again, undo)
        await self._call(Attempts(self._router, waits=accept_changes), "Control", request)

    async def repair(
        self,
        step: str,
        *,
        role: str | None = None,
        result: Any = ...,
        upgrade: bool = False,
        dry_run: bool = False,
        force: bool = False,
        confirm: Sequence[str] = (),
        undone: Sequence[str] = (),
        keep: Sequence[str | int] = (),
        ask_again: Sequence[str | int] = (),
        new_uuids: bool = False,
        reason: str = "",
    ) -> rollbacks.Rollback:
        """Corrects a step, redoes only the calls that change because of it, and returns the plan.

        A later call keeps its outcome if it is equal and follows the same effects. The other effects are compensated, and
        the session first pauses if one cannot be. `role`, `upgrade`, `dry_run`, `force` and `undone` are as for `rewind`.

        Args:
            step: A step's key, or its name for its last call. A child is named by its key, its id or its workflow.
            result: The value that `step` gets. Without it, the step runs again.
            confirm: The effects that may stay without a pause, and "output" for outputs.
            keep: The later signals and external roles' messages that still count, by name or number, and "callback" for
                callbacks and links.
            ask_again: Those that no longer count. A callback or a link gets a new URL.
            new_uuids: Renews the UUIDs after the step although it gets a `result`.
            reason: For the timeline and the audit log.

        Raises:
            InvalidRequest: The step is out of reach, or an output or an answer needs a decision. Nothing has changed.
        """
        options = rollbacks.request(self.id, None, role, step, upgrade, dry_run)
        repairs.add_repair(options, force, result, confirm, undone)
        request = repairs.repair(options, reason, keep, ask_again, new_uuids)
        reply = await self._call(Attempts(self._router, waits=True), "Repair", request)
        rollbacks.warn_of_trial(self.id, reply)
        return rollbacks.rollback(reply.plan)

    async def resolve(self, step: str | None = None, *, reason: str) -> list[rollbacks.AffectedStep]:
        """Marks the orphaned steps with this key or name as handled, or all of them, and returns them.

        The session may have finished. `reason` says what you have done about them.
        """
        reply = await self._call(Attempts(self._router), "Resolve", repairs.resolution(self.id, step, reason))
        return list(map(rollbacks.step, reply.steps))

    async def rewind(
        self,
        role: str | None = None,
        *,
        step: str | None = None,
        upgrade: bool = False,
        dry_run: bool = False,
        force: bool = False,
        result: Any = ...,
        confirm: Sequence[str] = (),
        undone: Sequence[str] = (),
        keep: Sequence[str | int] = (),
        ask_again: Sequence[str | int] = (),
    ) -> rollbacks.Rollback:
        """Takes a role back to before a step, with the roles that depend on it, and returns the plan.

        The steps past that line are compensated if they can be, and run again. Each other effect needs `confirm`,
        and each answer `keep` or `ask_again`. A paused session is resumed.

        Args:
            role: Without `step`, it goes back to its checkpoint. Needed only if several roles have the step.
            step: A step's key, or its name for its last call. Default: the last step, if it failed.
            upgrade: Continue on the current version. An agent first replays what remains against it, as for `upgrade`.
            dry_run: Only return the plan.
            force: Skip that replay, and the trial of `result`.
            result: The value that `step` gets instead of running again. A worker first decodes it by the step's return type.
            confirm: The effects past the line that stay and may happen twice, and "output" for outputs.
            undone: The steps past the line that you have undone. They are not listed, and get new idempotency keys.
            keep: The later signals that count again, by name or number, and "callback" for callbacks.
            ask_again: Those that no longer count. A later callback gets a new URL.

        Raises:
            InvalidRequest: The step is out of reach, `result` is refused, or a choice is missing. Nothing has changed.
        """
        request = rollbacks.request(self.id, None, role, step, upgrade, dry_run)
        repairs.add_repair(request, force, result, confirm, undone)
        repairs.add_answers(request, keep, ask_again)
        reply = await self._call(Attempts(self._router, waits=upgrade or result is not ...), "Rewind", request)
        rollbacks.warn_of_trial(self.id, reply)
        return rollbacks.rollback(reply.plan)

    async def fork(
        self,
        id: str | None = None,
        role: str | None = None,
        *,
        step: str | None = None,
        upgrade: bool = False,
        keep: Sequence[str | int] = (),
        ask_again: Sequence[str | int] = (),
    ) -> AsyncHandle:
        """Like `rewind`, in a new session with this id. This session is unchanged, and may have finished."""
        id = str(uuid.uuid4()) if id is None else id
        request = rollbacks.request(self.id, id, role, step, upgrade, False)
        repairs.add_answers(request, keep, ask_again)
        reply = await self._call(Attempts(self._router), "Rewind", request)
        return type(self)(self._router, id, self._annotation, reply.created)

    async def upgrade(self, *, force: bool = False) -> None:
        """Moves the session to the current version. A running one moves at the head of its next loop.

        An agent first replays the session against the new code, unless `force` is set. If it cannot be replayed, the
        logger `rekindle` gets a warning with the reason.

        Raises:
            ClientError: With the code `INCOMPATIBLE` if that replay differs.
        """
        request = messages.control(self.id, "UPGRADE", force=force)
        reply = await self._call(Attempts(self._router, waits=True), "Control", request)
        rollbacks.warn_of_trial(self.id, reply)

    async def resize(self, sizes: Mapping[str, int] | None = None, /, **more: int) -> None:
        """Changes the sizes of role families, as in `resize(trainer=12)`, at the head of the session's next loop."""
        await self._call(Attempts(self._router), "Control", messages.resize(self.id, sizes, more))

    async def delete(self) -> None:
        """Removes a finished session from the history, which frees its id."""
        await self._control("DELETE")

    @staticmethod
    def _follow(router: Router, feed: feeds.Feed[T]) -> Items[T]:
        return Items(_follow(router, feed))

    def __await__(self) -> Generator[Any, None, AsyncHandle]:
        """Allows `await client.session(id)`, like the client's other methods."""
        return asyncio.sleep(0, self).__await__()
