"""Stores the changes that `mutations` has seen with a step's outcome, and repeats them in a replay, which skips the step.

A *loss* is a change that no replay can repeat. Its record has only the reason, and pauses the session from the first run on.
"""

from __future__ import annotations

import base64
import contextlib
import json
from collections.abc import Iterable, Iterator
from types import GeneratorType
from typing import Any, NamedTuple
from zlib import compress, decompress

from ... import codecs
from ...codecs import Body, Encoded, exact
from ...codecs.state import SCALARS
from ...errors import PayloadError
from . import cursors, documents, holders, kinds
from .kinds import Kind, Unrepeatable

CONTENT_TYPE = "application/vnd.rekindle.changes"

LONG_ITEMS = 32
HALF_READ = -1
"""As `kept`: the object is a generator that the step has advanced. `before` is 1 if the step has started it."""
FIRST_ARGUMENT = 2
"""A step's function and its lookup precede the arguments."""
_TRAILER = b"\n\0attributes "
"""Precedes the attributes of a record's changes, at its end, where earlier releases ignore them."""
_HOLDERS = b"\n\0holders "
"""Likewise for the holders of the changes, before the attributes."""
_WHOLE = b"\n\0whole"
"""Marks the record of a whole watch, before the holders."""

Path = tuple[int, ...]
"""Leads from a step's function and arguments to an object, by positions in `Kind.read`."""


class Change(NamedTuple):
    path: Path
    before: int
    after: int
    """If the step has only appended to a long list, it covers only the new items."""
    kept: int
    """So many leading items are unchanged, so a list that grows is not recorded again by each step."""
    items: list[Any] | None
    """The items that follow, or None if they cannot be encoded."""
    moved: dict[int, Path]
    """Those of them that are objects which the role had before."""
    names: tuple[tuple[Path, str], ...] = ()
    """The attributes through which its paths lead. An added field moves their positions."""
    attributes: tuple[str, ...] | None = None
    """Those that the changed object had, unless it is a container."""
    holder: Path | None = None
    """The nearest holder on its path."""
    is_whole: bool = False
    replaces: bool = False
    """It does more than append. This is not recorded."""
    is_of_cursor: bool = False
    """Nor is this."""


Sharing = bool | tuple[int, bool]
"""Whether the role had other tasks while the step ran. If they were all waiting for the agent at its end, it is a pair, which
earlier releases take for True: the role's answers since it asked for the step, and whether no task can have run meanwhile.
"""


def is_settled(sharing: Sharing, answers: int) -> bool:
    """Whether no other task can have made a change and undone it again before the outcome arrived, after so many other answers."""
    return isinstance(sharing, tuple) and (sharing[1] or sharing[0] == answers)


def wrap(outcome: Encoded, changes: list[Change], is_shared: Sharing) -> Encoded:
    """Adds the changes to the payload of an outcome."""
    holders = [change.holder for change in changes]
    marks = [_WHOLE] * changes[0].is_whole + [_HOLDERS + json.dumps(holders).encode()] * any(holders)

    def encode(changes: Iterable[Change], *trailer: bytes) -> Encoded:
        record = (*codecs.join(outcome), [change[:6] for change in changes], is_shared)
        content_type, parts = exact.encode_shared(record, set_order=True)
        return CONTENT_TYPE, [content_type.encode() + b"\n", *parts, *marks, *trailer]

    if any(change.names or change.attributes is not None for change in changes):
        text = json.dumps([(change.names, change.attributes) for change in changes])
        with contextlib.suppress(PayloadError):
            encoded = encode(changes, _TRAILER + base64.b64encode(compress(text.encode())))
            return codecs.check_size(encoded, "it", codecs.LOGGED_BYTES)
    try:
        # A larger outcome needs a blob store, which a step with a small result must not come to depend on.
        return codecs.check_size(encode(changes), "it", codecs.LOGGED_BYTES)
    except PayloadError:
        if any(change.holder and change.items is not None for change in changes):
            return wrap(outcome, [change._replace(items=None) if change.holder else change for change in changes], is_shared)
        return encode(change._replace(items=None) for change in changes)


def unwrap(body: Body) -> tuple[str, bytes, list[Change], Sharing]:
    """The inverse of `wrap`."""
    content_type, _, record = body.partition(b"\n")
    inner_type, inner, changes, is_shared = exact.decode(content_type.decode(), record)
    _, has_trailer, trailer = record.rpartition(_TRAILER)
    if has_trailer:
        for at, (names, attributes) in enumerate(json.loads(decompress(base64.b64decode(trailer)))):
            names = tuple((tuple(path), name) for path, name in names)
            changes[at] += (names, None if attributes is None else tuple(attributes))
    is_whole = _WHOLE in record
    changes = [Change(*change)._replace(is_whole=is_whole) for change in changes]
    _, has_holders, holders = record.rpartition(_HOLDERS)
    for at, holder in enumerate(json.loads(holders.partition(_TRAILER)[0]) if has_holders else ()):
        changes[at] = changes[at]._replace(holder=holder and tuple(holder))
    return inner_type, inner, changes, is_shared


def loss(reason: str) -> Change:
    """The record of a change that no replay can repeat. No other change has an empty path."""
    return Change((), 0, 0, 0, [reason], {})


def check(changes: list[Change], is_shared: bool = False) -> None:
    """Finds in the first run what would stop a replay.

    Raises:
        Unrepeatable: A change was not recorded.
    """
    for change in changes:
        if change.items is None and not (is_shared and change.path) and _is_needed(change):
            raise Unrepeatable("what it stored there is too large or cannot be encoded")
        if change.items and not change.path:
            raise Unrepeatable(change.items[0])


def half_read(roots: tuple[Any, ...], changes: list[Change], is_replayed: bool) -> Iterator[tuple[Any, bool]]:
    """Yields each generator that a step has advanced, and whether it has started it. Precedes `repeat`.

    Raises:
        Unrepeatable: One is missing, or a replay finds that another task has started it.
    """
    for change in (change for change in changes if change.kept == HALF_READ):
        generator = None
        with contextlib.suppress(LookupError):
            generator = _Finder(roots, dict(change.names), True).find(change.path)
        if type(generator) is not GeneratorType or (is_replayed and change.before and not cursors.is_new(generator)):
            raise Unrepeatable("it has advanced a `generator`, whose state cannot be restored; pass a list or bytes")
        yield generator, bool(change.before)


def _is_needed(change: Change) -> bool:
    """Releases up to 0.8 recorded that they had left something out of a holder, and editions 1 and 2 may skip all of it."""
    return change.holder is None or (change.is_whole and change.holder[-1] != -1)


def repeat(roots: tuple[Any, ...], changes: list[Change], is_shared: bool, repeated: dict[int, int], is_settled: bool = False) -> bool:
    """Makes the recorded changes. Returns False if it has skipped those of a holder.

    Args:
        is_shared: The role's other tasks may have made them. The replay has then made them already.
        repeated: The outline in which earlier calls left each object. Concurrent steps may change the same one.
        is_settled: See the function of this name.

    Raises:
        Unrepeatable: An object is neither as the step found it nor as it left it, or a new item was not recorded.
    """
    changes = [change for change in changes if change.path and change.kept != HALF_READ]
    names = dict(name for change in changes for name in change.names)
    finder, writes = _Finder(roots, names, any(change.is_whole for change in changes)), []
    skipped: set[Path] = set()
    is_complete = True
    for change in changes:
        if change.holder and change.holder[-1] != -1 and change.items is None:
            with contextlib.suppress(LookupError):
                holders.note_skipped(finder.find(change.holder))
    for change in changes:
        try:
            owners = finder.holders(change.path)
            if left := [holder for holder, name in owners if holders.leaves_alone(holder, name, change.is_whole)]:
                is_complete &= all(map(holders.is_declared, left))
                continue
            value = finder.find(change.path)
            if change.holder == (*change.path, -1) and not change.is_whole and holders.has_only_locks(value):
                # Release 0.7 marked its private attributes as left out, but the change before this one has them.
                continue
            kind, whole = finder.read(value)
            if kind is kinds.ENCODED and kinds.outline(whole) not in (change.before, change.after):
                # Releases up to 0.8 digested it without tables.
                whole = [kinds.digest([value])]
            items, new_fields = _split_new_fields(whole, change) if kind.is_object else (whole, [])
            # An item may have been replaced by an equal one, and then changed.
            is_swap = not is_shared and change.items is not None and kinds.outline(items) == change.before
            digest = None if is_swap else kinds.digest(items)
            is_made = not is_swap and change.after in (digest, kinds.digest(items[change.kept :]) if change.kept > LONG_ITEMS else None)
            if is_made or (is_shared and not is_settled and _may_be_undone(change, items) and not cursors.is_cursor(value)):
                continue
            is_as_found = is_swap or change.before in (digest, kinds.outline(items)) or kinds.outline(whole) == repeated.get(id(value))
            # A generator without a seed starts elsewhere in each replay, and `make_msgid` puts the process's id into a mail.
            is_as_found |= kind in (cursors.RANDOM, documents.MAIL) and not is_shared
            if kind.write is None or not is_as_found or (change.holder and change.items is None):
                raise LookupError
            if change.items is None:
                raise Unrepeatable(f"what it put into a `{type(value).__name__}` is too large or cannot be encoded")
            added = [finder.find(change.moved[at]) if at in change.moved else it for at, it in enumerate(change.items)]
        except LookupError:
            if change.holder:
                skipped.add(change.holder)
            if is_shared or not _is_needed(change):
                continue
            raise Unrepeatable("that object is not as it was when the step ran") from None
        result = items[: change.kept] + added + new_fields
        writes.append((change, value, kind, result if items is whole else _in_order_of(whole, result)))
    for change, value, kind, items in writes:
        try:
            if change.holder not in skipped:
                is_complete &= _write(change, value, kind, items)
                repeated[id(value)] = kinds.outline(holders.as_recorded(value, kind.read(value)))
        except Unrepeatable:
            if change.holder is None:
                raise
            skipped.add(change.holder)
    return is_complete and not skipped


def _write(change: Change, value: Any, kind: Kind, items: list[Any]) -> bool:
    """Returns False if it has skipped a part."""
    if kind.is_object and (change.holder == change.path or holders.is_declared(value)):
        return holders.restore(value, kind, items, change.is_whole)
    assert kind.write is not None
    kind.write(value, items)
    return True


def _split_new_fields(items: list[Any], change: Change) -> tuple[list[Any], list[Any]]:
    """Returns the attributes that the step knew, in their order of that time, and the others."""
    present = kinds.mapping(items)
    if change.attributes is None or not present.keys() >= set(change.attributes) or tuple(present) == change.attributes:
        return items, []
    assigned = (change.items or [])[change.kept % 2 :: 2]
    known = {name: present.pop(name) for name in (*change.attributes, *assigned) if name in present}
    return kinds.flat(known), kinds.flat(present)


def _in_order_of(earlier: list[Any], items: list[Any]) -> list[Any]:
    """pydantic writes fields in the order of the attributes."""
    values = kinds.mapping(items)
    return kinds.flat({name: None for name in earlier[::2] if name in values} | values)


def _may_be_undone(change: Change, items: list[Any]) -> bool:
    """Another task may have set a flag or a counter and reset it since, which looks like a change yet to be made."""
    if not is_captured_scalar(change) or change.kept >= len(items):
        return False
    # A step that found only the items which it kept has appended the others.
    return change.before not in (kinds.digest(items[: change.kept]), kinds.outline(items[: change.kept]))


def is_captured_scalar(change: Change) -> bool:
    is_scalar = change.items is not None and not change.moved and SCALARS.issuperset(map(type, change.items))
    return is_scalar and change.path[0] < FIRST_ARGUMENT


class _Finder:
    """Follows paths, and reads each object once."""

    def __init__(self, roots: tuple[Any, ...], names: dict[Path, str], is_whole: bool) -> None:
        self._is_whole = is_whole
        self._roots = roots
        self._names = names
        self._contents: dict[int, tuple[Kind, list[Any]]] = {}

    def find(self, path: Path) -> Any:
        value = self._roots
        for end, at in enumerate(path, 1):
            kind, items = self.read(value)
            attributes = kinds.mapping(items) if kind.is_object else {}
            name = self._names.get(path[:end])
            # A renamed attribute has kept its position.
            value = attributes[name] if name in attributes else items[at]
        return value

    def holders(self, path: Path) -> list[tuple[Any, str]]:
        """Those through which a path leads, each with its attribute."""
        found = []
        for end, at in enumerate(path):
            kind, items = self.read(owner := self.find(path[:end]))
            if kind.is_object and holders.has_connection(owner, items):
                name = self._names.get(path[: end + 1])
                found.append((owner, str(name if name in items[::2] else items[at - 1])))
        return found

    def read(self, value: Any) -> tuple[Kind, list[Any]]:
        if id(value) not in self._contents:
            if (kind := cursors.kind_of(type(value), self._is_whole)) is None:
                raise LookupError
            self._contents[id(value)] = kind, holders.as_recorded(value, kind.read(value))
        return self._contents[id(value)]
