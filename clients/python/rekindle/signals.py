"""Implements `ctx.signal`, `request`, `callback`, `publish` and `label`, by which a role and clients talk outside the protocol."""

from __future__ import annotations

import asyncio
import inspect
import json
import math
from collections.abc import Awaitable, Callable, Generator
from datetime import datetime
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload
from weakref import WeakSet

from . import callbacks, codecs
from .callbacks import CallbackRequest, Verify
from .codecs import plain
from .durations import Duration, seconds
from .errors import PayloadError, PayloadTooLarge, UsageError, printable
from .session_labels import check_label
from .worker.replay import decoding
from .worker.steps import signatures

if TYPE_CHECKING:
    from .worker.replay.run import RoleRun

T = TypeVar("T")
D = TypeVar("D")

_VALUE_BYTES = 512 << 10
_NAME_BYTES = 64
_PROMPT_CHARACTERS = 1000
_SCALARS = (None, bool, int, float, str)
"""Their names are all that a form needs."""
_REMEMBERED_TOKENS = 256
_REOPENED = "reopened/"
_MAX_TIMEOUT_MS = 1 << 50
_UNSET: Any = object()

_awaiting_checkpoint: WeakSet[RoleRun] = WeakSet()
"""Nondeterministic roles that have replied since their last wait for a signal."""


class Request(Generic[T]):
    """A request whose client waits for the reply.

    Attributes:
        name: The request's name.
        payload: Its payload, decoded by the type that `ctx.request` was given.
    """

    def __init__(self, context: Signals, number: int, name: str, payload: T) -> None:
        self.name = name
        self.payload = payload
        self._context, self._number, self._is_answered = context, number, False

    async def reply(self, value: Any = None) -> None:
        """Sends the reply, of at most 512 KiB. The client gets it once no failure can undo it.

        With `deterministic=False`, that is at the role's next `ctx.checkpoint`, or when it returns.
        """
        self._answer(_encode(value, "the reply"), None)

    async def reject(self, reason: str) -> None:
        """Makes the client's call raise `InvalidRequest` with this reason."""
        self._answer(("", ()), printable(str(reason)))

    def _answer(self, value: codecs.Encoded, error: str | None) -> None:
        run = self._context._enter("request(...).reply")
        if self._is_answered:
            raise UsageError(f"the request `{self.name}` is already answered")
        self._is_answered = True
        _reply(run, self._number, value, error)
        if run.start.get("exposed"):
            # The reply waits for the stable line, so the next checkpoint must not be skipped.
            run.checkpoint.is_due = True
        if self._context._saves_every_round:
            _awaiting_checkpoint.add(run)

    def __repr__(self) -> str:
        return f"Request({self.name!r}, {self.payload!r})"


class Callback(Generic[T]):
    """A URL to which one HTTP POST can be sent without a token. Awaiting it returns the body of that POST.

    The role saves no checkpoint until the callback has been received, has timed out or is closed.

    Attributes:
        path: The URL without its scheme and host.
        request: The HTTP request that a web callback has accepted. It is empty until then, and if a test or a client
            with a token has answered instead.
    """

    def __init__(
        self, context: Signals, type: Any, web: bool = False, verify: Verify | None = None, prompt: str | None = None
    ) -> None:
        run = context._enter("callback")
        if prompt is not None and not (isinstance(prompt, str) and len(prompt) <= _PROMPT_CHARACTERS):
            raise UsageError(f"the `prompt` of a callback must be a string of at most {_PROMPT_CHARACTERS} characters")
        if verify is not None and not callable(verify):
            raise UsageError("`verify` must be a function that takes the request, and returns True or False")
        self._is_web, self._verify = web, verify
        self.request = CallbackRequest()
        run.progress.note_call()
        self._context, self._run, self._type = context, run, type
        address = callbacks.new_address(run)
        self._address, self._token, self.path = address, address.token, address.path
        run.tokens = (*run.tokens, self._token)[-_REMEMBERED_TOKENS:]
        self._value: Any = _UNSET
        self._prompt, self._has_timed_out = prompt, False
        self._open()
        run.link.write(json.dumps({"type": "callback", "token": self._token, "public_url": address.base, "key": address.key}))

    def _open(self) -> None:
        self._is_open = True
        self._run.checkpoint.holds += 1
        form = callbacks.form(self._type, self._prompt and printable(self._prompt))
        expected = {"type": "expect", "name": self._token, "callback": True, "web": self._is_web, "form": form}
        self._run.link.write(json.dumps(expected))

    def _may_reopen(self) -> bool:
        """In the journals of release 0.8.0 and earlier, a wait after a timeout has no event, because it returned at once."""
        memos, key = self._run.memos, _REOPENED + self._address.key
        if memos.get(key) is None and not self._run.recorded.has_passed_events:
            return False
        memos.put(key, "")
        return True

    @property
    def url(self) -> str:
        """Treat it as a secret: it is all that its holder needs.

        Raises:
            UsageError: The address of the HTTP API is not known.
        """
        return self._address.url

    @overload
    async def wait(self) -> T: ...
    @overload
    async def wait(self, timeout: Duration | datetime | None) -> T | None: ...
    @overload
    async def wait(self, timeout: Duration | datetime | None, *, default: D) -> T | D: ...
    async def wait(self, timeout: Duration | datetime | None = None, *, default: Any = None) -> Any:
        """Returns the body of the POST. After `timeout`, returns `default`, and the URL is invalid until the next wait.

        A body of the wrong type is refused to its sender, or else pauses the session until an operator discards it.
        """
        if self._has_timed_out and self._may_reopen():
            self._has_timed_out = False
            self._open()
        if self._is_open:
            judge = self._judge if self._is_web else None
            wait = self._context._next_signal
            received = await wait("callback", self._token, self._type, timeout, _UNSET, judge=judge)
            if received is not None:
                self._value = received[1]
            self._has_timed_out = received is None and self._is_open
            # A replay must not close the URL on its way to a later wait, which may have its answer by now.
            is_reopened = self._has_timed_out and self._run.memos.get(_REOPENED + self._address.key) is not None
            self._close(tells_agent=not (is_reopened and self._run.recorded.awaits("signal/callback", self._run.progress)))
        return default if self._value is _UNSET else self._value

    async def _judge(self, number: int, content_type: str, body: codecs.Body) -> tuple[int, Any] | None:
        """Accepts a delivery of a web callback, unless it fails verification or has the wrong type."""
        request = CallbackRequest()
        if content_type == callbacks.DELIVERY:
            request, content_type, body = callbacks.unpack(body)
            if problem := await self._objection(request):
                self._run.link.log("warning", f"a delivery of a callback is refused: `verify` {problem}")
                _reply(self._run, number, ("", ()), "the delivery failed verification", mistyped=True)
                return None
        value = _decode(self._run, decoding.Signal("callback", number, has_reply=True), content_type, body, self._type)
        self.request = request
        _reply(self._run, number, ("", ()), None, mistyped=True)
        return number, value

    async def _objection(self, request: CallbackRequest) -> str | None:
        try:
            verdict = self._verify is None or self._verify(request)
            verdict = await verdict if inspect.isawaitable(verdict) else verdict
        except UsageError:
            raise
        except Exception as error:
            # A missing header must not let a sender crash the role.
            return printable(f"raised {error!r}")
        return None if verdict else f"returned {verdict!r}"

    def close(self) -> None:
        """Invalidates the URL permanently."""
        self._has_timed_out = False
        self._close(tells_agent=True)

    def _close(self, tells_agent: bool) -> None:
        if self._is_open:
            self._is_open = False
            self._run.checkpoint.holds -= 1
            self._run.inbox.take(self._token)
            if tells_agent and self._value is _UNSET and not self._run.link.is_closed:
                self._run.link.write(json.dumps({"type": "callback", "token": self._token, "closed": True}))

    def __await__(self) -> Generator[Any, None, T]:
        return self.wait().__await__()

    def __repr__(self) -> str:
        return "Callback()"


class _Done:
    """The result of a call that has taken effect, and that may be awaited like its neighbours."""

    def __await__(self) -> Generator[Any, None, None]:
        yield from ()


class Signals:
    """The part of `Context` that talks to clients."""

    __slots__ = ()

    if TYPE_CHECKING:
        _run: RoleRun
        _enter: Callable[..., RoleRun]
        _saves_every_round: bool

        async def _save_with_wait(self, state: Any) -> bool: ...

    @overload
    async def signal(self, name: str, type: type[T], *, about: Any = ..., state: Any = ...) -> T: ...
    @overload
    async def signal(
        self, name: str, type: type[T], *, timeout: Duration | datetime | None, about: Any = ..., state: Any = ...
    ) -> T | None: ...
    @overload
    async def signal(
        self,
        name: str,
        type: type[T],
        *,
        timeout: Duration | datetime | None,
        default: D,
        about: Any = ...,
        state: Any = ...,
    ) -> T | D: ...
    @overload
    async def signal(
        self,
        name: str,
        type: Any = None,
        *,
        timeout: Duration | datetime | None = None,
        default: Any = None,
        about: Any = ...,
        state: Any = ...,
    ) -> Any: ...
    async def signal(
        self,
        name: str,
        type: Any = None,
        *,
        timeout: Duration | datetime | None = None,
        default: Any = None,
        about: Any = _UNSET,
        state: Any = _UNSET,
    ) -> Any:
        """Returns the payload of the next signal of this name, which a client sends with `handle.send`.

        Signals may arrive early, and keep their order. A call that is cancelled or times out loses none. A signal of
        the wrong type is refused to its sender, or else pauses the session until an operator discards it.

        Args:
            name: 1 to 64 bytes.
            type: The annotation that decodes the payload.
            timeout: A durable limit on the wait: a duration, or an aware `datetime`.
            default: The result if no signal arrives within `timeout`.
            about: What is being asked, such as the refund to approve. Clients see it as the question's payload, and
                only a signal that names this question counts, so a repeated click cannot answer the next one.
            state: Saves a checkpoint together with the wait, so that a role with `deterministic=False` can leave its
                worker meanwhile. With this value in `ctx.restored`, the role must come straight back to this call.
        """
        received = await self._next_signal("signal", _checked(name), type, timeout, about, state)
        return default if received is None else received[1]

    @overload
    async def request(self, name: str, type: type[T]) -> Request[T]: ...
    @overload
    async def request(self, name: str, type: Any = None) -> Request[Any]: ...
    @overload
    async def request(self, name: str, type: type[T], *, timeout: Duration | datetime | None) -> Request[T] | None: ...
    @overload
    async def request(
        self, name: str, type: Any = None, *, timeout: Duration | datetime | None
    ) -> Request[Any] | None: ...
    async def request(self, name: str, type: Any = None, *, timeout: Duration | datetime | None = None) -> Any:
        """Returns the next request of this name, which a client sends with `handle.request`; None after `timeout`.

        A request of the wrong type is rejected, and the wait continues.
        """
        received = await self._next_signal("request", _checked(name), type, timeout, _UNSET)
        return None if received is None else Request(self, received[0], name, received[1])

    @overload
    def callback(
        self, type: type[T], *, web: bool = False, verify: Verify | None = None, prompt: str | None = None
    ) -> Callback[T]: ...
    @overload
    def callback(
        self, type: Any = None, *, web: bool = False, verify: Verify | None = None, prompt: str | None = None
    ) -> Callback[Any]: ...
    def callback(
        self, type: Any = None, *, web: bool = False, verify: Verify | None = None, prompt: str | None = None
    ) -> Callback[Any]:
        """Opens a callback for a webhook or an approval link. Hand out its `url` in a step, and then await it.

        Args:
            type: The annotation that decodes the body, and that gives the confirmation page its form.
            web: Refuses a wrong body with status 400, answers a redelivery with 200, and provides `request`.
            verify: Checks each request, for example its signature, and implies `web`. If it raises or returns a false
                value, the delivery is refused and the URL stays open. Make it a step if its secret may change.
            prompt: The heading of the confirmation page.
        """
        return Callback(self, type, bool(web) or verify is not None, verify, prompt)

    async def publish(self, value: Any) -> None:
        """Replaces the value that `handle.query` returns, also while the session waits and after it has finished.

        Raises:
            PayloadError: The value cannot be encoded or exceeds 512 KiB.
        """
        run = self._enter("publish")
        encoded = _encode(value, "the published value")
        fields = '"type":"publish","resumed":true' if run.progress.has_resumed() else '"type":"publish"'
        await run.credit.emit(fields + plain.digest_field(encoded), encoded, run.tasks.is_concurrent)

    def label(self, key: str, value: object) -> Awaitable[None]:
        """Sets a label by which `client.list` and `session list` find the session. Awaiting the call is optional.

        The children that start later inherit it. It does not change `ctx.labels`.
        """
        run = self._enter("label")
        name, text = check_label(key, value)
        run.link.write(json.dumps({"type": "label", "key": name, "value": text}))
        return _Done()

    async def _next_signal(
        self,
        call: str,
        name: str,
        type: Any,
        timeout: Duration | datetime | None,
        about: Any,
        state: Any = _UNSET,
        judge: Callable[[int, str, codecs.Body], Awaitable[tuple[int, Any] | None]] | None = None,
    ) -> tuple[int, Any] | None:
        """The number and payload of the next signal that has the type."""
        run = self._enter(call)
        label = call if call == "callback" else name
        is_saved = state is not _UNSET and await self._save_with_wait(state)
        if state is not _UNSET and not is_saved:
            run.link.warn_once(
                f"the `state` of the wait for `{label}` was not saved: another call, a callback or a child is "
                "pending, or the role has come back with another state than `ctx.restored`"
            )
        if run in _awaiting_checkpoint:
            _awaiting_checkpoint.remove(run)
            if run.checkpoint.is_due:
                run.link.warn_once(
                    f"the role waits for `{label}`, but its client has not got the last reply: with "
                    "`deterministic=False`, a reply is sent at the next `ctx.checkpoint`"
                )
        subject = None if about is _UNSET else _encode_subject(about)
        signature = {} if about is _UNSET else signatures.of_value(run, "about", about)
        if isinstance(timeout, datetime):
            if timeout.utcoffset() is None:
                raise UsageError(f"`ctx.{call}` needs a time zone for {timeout}: set `tzinfo`, or add to `ctx.now()`")
            timeout = timeout.timestamp() - run.now_ms / 1000
        limit_ms = None if timeout is None else min(math.ceil(round(seconds(timeout) * 1000, 3)), _MAX_TIMEOUT_MS)
        began_ms = run.now_ms
        if run.rules.guards_edits and type not in _SCALARS:
            decoding.expect(run, f"the signal `{label}`", type)
        if call != "callback" and type not in _SCALARS:
            run.inbox.describe(name, _type_name(type), lambda: callbacks.form(type))
        while True:
            left_ms = None if limit_ms is None else max(0, limit_ms - (run.now_ms - began_ms))
            fields = {"callback": call == "callback", "timeout_ms": left_ms, "type_name": _type_name(type)}
            if is_saved:
                fields["saved"] = True
                is_saved = False
            fields |= signatures.of_wait(run, signature, left_ms) | signatures.place(run)
            if (delivery := await run.inbox.wait(name, label, fields, subject, run.delivered)) is None:
                return None
            header, body = delivery
            try:
                if judge is None:
                    signal = decoding.Signal(label, header["number"], call == "request" and not header.get("unheard"))
                    return signal.number, _decode(run, signal, header["content_type"], body, type)
                if accepted := await judge(header["number"], header["content_type"], body):
                    return accepted
            except asyncio.CancelledError:
                run.inbox.put_back(name, delivery)
                raise
            except PayloadError as error:
                problem = printable(f"`{label}` has the wrong type, and is ignored: {error}")
                run.link.log("warning", f"[WRONG_TYPE] signal {problem}")
                _reply(run, header["number"], ("", ()), f"request {problem}", mistyped=True)


def _checked(name: object) -> str:
    if not (isinstance(name, str) and name.isprintable() and 0 < len(name.encode()) <= _NAME_BYTES and name[0] != "@"):
        raise UsageError(
            f"{name!r} cannot name a signal: use 1 to {_NAME_BYTES} printable bytes, not starting with `@`"
        )
    return name


def _type_name(annotation: Any) -> str:
    if annotation is None:
        return ""
    return annotation.__name__ if isinstance(annotation, type) else str(annotation).removeprefix("typing.")


def _decode(run: RoleRun, signal: decoding.Signal, content_type: str, body: codecs.Body, type: Any) -> Any:
    return decoding.decode(run, f"the signal `{signal.name}`", content_type, body, type, signal)


def _encode_subject(about: Any) -> codecs.Encoded:
    encoded = _encode(about, "`about`", plain.encode_question)
    if type(encoded[1]) is plain.VaryingParts:
        raise UsageError(
            "`about` has a value whose codec gives another encoding each time, so each replay would ask a new question, "
            "and ignore the answer to this one\nhint: leave that value out, or pass an id in its place"
        )
    return encoded


def _encode(value: Any, what: str, encode: Callable[[Any], codecs.Encoded] = plain.encode_message) -> codecs.Encoded:
    encoded = encode(value)
    if (size := codecs.size(encoded) + len(encoded[0])) > _VALUE_BYTES:
        raise PayloadTooLarge(f"{what} has {size:,} bytes, but the limit is 512 KiB; use `ctx.output` for large values")
    return encoded


def _reply(run: RoleRun, number: int, value: codecs.Encoded, error: str | None, mistyped: bool = False) -> None:
    header = {"type": "reply", "signal": number, "error": error and error[:4000], "content_type": value[0]}
    run.link.write(json.dumps(header | {"mistyped": mistyped})[:-1] + plain.digest_field(value) + "}", value[1])
