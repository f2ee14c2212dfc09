"""Converts between the clients' arguments and results and the messages of the gRPC service."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import uuid
from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta, timezone
from typing import Any

from .. import codecs, flow, tracing, workflows
from ..app import App
from ..durations import Duration, milliseconds, seconds
from ..errors import (
    Forbidden,
    InvalidRequest,
    SessionCancelled,
    SessionError,
    SessionFailed,
    SessionPaused,
    SessionTerminated,
    SessionTimedOut,
    Timeout,
    Unavailable,
    printable,
)
from ..workflows import Workflow
from . import apps_pb2 as pb
from . import rollbacks
from .models import Question, Recovery, SessionInfo, Status, StepInfo

_REFERENCE = "application/vnd.rekindle.blob"
_HIDDEN = "application/vnd.rekindle.hidden"
_EPOCH = datetime(1970, 1, 1, tzinfo=timezone.utc)
_ENDINGS: dict[Status, tuple[type[SessionError], str]] = {
    Status.FAILED: (SessionFailed, "failed"),
    Status.CANCELLED: (SessionCancelled, "was cancelled"),
    Status.TIMED_OUT: (SessionTimedOut, "timed out"),
    Status.TERMINATED: (SessionTerminated, "was terminated"),
    Status.PAUSED: (SessionPaused, "is paused"),
}


def start(
    app: App | Workflow | str,
    input: Any,
    id: object,
    sizes: Mapping[str, int] | None,
    timeout: Duration | None,
    delay: Duration | datetime | None,
    labels: Mapping[str, object] | None,
    signal: tuple[str, Any] | str | None,
    reuse: str | None,
    key: object,
    priority: int,
    debounce: Duration | None,
) -> pb.AppStartRequest:
    """Builds the request of `start`."""
    if isinstance(delay, datetime):
        if delay.utcoffset() is None:
            raise InvalidRequest(f"`delay` needs a time zone for {delay}: set `tzinfo`")
        delay = delay - datetime.now(timezone.utc)
    trace = tracing.carrier()
    # The system call releases the GIL to a worker's threads, so one provides both ids.
    random = os.urandom(32)
    request = pb.AppStartRequest(
        request_id=random[:16],
        app=_app_name(app),
        id=str(uuid.UUID(bytes=random[16:], version=4)) if id is None else _text(str(id), "the id"),
        input=_payload(input, "the input"),
        timeout_ms=None if timeout is None else max(1, milliseconds(timeout, "timeout")),
        delay_ms=None if delay is None else milliseconds(max(0, seconds(delay)), "delay"),
        labels=None if labels is None else _labels(labels),
        sizes=None if sizes is None else _sizes(sizes),
        reuse_finished=reuse == "finished",
        reuse_existing=reuse == "existing",
        traceparent=trace.get("traceparent"),
        tracestate=trace.get("tracestate"),
    )
    if reuse not in (None, "finished", "existing"):
        raise InvalidRequest(f'`reuse` must be "finished", "existing" or None, but is {reuse!r}')
    if signal is not None:
        pair = (signal, None) if isinstance(signal, str) else signal
        if not (isinstance(pair, (tuple, list)) and len(pair) == 2 and pair[0]):
            raise InvalidRequest(f"`signal` must be a name or a pair `(name, payload)`, but is {signal!r}")
        request.signal = _text(pair[0], "the signal's name")
        request.signal_payload.CopyFrom(_payload(pair[1], "the signal"))
    request.key = "" if key is None else _text(str(key), "the key")
    request.priority = flow.check_priority(priority, InvalidRequest)
    if debounce is not None:
        if not request.key and id is None:
            raise InvalidRequest("`debounce` needs a `key` or an `id`, which the starts of one burst share")
        request.debounce_ms = milliseconds(debounce, "debounce")
    return request


def _app_name(app: object) -> str:
    if (definition := workflows.definition(app)) is None and callable(app):
        raise InvalidRequest(f"{app!r} is not a workflow: decorate it with `@app.workflow`")
    return _text(getattr(definition, "name", app), "the app")


def limit_override(
    app: object, name: str, key: object, rate: str | None, concurrent: int | None, burst: int | None
) -> pb.SetLimitRequest:
    """Builds the request of `set_limit`."""
    for option, count in (("concurrent", concurrent), ("burst", burst)):
        if count is not None and not (type(count) is int and 1 <= count < 1 << 32):
            raise InvalidRequest(f"`{option}` must be an integer of at least 1, but is {count!r}")
    return pb.SetLimitRequest(
        app=_app_name(app),
        name=_text(name, "the name of the limit"),
        key=None if key is None else _text(str(key), "the key"),
        rate=None if rate is None else _text(rate, "`rate`"),
        concurrent=concurrent,
        burst=burst,
    )


def versions(version: object) -> dict[str, str]:
    """The `versions` of a start."""
    by_role = version if isinstance(version, Mapping) else {"": version}
    return {_text(str(role), "a role"): _text(str(name), "a version") for role, name in by_role.items()}


def listing(
    app: App | Workflow | str | None,
    status: str | Iterable[str] | None,
    labels: Mapping[str, object] | None,
    since: datetime | Duration | None,
    until: datetime | Duration | None,
    page_size: int,
    orphaned: bool = False,
    ended_since: datetime | Duration | None = None,
    ended_until: datetime | Duration | None = None,
) -> pb.AppListRequest:
    """Builds the request for the first page of `list`."""
    names = [status] if isinstance(status, str) else list(status or ())
    try:
        statuses = [f"APP_STATUS_{Status(name.lower().replace('-', '_')).name}" for name in names]
    except ValueError:
        raise InvalidRequest(f"{status!r} is not a status: use {', '.join(Status)}") from None
    return pb.AppListRequest(
        app=None if app is None else _app_name(app),
        status=statuses,
        labels=_labels(labels),
        since_ms=0 if since is None else max(0, _past_ms(since)),
        until_ms=0 if until is None else max(1, _past_ms(until)),
        ended_since_ms=0 if ended_since is None else max(1, _past_ms(ended_since)),
        ended_until_ms=0 if ended_until is None else max(1, _past_ms(ended_until)),
        limit=page_size,
        orphaned=orphaned,
    )


def erasure(labels: Mapping[str, object] | None, ids: Iterable[object] | None) -> pb.AppEraseRequest:
    """Builds the selection of `erase`."""
    if isinstance(ids, (str, bytes, Mapping)) or not isinstance(ids, (Iterable, type(None))):
        raise InvalidRequest(f"`ids` must be a list of ids, but is {ids!r}")
    return pb.AppEraseRequest(labels=_labels(labels), ids=[_text(str(id), "an id") for id in ids or ()])


def _past_ms(time: datetime | Duration) -> int:
    if isinstance(time, datetime):
        return round(time.timestamp() * 1e6) // 1000
    try:
        age = seconds(time)
    except ValueError:
        raise ValueError(f'{time!r} is neither a time nor an age: use a datetime, a timedelta, or text such as "2h"') from None
    # No session is 30 years old, so a larger bare number is a Unix time.
    is_unix_time = age > 1e9 and not isinstance(time, timedelta) and not str(time).rstrip()[-1].isalpha()
    return round((age if is_unix_time else datetime.now(timezone.utc).timestamp() - age) * 1e6) // 1000


def listed(request: pb.AppListRequest, page: pb.AppListReply) -> list[SessionInfo]:
    """The sessions of a page. An older node ignores some limits of time."""
    return [
        session_info(it)
        for it in page.sessions
        if (not request.until_ms or it.started_ms < request.until_ms)
        and it.finished_ms >= request.ended_since_ms
        and (not request.ended_until_ms or 0 < it.finished_ms < request.ended_until_ms)
    ]


@contextlib.contextmanager
def suggesting_send() -> Iterator[None]:
    """Adds a hint to a refusal of `handle.signal`, whose name suggests that it answers `ctx.signal`."""
    try:
        yield
    except InvalidRequest as error:
        hint = "`handle.signal` is for the roles of a protocol; to answer `ctx.signal`, call `handle.send(name, value)`"
        raise InvalidRequest(f"{error}\nhint: {hint}", error.code) from None


def signal(id: str, role: str, label: str, payload: Any, question: Question | int | None) -> pb.AppSignalRequest:
    """Builds the request of `signal`."""
    number = question.number if isinstance(question, Question) else question
    return pb.AppSignalRequest(
        request_id=os.urandom(16),
        id=id,
        role=_text(role, "the role"),
        label=_text(label, "the label"),
        payload=_payload(payload, "the signal"),
        question=number,
    )


def send(
    id: str, name: str, payload: Any, question: Question | int | None, role: str | None, key: object
) -> pb.AppSendRequest:
    """Builds the request of `send` and `request`."""
    if isinstance(question, Question):
        role, question = role or question.role, question.number
    if not (question is None or (type(question) is int and 0 < question < 1 << 64)):
        raise InvalidRequest(f"`question` must be a `Question` or its number, but is {question!r}")
    return pb.AppSendRequest(
        request_id=os.urandom(16),
        id=id,
        name=_text(name, "the name"),
        payload=_payload(payload, "the signal"),
        question=question,
        role=_text(role or "", "the role"),
        idempotency_key="" if key is None else _text(str(key), "the idempotency key"),
    )


def query(id: str, role: str | None, wait: Duration) -> pb.AppQueryRequest:
    """Builds the request of `query`."""
    return pb.AppQueryRequest(id=id, role=_text(role or "", "the role"), wait_ms=milliseconds(wait, "wait"))


def no_reply(request: pb.AppSendRequest) -> Timeout:
    """The error of a `request` whose timeout has passed."""
    return Timeout(
        f"session `{request.id}` did not reply to `{request.name}` in time; "
        f"a retry with idempotency_key={request.idempotency_key!r} gets the reply"
    )


def keyed_request_id(request: pb.AppSignalRequest, session: pb.AppSession, key: object) -> bytes:
    """Returns the same id for each repetition of a signal.

    The cluster repeats its first reply to an id, even a rejection. The id therefore belongs to one run of a session
    that exists: a signal that came before the session can be sent again.
    """
    identity = [session.id, session.started_ms, request.role, request.label, str(key)]
    return hashlib.blake2b(json.dumps(identity).encode(), digest_size=16).digest()


def control(id: str, action: str, reason: str = "", **fields: Any) -> pb.AppControlRequest:
    """Builds the request of `cancel`, `pause` and the like."""
    reason = _text(reason or "", "the reason")
    return pb.AppControlRequest(request_id=os.urandom(16), id=id, action=f"APP_ACTION_{action}", reason=reason, **fields)


def resize(id: str, sizes: Mapping[str, int] | None, more: Mapping[str, int]) -> pb.AppControlRequest:
    """Builds the request of `resize`."""
    return control(id, "RESIZE", sizes=_sizes(sizes) | _sizes(more))


def _sizes(sizes: Mapping[str, int] | None) -> dict[str, int]:
    if not (sizes is None or isinstance(sizes, Mapping)):
        raise InvalidRequest(f'`sizes` must map families to numbers, such as {{"worker": 4}}, but is {sizes!r}')
    for family, size in (sizes or {}).items():
        _text(family, "a family's name")
        if type(size) is not int or not 1 <= size < 1 << 32:
            raise InvalidRequest(f"the size of `{family}` must be a positive integer, but is {size!r}")
    return dict(sizes or {})


def result_type(app: App | Workflow | str | None) -> Any:
    """The annotation that decodes a session's result, if it is known."""
    target = workflows.definition(app)
    return target and workflows.result_type(target)


def result(session: pb.AppSession, annotation: Any) -> Any:
    """Returns the result of a session, or raises the reason why it has none."""
    if session.status == pb.APP_STATUS_COMPLETED:
        return value(session.result, annotation)
    info = session_info(session)
    error, ending = _ENDINGS.get(info.status, (SessionError, f"is {info.status}"))
    raise error(f"session `{info.id}` {ending}" + (f": {info.reason}" if info.reason else ""), info.reason, info)


def session_info(session: pb.AppSession) -> SessionInfo:
    """Converts a session."""
    questions = [(role.name, role.question) for role in session.roles if role.HasField("question")]
    questions += [(role.name, wait) for role in session.roles for wait in role.waits]
    return SessionInfo(
        id=session.id,
        app=session.app,
        revision=session.revision,
        status=Status[pb.AppStatus.Name(session.status).removeprefix("APP_STATUS_")],
        reason=session.reason,
        started=moment(session.started_ms),
        finished=moment(session.finished_ms) if session.finished_ms else None,
        labels=dict(session.labels),
        key=session.key or None,
        priority=session.priority,
        parent=session.parent or None,
        paused_descendant=session.paused_descendant or None,
        agent=session.agent or None,
        input=_displayed(session.input),
        result=_displayed(session.result),
        steps=[
            StepInfo(s.role, s.name, s.attempts, s.succeeded, s.running, list(s.errors), moment(s.time_ms))
            for s in session.steps
        ],
        recoveries=[
            Recovery(moment(r.time_ms), r.cause, list(r.restarted), list(r.unaffected)) for r in session.recoveries
        ],
        questions=[
            Question(role, q.number, q.sender, q.label, _displayed(q.payload), list(q.answers), q.exclusive)
            for role, q in questions
        ],
        agents={role.name: list(role.agents) for role in session.roles},
        rollbacks=list(map(rollbacks.rollback, session.rollbacks)),
        stranded=session.stranded,
        orphaned_steps=list(map(rollbacks.step, session.orphaned_steps)),
        orphaned_step_count=session.orphaned_step_count,
        workflow=session.workflow or None,
    )


def value(payload: pb.Payload, annotation: Any) -> Any:
    """Decodes a payload."""
    if payload.content_type == _REFERENCE:
        raise Unavailable("the value is in the blob store, which no agent can read now")
    if payload.content_type == _HIDDEN:
        raise Forbidden("this token cannot read values: it was created with `--no-values`")
    return codecs.decode(payload.content_type, payload.data, annotation) if payload.content_type else None


def moment(unix_ms: int) -> datetime:
    """Converts a time of the cluster."""
    return _EPOCH + timedelta(milliseconds=unix_ms)


def _displayed(payload: pb.Payload) -> Any:
    """A malformed input must not hide the status that reports it."""
    try:
        return value(payload, None)
    except Unavailable:
        return None
    except (ValueError, Forbidden):
        return payload.data


def _payload(value: Any, what: str) -> pb.Payload:
    content_type, data = codecs.join(codecs.check_size(codecs.encode(value), what))
    return pb.Payload(content_type=content_type, data=data)


def _labels(labels: Mapping[str, object] | None) -> dict[str, str]:
    if not (labels is None or isinstance(labels, Mapping)):
        raise InvalidRequest(f'`labels` must map names to values, such as {{"team": "search"}}, but is {labels!r}')
    for name, value in (labels or {}).items():
        if value is None:
            raise InvalidRequest(f"the label `{name}` has the value None")
    return {_text(key, "a label's name"): _text(str(text), "a label") for key, text in (labels or {}).items()}


def _text(value: object, what: str) -> str:
    """protobuf's own errors do not name the argument."""
    if not isinstance(value, str):
        raise InvalidRequest(f"{what} must be a string, but has the type `{type(value).__name__}`")
    if not value.isascii() and printable(value) != value:
        raise InvalidRequest(f"{what} is not valid Unicode: {value!a}")
    return value
