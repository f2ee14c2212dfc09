"""Records what a step changes in the objects that it is given, and repeats that on replay, which skips the step.

The objects are the arguments, the owner of a bound method and the variables of a closure. Containers, arrays, values
with a codec, `cursors` and the app's own objects are followed. Connections and other objects of libraries are not, nor are global
variables, which belong to the process and not to the role.

A *holder* is an object of the app with a connection or a lock. It may be a client, whose data describes a connection that
a replay does not restore. `holders` has the attributes that a replay leaves alone.
Under the current rules, the watch is *whole*: it sees all that an object stores, and repeats a holder's data without what `clients` has.

A *loss* is a change that no replay can repeat. Its record has only the reason, and pauses the session from the first run on.
"""

from __future__ import annotations

import base64
import contextlib
import json
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, reduce
from itertools import chain, islice
from operator import iadd, is_
from types import FunctionType, GeneratorType, ModuleType
from typing import Any, NamedTuple
from zlib import compress, decompress

from ... import codecs
from ...codecs import Body, Encoded, exact, state
from ...codecs.state import SCALARS
from ...errors import PayloadError
from ...source_files import is_own
from ..released import attributes as released
from . import assignments, caches, clients, cursors, holders, kinds
from .kinds import Kind, holds_resource, may_be_holder
from .kinds import Unrepeatable as Unrepeatable

CONTENT_TYPE = "application/vnd.rekindle.changes"

_MAX_PROCESS_OBJECTS = 5000
_MAX_PROCESS_MEMBERS = 500
_MAX_SMALL_ITEMS = 256
_LONG_ITEMS = 32
_HALF_READ = -1
"""As `kept`: the object is a generator that the step has advanced. `before` is 1 if the step has started it."""
_FIRST_ARGUMENT = 2
"""A step's function and its lookup precede the arguments."""
_TRAILER = b"\n\0attributes "
"""Precedes the attributes of a record's changes, at its end, where earlier releases ignore them."""
_HOLDERS = b"\n\0holders "
"""Likewise for the holders of the changes, before the attributes."""
_WHOLE = b"\n\0whole"
"""Marks the record of a whole watch, before the holders."""

Path = tuple[int, ...]
"""Leads from a step's function and arguments to an object, by positions in `Kind.read`."""
_Copies = list[tuple[Any, Any]]
"""Lists, dicts and objects, each with a copy of itself or of its attributes."""


class _Change(NamedTuple):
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


class _Group:
    """The contents of objects of one type. Lists and dicts are read at once, which is many times faster."""

    def __init__(self, kind: Kind, objects: list[Any]) -> None:
        self.kind, self.objects = kind, objects
        self._lengths, self.keys, self.items = self._read()

    def has_changed(self) -> bool:
        if self.kind.write is None:
            return False
        lengths, keys, items = self._read()
        is_same = lengths == self._lengths and keys == self.keys
        return not is_same or _common_prefix(self.items, items) < len(items)

    def contents(self) -> Iterator[tuple[int, list[Any]]]:
        """Yields the id of each object, with what `Kind.read` would have returned. A set is not yet in order."""
        width = 2 if self.keys else 1
        items = chain.from_iterable(zip(self.keys, self.items)) if self.keys else iter(self.items)
        return ((id(it), list(islice(items, width * length))) for it, length in zip(self.objects, self._lengths))

    def _read(self) -> tuple[list[int], list[Any], list[Any]]:
        rows = self.objects
        cls: type = type(rows[0])
        if self.kind is kinds.WHOLE:
            rows, cls = list(map(state.reader(cls), rows)), dict
        if cls is dict:
            # `gc.get_referents` would be faster, but does not keep the order of an object's `__dict__`.
            return list(map(len, rows)), reduce(iadd, rows, []), reduce(iadd, map(dict.values, rows), [])
        if cls is not list and cls is not tuple and cls is not set:
            rows = list(map(self.kind.read, rows))
        return list(map(len, rows)), [], reduce(iadd, rows, [])


class Watch:
    """The contents of a step's objects at the start of an attempt, read level by level."""

    def __init__(self, roots: tuple[Any, ...], process_state: dict[int, Any], role: object = None) -> None:
        """With the function of the `role`, it is a whole watch."""
        self._roots, self._process_state, self._role = roots, process_state, role
        self._groups: list[_Group] = []
        seen, levels = set(process_state), [list(roots)]
        for level in levels:
            classes = set(map(type, level))
            for cls in classes - SCALARS:
                if (kind := cursors.kind_of(cls, role is not None)) is None:
                    continue
                found = _by_id(level if len(classes) == 1 else [it for it in level if type(it) is cls])
                for known in seen.intersection(found):
                    del found[known]
                seen.update(found)
                is_open = not kind.is_object or may_be_holder(cls)
                objects = [*found.values()] if is_open else [it for it in found.values() if not holders.has_connection(it, kind.read(it))]
                if objects:
                    self._groups.append(group := _Group(kind, objects))
                    levels += (group.keys, group.items)
        self._seen = seen
        generators = (it for group in self._groups if type(group.objects[0]) is GeneratorType for it in group.objects)
        hidden = tuple(chain.from_iterable(map(cursors.variables, generators)))
        self._hidden: list[_Group] = Watch(hidden, dict.fromkeys(seen), role)._groups if hidden else []
        """The objects to which only generators lead. The role may have them too."""

    def changes(self, is_shared: bool) -> list[_Change]:
        """See `_Comparison.changes`. Few steps change anything, so paths are built only if one has."""
        if not (changed := [group for group in self._groups if group.has_changed()]):
            return []
        changes = None if is_shared else self._changes_outside_long_lists(changed)
        if changes is None:
            changes = _Comparison(self._roots, self._process_state, self.contents(), self._role).changes(is_shared)
        if any(change.kept == _HALF_READ for change in changes) and any(group.has_changed() for group in self._hidden):
            changes.append(loss("it has advanced a `generator` that changes other objects; pass a list"))
        return changes

    def _changes_outside_long_lists(self, changed: list[_Group]) -> list[_Change] | None:
        """Builds no paths to the items of a long list, such as a chat's history. None if a change may need one."""
        earlier = dict(chain.from_iterable(group.contents() for group in changed))
        comparison = _Comparison(self._roots, self._process_state, earlier, self._role, skips_long_lists=True)
        if not comparison.covers(earlier):
            return None
        changes = comparison.changes(False)
        added = (id(item) for change in changes for item in change.items or () if type(item) not in SCALARS)
        return changes if all(change.items is not None for change in changes) and self._seen.isdisjoint(added) else None

    def contents(self) -> dict[int, list[Any]]:
        """What each object had at the start, by its id."""
        return dict(chain.from_iterable(group.contents() for group in self._groups))


class _Comparison:
    """The paths that led to a step's objects at the start of an attempt."""

    def __init__(
        self, roots: tuple[Any, ...], process_state: dict[int, Any], earlier: dict[int, list[Any]], role: object, skips_long_lists: bool = False
    ) -> None:
        """`earlier` has, by id, the contents that objects had then."""
        self._roots, self._process_state, self._earlier, self._role = roots, process_state, earlier, role
        self._paths: dict[int, Path] = {}
        self._objects: list[tuple[Any, Kind, list[Any]]] = []
        self._holders: set[Path] = set()
        self._owners: dict[Path, tuple[Any, list[Any]]] = {}
        pending: deque[tuple[Any, Path]] = deque([(roots, ())])
        while pending:
            value, path = pending.pop()
            kind = cursors.kind_of(type(value), role is not None)
            if kind is None or id(value) in self._paths or id(value) in process_state:
                continue
            items = earlier[id(value)] if id(value) in earlier else kind.read(value)
            items = kinds.in_order(items, earlier) if kind is kinds.SET else items
            if kind.is_object and path not in self._holders and holders.has_connection(value, items):
                if may_be_holder(type(value)):
                    # It comes last, so that an object to which another path leads does not count as its data.
                    self._holders.add(path)
                    pending.appendleft((value, path))
                continue
            self._paths[id(value)] = path
            self._objects.append((value, kind, items))
            if not (skips_long_lists and type(value) is list and len(items) > _LONG_ITEMS) and not SCALARS.issuperset(map(type, items)):
                pending += [(item, (*path, at)) for at, item in enumerate(items) if type(item) not in SCALARS]

    def covers(self, ids: Iterable[int]) -> bool:
        """Whether paths lead to all these objects, and none through a holder."""
        return not self._holders and all(map(self._paths.__contains__, ids))

    def changes(self, is_shared: bool) -> list[_Change]:
        """With `is_shared`, other tasks of the role ran meanwhile, and may have made some of the changes."""
        changed = []
        of_process: dict[int, Any] = {}
        for value, kind, before in self._objects:
            if kind.write is None:
                continue
            after = kinds.in_order(value, self._earlier) if kind is kinds.SET else kind.read(value)
            kept = _common_prefix(before, after)
            if kept == len(before) == len(after) or (is_shared and kind is kinds.CELL and not self._assigned_variable(value)):
                continue
            if kind.is_object and holders.has_connection(value, after) and not may_be_holder(type(value)):
                continue
            of_process = of_process or with_members([*self._process_state.values()])
            if id(value) not in of_process:
                changed.append((value, kind, before, after))
        changed_ids = {id(it[0]) for it in changed}
        self._owners = {self._paths[id(value)]: (value, items) for value, kind, items in self._objects if kind.is_object}
        changes = []
        for value, kind, before, after in changed:
            if cursors.is_cursor(value):
                changes += self._describe_cursor(value, kind, before, after, is_shared)
                continue
            # Another task may replace an item once more before the result arrives, which an outline would not show.
            is_exact = is_shared and _replaces_object(before, after) and not self._reaches(before, changed_ids)
            described = self._describe(value, kind, before, after, is_exact)
            target = self._assigned(value, kind, before, after, described) if is_shared else ""
            changes += [self._loss(f"it has assigned {target} while the role had other tasks")] if target else described
        skipped = {change.holder for change in changes if change.items is None} - {None}
        return [change._replace(items=None) if change.holder in skipped else change for change in changes]

    @cached_property
    def _operations(self) -> assignments.Operations:
        return assignments.of_step([*self._roots, *(value for value, _, _ in self._objects)])

    def _assigned_variable(self, cell: Any) -> str:
        """Its name, if the step's code assigns it with `nonlocal`."""
        functions = (value for value, _, _ in self._objects if type(value) is FunctionType)
        names = (name for it in functions for name, its in zip(it.__code__.co_freevars, it.__closure__ or ()) if its is cell)
        return next((name for name in names if name in self._operations.variables), "")

    def _assigned(self, value: Any, kind: Kind, before: list[Any], after: list[Any], changes: list[_Change]) -> str:
        """Names what the step's own code has replaced, if a replay would take that for the work of another task."""
        if kind is kinds.CELL:
            return f"the `nonlocal` variable `{self._assigned_variable(value)}`"
        cls, path = type(value).__name__, self._paths[id(value)]
        if kind.is_object:
            new, names = kinds.mapping(after), [name for name in _changed_names(before, after) if name not in clients.filled(value)]
            own = [name for name in names if self._operations.assigns(name)]
            # A replay repeats the change to an argument, unless another task has changed that object too.
            is_captured = path[0] < _FIRST_ARGUMENT and any(type(new.get(name)) in SCALARS for name in own)
            return f"`{cls}.{own[0]}`" if is_captured or 0 < len(own) < len(names) else ""
        if not any(change.replaces and _is_captured_scalar(change) for change in changes):
            return ""
        attributes = (self._owners[path[:end]][1][at - 1] for end, at in enumerate(path) if path[:end] in self._owners)
        return f"an item of a `{cls}`" if self._operations.changes_items and self._operations.names.issuperset(attributes) else ""

    def _loss(self, reason: str) -> _Change:
        return loss(reason)._replace(is_whole=self._role is not None)

    def _doubt(self, client: object, name: str) -> _Change | None:
        """The object would skip a login or a switch that a new connection needs, if a replay restored what it tests."""
        if holders.is_declared(client) or name not in self._operations.tested or not holders.reaches_connection(client):
            return None
        remedy = f'give the class `@rekindle.connection_state("{name}")` if so, and `@rekindle.connection_state()` if it is data'
        return self._loss(f"`{type(client).__name__}.{name}` may describe a connection, which a replay does not restore: {remedy}")

    def _doubt_of_new_client(self, path: Path) -> _Change | None:
        """Like `_doubt`, for a member of an object that has connected only during this step."""
        if self._role is None:
            return None
        for end in reversed(range(len(path))):
            client, attributes = self._owners.get(path[:end], (None, []))
            if attributes and may_be_holder(type(client)) and holds_resource(state.of(client).values()):
                return self._doubt(client, attributes[path[end] - 1])
        return None

    def _describe(self, value: Any, kind: Kind, before: list[Any], after: list[Any], is_exact: bool) -> list[_Change]:
        path = self._paths[id(value)]
        prefixes = [path[:end] for end in range(len(path), 0, -1)]
        holder = next((prefix for prefix in prefixes if prefix in self._holders), None)
        if kind.is_object and holders.has_connection(value, after):
            holder = path
        elif holder is None and self._role is not None and holds_resource(after) and not holds_resource(before):
            # As a client does that keeps its connections in a dict.
            holder = next((it for it in prefixes if it in self._owners and may_be_holder(type(self._owners[it][0]))), None)
        change = self._change(value, kind, before, after, holder, is_exact)
        if holder is None:
            return [self._doubt_of_new_client(path) or change]
        # It stays out of the record, and does not take the holder's other changes with it.
        omission = change._replace(items=None, moved={}, holder=(*holder, -1))
        client, attributes = self._owners[holder]
        is_all_or_nothing = self._role is None and not holders.is_declared(client)
        if holder != path:
            if is_all_or_nothing and change.items is None:
                return [change]
            if self._leads_through_connection(path):
                return [omission] * (not holders.is_declared(client))
            if is_all_or_nothing:
                return [change]
            name = attributes[path[len(holder)] - 1]
            if change.items is None and not holders.reaches_resource(after):
                return [self._loss(f"what it stored in `{type(client).__name__}.{name}` cannot be encoded")]
            clients.note_filled(client, [name] * (change.items is None))
            return [] if change.items is None or name in clients.filled(client) else [self._doubt(client, name) or change]
        old, new, names = kinds.mapping(before), kinds.mapping(after), _changed_names(before, after)
        left = {name for name in names if holders.leaves_alone(client, name, self._role is not None)}
        if is_all_or_nothing:
            return [change._replace(items=None)] if released.may_connect(value, old, new) else [change] + [omission] * bool(left)
        own = {name for name in names if name not in left and id(new.get(name)) not in self._paths and not kinds.encodes(new.get(name))}
        lost = [name for name in sorted(own) if not holders.reaches_resource([new[name]])]
        losses = [self._loss(f"what it stored in `{type(client).__name__}.{name}` cannot be encoded") for name in lost]
        clients.note_filled(client, own)
        data = [name for name in names if name not in own and name not in clients.filled(client)]
        if doubts := {name: doubt for name in data if (doubt := self._doubt(client, name))}:
            losses, data = losses + [*doubts.values()], [name for name in data if name not in doubts]
        before, after = ([part for name in data if name in side for part in (name, side[name])] for side in (old, new))
        return [self._change(value, kind, before, after, holder, is_exact)] * bool(data) + losses

    def _describe_cursor(self, value: Any, kind: Kind, before: list[Any], after: list[Any], is_shared: bool) -> list[_Change]:
        path, name = self._paths[id(value)], type(value).__name__
        owners = [self._owners[path[:end]][0] for end in range(len(path)) if path[:end] in self._holders]
        # It describes a connection, or is a pool of them.
        if any(map(holders.is_client, owners)) or (kind is cursors.QUEUE and holders.reaches_resource([*before, *after])):
            return []
        if any(type(item) is kinds.Position for item in after):
            # Nothing shows whether the step or a task has advanced a generator that had begun, or what it has read from a file.
            if type(value) is GeneratorType and (before[0].is_start or not is_shared) and all(map(cursors.is_cursor, before[1:])):
                change = self._change(value, kind, [], [], None, False)
                return [change._replace(before=int(before[0].is_start), kept=_HALF_READ, is_of_cursor=True)]
            return [self._loss(f"it has advanced a `{name}`, whose state cannot be restored; pass a list or bytes")]
        has_put = kind is cursors.QUEUE and after[-1] > before[-1] and not self._operations.names.isdisjoint(("put", "put_nowait"))
        if is_shared and has_put and not owners:
            return [self._loss(f"it has put items into a `{name}` while the role had other tasks")]
        return [self._change(value, kind, before, after, None, False)._replace(is_of_cursor=True)]

    def _leads_through_connection(self, path: Path) -> bool:
        owners = ((*self._owners[path[:end]], at) for end, at in enumerate(path) if path[:end] in self._holders)
        return any(holders.leaves_alone(holder, items[at - 1], self._role is not None) for holder, items, at in owners)

    def _change(self, value: Any, kind: Kind, before: list[Any], after: list[Any], holder: Path | None, is_exact: bool) -> _Change:
        path, kept = self._paths[id(value)], _common_prefix(before, after)
        added = [value.copy()] if kind in kinds.ARRAYS else [(value,)] if kind is kinds.ENCODED else after[kept:]
        moved = {at: self._paths[id(item)] for at, item in enumerate(added) if id(item) in self._paths}
        if holder == path and self._role is None and not holders.is_declared(value):
            # Its connection and its credentials stay out of the record.
            same = (at for at in range(kept | 1, min(len(before), len(after)), 2) if before[at] is after[at])
            moved |= {at - kept: (*path, at) for at in same}
        items = [None if at in moved else item for at, item in enumerate(added)]
        is_long_append = type(value) is list and _LONG_ITEMS < kept == len(before)
        digests = kinds.digest(before) if is_exact else kinds.outline(before), kinds.digest(added if is_long_append else after)
        prefixes = dict.fromkeys(it[:end] for it in (path, *moved.values()) for end in range(1, len(it) + 1))
        names = tuple((it, str(self._owners[it[:-1]][1][it[-1] - 1])) for it in prefixes if it[:-1] in self._owners)
        attributes = tuple(map(str, before[::2])) if kind.is_object else None
        is_whole = self._role is not None
        is_stored = kinds.encodes(items) and not (is_whole and kind is kinds.ENCODED and not kinds.can_assign(value))
        return _Change(path, *digests, kept, items if is_stored else None, moved, names, attributes, holder, is_whole, kept < len(before))

    def _reaches(self, items: list[Any], ids: set[int]) -> bool:
        return not ids.isdisjoint(_Comparison(tuple(items), self._process_state, {}, self._role)._paths)


@dataclass(slots=True)
class SmallWatch:
    """For a few small lists, dicts and records, this is several times cheaper than a `Watch`."""

    roots: tuple[Any, ...]
    outliving: list[Any]
    role: object
    copies: _Copies

    def changes(self, is_shared: bool) -> list[_Change]:
        """See `Watch.changes`."""
        for value, copy in self.copies:
            live = value if type(value) is type(copy) else value.__dict__
            is_same = len(live) == len(copy) and all(map(is_, live, copy))
            if not is_same or (type(copy) is dict and not all(map(is_, live.values(), copy.values()))):
                earlier = {id(it): kinds.flat(copy) if type(copy) is dict else copy for it, copy in self.copies}
                return _Comparison(self.roots, _by_id(self.outliving), earlier, self.role).changes(is_shared)
        return []


def watch(roots: tuple[Any, ...], outliving: list[Any], role: object = None) -> Watch | SmallWatch:
    """Starts to watch a step's function, lookup and arguments, except for the result of `process_state`."""
    function, lookup, *items = roots
    if type(function) is not FunctionType or function.__closure__ or function.__defaults__ or lookup is not None:
        return Watch(roots, _by_id(outliving), role)
    copies: _Copies = []
    for value in items:
        cls: type = type(value)
        if cls in SCALARS:
            continue
        is_container = cls is dict or cls is list
        is_record = not is_container and role is not None and _is_simple_object(cls)
        contents = value.__dict__ if is_record else value
        if not (is_container or is_record) or len(items) + len(contents) > _MAX_SMALL_ITEMS:
            return Watch(roots, _by_id(outliving), role)
        # The thread of another step may be changing it.
        copies.append((value, copy := contents.copy()))
        items += copy
        if cls is not list:
            items += copy.values()
    return SmallWatch(roots, outliving, role, copies)


def _is_simple_object(cls: type) -> bool:
    return kinds.of_class(cls, True) is kinds.WHOLE and state.reader(cls) is state.instance_dict


def _by_id(objects: list[Any]) -> dict[int, Any]:
    return dict(zip(map(id, objects), objects))


def may_change(function: Callable[..., Any], arguments: Iterable[Any]) -> bool:
    """Whether a step has anything to watch."""
    is_plain = type(function) is FunctionType and function.__closure__ is None
    return not (is_plain and SCALARS.issuperset(map(type, arguments)))


def is_followed(value: object) -> bool:
    """Whether a watch would look into the value."""
    return type(value) not in SCALARS and kinds.of(value) is not None


def process_state(role: Callable[..., Any] | None, step: Callable[..., Any], loaded: Any) -> list[Any]:
    """The objects that outlive a role: global variables, those around its function, and `ctx.loaded`."""
    variables = getattr(step, "__globals__", {})
    objects, functions = [loaded, *variables.values()], [role]
    if isinstance(role, FunctionType) and role.__globals__ is variables and role.__closure__ is None:
        return objects
    seen: set[int] = set()
    while functions:
        if isinstance(function := functions.pop(), FunctionType) and id(function) not in seen:
            seen.add(id(function))
            objects += function.__globals__.values()
            for cell in function.__closure__ or ():
                objects += (cell, *kinds.CELL.read(cell))
                functions += kinds.CELL.read(cell)
    return objects


def with_members(objects: list[Any]) -> dict[int, Any]:
    """Adds the nearest members, such as `CLIENTS["mail"]`. Not the items of lists, which may be a log of arguments."""
    found = _by_id(objects)
    pending, limit = deque(found.values()), len(found) + _MAX_PROCESS_OBJECTS
    while pending and len(found) < limit:
        value = pending.popleft()
        if type(value) is ModuleType and is_own(value):
            value = vars(value)
        if issubclass(type(value), dict):
            members = list(islice(dict.values(value), _MAX_PROCESS_MEMBERS))
        else:
            kind = kinds.of(value)
            members = kind.read(value) if kind is not None and kind.is_object else caches.clients(value)
        for member in members:
            if type(member) not in SCALARS and id(member) not in found:
                found[id(member)] = member
                pending.append(member)
    return found


def wrap(outcome: Encoded, changes: list[_Change], is_shared: bool) -> Encoded:
    """Adds the changes to the payload of an outcome."""
    holders = [change.holder for change in changes]
    marks = [_WHOLE] * changes[0].is_whole + [_HOLDERS + json.dumps(holders).encode()] * any(holders)

    def encode(changes: Iterable[_Change], *trailer: bytes) -> Encoded:
        record = (*codecs.join(outcome), [change[:6] for change in changes], is_shared)
        content_type, parts = exact.encode(record, set_order=True)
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


def unwrap(body: Body) -> tuple[str, bytes, list[_Change], bool]:
    """The inverse of `wrap`."""
    content_type, _, record = body.partition(b"\n")
    inner_type, inner, changes, is_shared = exact.decode(content_type.decode(), record)
    _, has_trailer, trailer = record.rpartition(_TRAILER)
    if has_trailer:
        for at, (names, attributes) in enumerate(json.loads(decompress(base64.b64decode(trailer)))):
            names = tuple((tuple(path), name) for path, name in names)
            changes[at] += (names, None if attributes is None else tuple(attributes))
    is_whole = _WHOLE in record
    changes = [_Change(*change)._replace(is_whole=is_whole) for change in changes]
    _, has_holders, holders = record.rpartition(_HOLDERS)
    for at, holder in enumerate(json.loads(holders.partition(_TRAILER)[0]) if has_holders else ()):
        changes[at] = changes[at]._replace(holder=holder and tuple(holder))
    return inner_type, inner, changes, is_shared


def loss(reason: str) -> _Change:
    """The record of a change that no replay can repeat. No other change has an empty path."""
    return _Change((), 0, 0, 0, [reason], {})


def check(changes: list[_Change], is_shared: bool = False) -> None:
    """Finds in the first run what would stop a replay.

    Raises:
        Unrepeatable: A change was not recorded.
    """
    for change in changes:
        if change.items is None and not (is_shared and change.path) and _is_needed(change):
            raise Unrepeatable("what it stored there is too large or cannot be encoded")
        if change.items and not change.path:
            raise Unrepeatable(change.items[0])


def half_read(roots: tuple[Any, ...], changes: list[_Change], is_replayed: bool) -> Iterator[tuple[Any, bool]]:
    """Yields each generator that a step has advanced, and whether it has started it. Precedes `repeat`.

    Raises:
        Unrepeatable: One is missing, or a replay finds that another task has started it.
    """
    for change in (change for change in changes if change.kept == _HALF_READ):
        generator = None
        with contextlib.suppress(LookupError):
            generator = _Finder(roots, dict(change.names), True).find(change.path)
        if type(generator) is not GeneratorType or (is_replayed and change.before and not cursors.is_new(generator)):
            raise Unrepeatable("it has advanced a `generator`, whose state cannot be restored; pass a list or bytes")
        yield generator, bool(change.before)


def _is_needed(change: _Change) -> bool:
    """Releases up to 0.8 recorded that they had left something out of a holder, and editions 1 and 2 may skip all of it."""
    return change.holder is None or (change.is_whole and change.holder[-1] != -1)


def repeat(roots: tuple[Any, ...], changes: list[_Change], is_shared: bool, repeated: dict[int, int]) -> bool:
    """Makes the recorded changes. Returns False if it has skipped those of a holder.

    Args:
        is_shared: The role's other tasks may have made them. The replay has then made them already.
        repeated: The outline in which earlier calls left each object. Concurrent steps may change the same one.

    Raises:
        Unrepeatable: An object is neither as the step found it nor as it left it, or a new item was not recorded.
    """
    changes = [change for change in changes if change.path and change.kept != _HALF_READ]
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
            is_made = not is_swap and change.after in (digest, kinds.digest(items[change.kept :]) if change.kept > _LONG_ITEMS else None)
            if is_made or (is_shared and _may_be_undone(change, items) and not cursors.is_cursor(value)):
                continue
            is_as_found = is_swap or change.before in (digest, kinds.outline(items)) or kinds.outline(whole) == repeated.get(id(value))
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


def _write(change: _Change, value: Any, kind: Kind, items: list[Any]) -> bool:
    """Returns False if it has skipped a part."""
    if kind.is_object and (change.holder == change.path or holders.is_declared(value)):
        return holders.restore(value, kind, items, change.is_whole)
    assert kind.write is not None
    kind.write(value, items)
    return True


def _split_new_fields(items: list[Any], change: _Change) -> tuple[list[Any], list[Any]]:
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


def _may_be_undone(change: _Change, items: list[Any]) -> bool:
    """Another task may have set a flag or a counter and reset it since, which looks like a change yet to be made."""
    if not _is_captured_scalar(change) or change.kept >= len(items):
        return False
    # A step that found only the items which it kept has appended the others.
    return change.before not in (kinds.digest(items[: change.kept]), kinds.outline(items[: change.kept]))


def _is_captured_scalar(change: _Change) -> bool:
    is_scalar = change.items is not None and not change.moved and SCALARS.issuperset(map(type, change.items))
    return is_scalar and change.path[0] < _FIRST_ARGUMENT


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


def _common_prefix(before: list[Any], after: list[Any]) -> int:
    if all(map(is_, before, after)):
        return min(len(before), len(after))
    for at, (old, new) in enumerate(zip(before, after)):
        if old is not new and not kinds.is_unchanged(old, new):
            return at
    return min(len(before), len(after))


def _changed_names(before: list[Any], after: list[Any]) -> list[str]:
    old, new = kinds.mapping(before), kinds.mapping(after)
    return [name for name in old | new if name not in old or name not in new or not _common_prefix([old[name]], [new[name]])]


def _replaces_object(before: list[Any], after: list[Any]) -> bool:
    remaining = set(map(id, after))
    return any(type(item) not in SCALARS and id(item) not in remaining for item in before)
