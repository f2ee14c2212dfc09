"""`start_in`: writes the request that starts a session to the outbox."""

from __future__ import annotations

import re
from collections.abc import Coroutine, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, overload

import sqlalchemy as sa

from .. import codecs, workflows
from ..app import App
from ..client import apps_pb2 as pb
from ..client import inputs, messages
from ..durations import Duration, milliseconds
from ..errors import InvalidRequest, UsageError
from ..signatures import CallOptions
from . import database
from .schema import outbox

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession
    from sqlalchemy.orm import Session
    from typing_extensions import Unpack

Target = App | workflows.Workflow | str

_DEFAULT_KEEP_MS = 7 * 24 * 3600 * 1000
_NAME_BYTES = 256
_MAX_LABELS = 32


class _Options(CallOptions, total=False):
    id: object
    delay: Duration | datetime | None
    labels: Mapping[str, object] | None
    keep: Duration | None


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
) -> Any:
    """Has a `relay` start a session if the transaction commits, and returns the session's id.

    It does not contact the cluster. A further call with the same id does nothing until the row is pruned.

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
    """
    request = messages.start(workflow, input, id, sizes, timeout, delay, labels)
    messages.set_flow(request, key, priority, None, has_id=True)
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
    if not request.id or re.search(r"[\x00-\x1f\x7f-\x9f]", request.id):
        raise InvalidRequest(f"the id {request.id!r} is empty or has a control character")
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
    connection = transaction.connection() if hasattr(transaction, "get_bind") else transaction
    if not isinstance(connection, sa.Connection):
        raise UsageError(f"`start_in` takes an SQLAlchemy connection or session, not a `{type(transaction).__name__}`")
    database.require_transaction(connection)
    row = {"session": request.id, "key": request.key or None, "request": request.SerializeToString()}
    insert = database.upsert(connection, outbox).values(**row, keep_ms=keep_ms, written_ms=database.now_ms())
    insert = insert.on_conflict_do_nothing(index_elements=["session"]).returning(outbox.c.position)
    if connection.execute(insert).first() is None:
        for known in connection.scalars(sa.select(outbox.c.request).where(outbox.c.session == request.id)):
            inputs.warn_if_other(request, pb.AppSession(input=pb.AppStartRequest.FromString(known).input))
    return request.id
