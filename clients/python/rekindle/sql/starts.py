"""Implements `start_in`, which writes a session's start request to the outbox table, so that it starts only if the transaction commits."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Coroutine, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Literal, overload

import sqlalchemy as sa
from google.protobuf.message import DecodeError

from .. import codecs, workflows
from ..app import App
from ..client import apps_pb2 as pb
from ..client import inputs, messages
from ..durations import Duration, milliseconds
from ..errors import InputMismatch, InvalidRequest, SessionExists, UsageError
from ..signatures import SessionOptions
from . import database
from .schema import SEPARATOR, outbox

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession
    from sqlalchemy.orm import Session
    from typing_extensions import Unpack

Target = App | workflows.Workflow | str

_DEFAULT_KEEP_MS = 7 * 24 * 3600 * 1000
_NAME_BYTES = 256
_MAX_LABELS = 32
_CONTROL = re.compile(r"[\x00-\x1f\x7f-\x9f]")


class _Options(SessionOptions, total=False):
    id: object
    delay: Duration | datetime | None
    keep: Duration | None
    reuse: Literal["finished", "existing"] | None


@overload
def start_in(
    transaction: sa.Connection | sa.Transaction | Session, workflow: Target, input: Any = None, **options: Unpack[_Options]
) -> str: ...
@overload
def start_in(
    transaction: AsyncConnection | AsyncSession, workflow: Target, input: Any = None, **options: Unpack[_Options]
) -> Coroutine[Any, Any, str]: ...
def start_in(
    transaction: Any,
    workflow: Target,
    input: Any = None,
    *,
    id: object = None,
    sizes: Mapping[str, int] | None = None,
    timeout: Duration | None = None,
    delay: Duration | datetime | None = None,
    labels: Mapping[str, object] | None = None,
    key: object = None,
    priority: int = 0,
    keep: Duration | None = None,
    reuse: Literal["finished", "existing"] | None = None,
) -> Any:
    """Has a `relay` start a session if the transaction commits, and returns the session's id.

    It does not contact the cluster. Without `reuse`, a further call with the same id and input does nothing until the row is pruned.

    Args:
        transaction: A connection or an ORM session.
        workflow: As for `Client.start`, like the following arguments.
        input: At most 4 MiB.
        id: Default: a random UUID.
        sizes: The sizes of role families.
        timeout: Cancels the session if it has not finished in this time.
        delay: Counts from this call.
        labels: For filtering.
        key: Sessions of one key start in the order of these calls, unless their transactions overlap.
        priority: Among waiting sessions, a higher one comes first.
        keep: The app's `keep`, if the workflow is given by name and that is not the default.
        reuse: "finished" replaces a session with this id, if that has finished when the relay sends the start.
            "existing" does nothing if the id is in use, whatever the input.

    Raises:
        SessionExists: The outbox has a start of another workflow with this id.
        InputMismatch: It has one with this id and another input.
    """
    request = messages.start(workflow, input, id, sizes, timeout, delay, labels, None, reuse, key, priority, debounce=None)
    _check(request)
    keep_ms = _keep_ms(workflow) if keep is None else milliseconds(keep, "keep")
    # Scoped sessions and transaction objects lead to their session or connection.
    if hasattr(transaction, "registry"):
        transaction = transaction()
    if not hasattr(transaction, "execute"):
        transaction = getattr(transaction, "session", None) or getattr(transaction, "connection", transaction)
    if hasattr(transaction, "run_sync"):
        return transaction.run_sync(_write, request, keep_ms)
    return _write(transaction, request, keep_ms)


def _check(request: pb.AppStartRequest) -> None:
    """A request that the cluster can never accept must fail the caller's transaction, and not stay in the outbox."""
    codecs.check_size(("", (request.input.data,)), "the input", codecs.LOGGED_BYTES)
    if not request.id or _CONTROL.search(request.id):
        raise InvalidRequest(f"the id {request.id!r} is empty or has a control character")
    if _CONTROL.search(request.key):
        raise InvalidRequest(f"the key {request.key!r} has a control character")
    if len(request.labels) > _MAX_LABELS:
        raise InvalidRequest(f"a session has at most {_MAX_LABELS} labels, but this one has {len(request.labels)}")
    for text in (request.id, request.key, *request.labels, *request.labels.values()):
        if len(text.encode()) > _NAME_BYTES:
            raise InvalidRequest(f"an id, key or label has at most {_NAME_BYTES} bytes, but {text[:30]!r}… has more")


def _keep_ms(workflow: Target) -> int:
    if (app := workflows.definition(workflow)) is None:
        return _DEFAULT_KEEP_MS
    app = workflows.choose(app)
    return int(((app.parent or app).settings | app.settings).get("keep_ms", _DEFAULT_KEEP_MS))


def _write(transaction: Any, request: pb.AppStartRequest, keep_ms: int) -> str:
    # A session with replicas chooses the primary for such a clause.
    route = {"clause": outbox.update()}
    connection = transaction.connection(bind_arguments=route) if hasattr(transaction, "get_bind") else transaction
    if not isinstance(connection, sa.Connection):
        raise UsageError(f"`start_in` takes an SQLAlchemy connection or session, not a `{type(transaction).__name__}`")
    database.require_transaction(connection, outbox)
    key = request.key or (SEPARATOR + request.id if request.reuse_finished else None)
    row = {"key": key, "request": request.SerializeToString(), "keep_ms": keep_ms, "written_ms": database.now_ms()}
    insert = database.upsert(connection, outbox).values(row)
    insert = insert.on_conflict_do_nothing(index_elements=["session"]).returning(outbox.c.position)
    # The row that is in the way may be pruned between the two statements.
    for _ in range(2):
        if connection.execute(insert.values(session=request.id)).first():
            return request.id
        known = connection.scalar(sa.select(outbox.c.request).where(outbox.c.session == request.id))
        if known is not None:
            break
    _compare(request, known or b"")
    if request.reuse_finished:
        connection.execute(insert.values(session=request.id + SEPARATOR + request.request_id.hex())).all()
    return request.id


def may_be_same_workflow(first: str, second: str) -> bool:
    """The name of an app stands for its only workflow."""
    return first in (second, second.rpartition(".")[0]) or second == first.rpartition(".")[0]


def _compare(request: pb.AppStartRequest, stored: bytes) -> None:
    """Tells the caller if the row that has the id stands for another start."""
    known = pb.AppStartRequest()
    with contextlib.suppress(DecodeError):
        known = pb.AppStartRequest.FromString(stored)
    if known.id != request.id:
        raise SessionExists(f"the id `{request.id}` has a row in `{outbox.name}` that cannot be read: delete it")
    if not may_be_same_workflow(request.app, known.app):
        raise SessionExists(f"the id `{request.id}` belongs to a start of `{known.app}`; use another id to start `{request.app}`")
    if not (request.reuse_finished or request.reuse_existing or inputs.is_same(request, known)):
        raise InputMismatch(
            f"the id `{request.id}` belongs to a start with another input\n"
            'hint: use another id, or pass `reuse="existing"` to keep that start whatever its input'
        )
