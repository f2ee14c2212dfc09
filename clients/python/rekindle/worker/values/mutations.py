"""Finds what a step changes in the objects that it is given. `change_records` stores that, and repeats it in a replay.

The objects are the arguments, the owner of a bound method and the variables of a closure. Containers, arrays, values
with a codec, `cursors`, `libraries` and the app's own objects are followed. Connections and other objects of libraries are not, nor are global
variables, which belong to the process and not to the role.

A *holder* is an object of the app with a connection or a lock. It may be a client, whose data describes a connection that
a replay does not restore. `holders` has the attributes that a replay leaves alone.
Under the current rules, the watch is *whole*: it sees all that an object stores, and repeats a holder's data without what `clients` has.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, reduce
from itertools import chain, islice
from operator import iadd, is_
from types import FunctionType, GeneratorType, ModuleType
from typing import Any

from ...codecs import state
from ...codecs.state import SCALARS
from ...source_files import is_own
from ..released import attributes as released
from . import assignments, caches, clients, cursors, holders, kinds, libraries
from .change_records import FIRST_ARGUMENT, HALF_READ, LONG_ITEMS, Change, Path, is_captured_scalar, loss
from .kinds import Kind, holds_resource, may_be_holder
from .kinds import Unrepeatable as Unrepeatable

_MAX_PROCESS_OBJECTS = 5000
_MAX_PROCESS_MEMBERS = 500
_MAX_SMALL_ITEMS = 256
_Copies = list[tuple[Any, Any]]
"""Lists, dicts and objects, each with a copy of itself or of its attributes."""


class _Group:
    """The contents of objects of one type. Lists and dicts are read at once, which is many times faster."""

    def __init__(self, kind: Kind, objects: list[Any]) -> None:
        self.kind, self.objects = kind, objects
        self._snapshots = kinds.snapshots(objects) if kind is kinds.ENCODED else []
        self._lengths, self.keys, self.items = ([], [], []) if self._snapshots else self._read()

    def has_changed(self) -> bool:
        if self.kind.write is None or self._snapshots:
            return not all(map(kinds.matches, self.objects, self._snapshots))
        lengths, keys, items = self._read()
        is_same = lengths == self._lengths and keys == self.keys
        return not is_same or _common_prefix(self.items, items) < len(items)

    def contents(self) -> Iterator[tuple[int, list[Any]]]:
        """Yields the id of each object, with what `Kind.read` would have returned. A set is not yet in order."""
        if self._snapshots:
            return ((id(it), self.kind.read(copy)) for it, (copy, _) in zip(self.objects, self._snapshots))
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

    def changes(self, is_shared: bool) -> list[Change]:
        """See `_Comparison.changes`. Few steps change anything, so paths are built only if one has."""
        if not (changed := [group for group in self._groups if group.has_changed()]):
            return []
        changes = None if is_shared else self._changes_outside_long_lists(changed)
        if changes is None:
            changes = _Comparison(self._roots, self._process_state, self.contents(), self._role).changes(is_shared)
        if any(change.kept == HALF_READ for change in changes) and any(group.has_changed() for group in self._hidden):
            changes.append(loss("it has advanced a `generator` that changes other objects; pass a list"))
        return changes

    def _changes_outside_long_lists(self, changed: list[_Group]) -> list[Change] | None:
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
        self._libraries: dict[Path, Any] = {}
        """The objects whose kind is from `libraries`."""
        self._records: dict[Path, list[Any]] = {}
        """The contents of those that are records."""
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
            if kind is libraries.RECORD and path not in self._records:
                # It may be a client, so it comes last too.
                self._records[path] = items
                pending.appendleft((value, path))
                continue
            self._paths[id(value)] = path
            self._objects.append((value, kind, items))
            if kind in libraries.KINDS:
                self._libraries[path] = value
            if not (skips_long_lists and type(value) is list and len(items) > LONG_ITEMS) and not SCALARS.issuperset(map(type, items)):
                pending += [(item, (*path, at)) for at, item in enumerate(items) if type(item) not in SCALARS]

    def covers(self, ids: Iterable[int]) -> bool:
        """Whether paths lead to all these objects, and none through a holder."""
        return not self._holders and all(map(self._paths.__contains__, ids))

    def changes(self, is_shared: bool) -> list[Change]:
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
            if self._records and self._is_of_client(self._paths[id(value)], before, after, of_process):
                continue
            if self._libraries and (of_library := self._describe_library(value, kind, before, after, of_process)) is not None:
                changes += of_library
                continue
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

    def _assigned(self, value: Any, kind: Kind, before: list[Any], after: list[Any], changes: list[Change]) -> str:
        """Names what the step's own code has replaced, if a replay would take that for the work of another task."""
        if kind is kinds.CELL:
            return f"the `nonlocal` variable `{self._assigned_variable(value)}`"
        cls, path = type(value).__name__, self._paths[id(value)]
        if kind.is_object:
            new, names = kinds.mapping(after), [name for name in _changed_names(before, after) if name not in clients.filled(value)]
            own = [name for name in names if self._operations.assigns(name)]
            # A replay repeats the change to an argument, unless another task has changed that object too.
            is_captured = path[0] < FIRST_ARGUMENT and any(type(new.get(name)) in SCALARS for name in own)
            return f"`{cls}.{own[0]}`" if is_captured or 0 < len(own) < len(names) else ""
        if not any(change.replaces and is_captured_scalar(change) for change in changes):
            return ""
        attributes = (self._owners[path[:end]][1][at - 1] for end, at in enumerate(path) if path[:end] in self._owners)
        return f"an item of a `{cls}`" if self._operations.changes_items and self._operations.names.issuperset(attributes) else ""

    def _loss(self, reason: str) -> Change:
        return loss(reason)._replace(is_whole=self._role is not None)

    def _doubt(self, client: object, name: str) -> Change | None:
        """The object would skip a login or a switch that a new connection needs, if a replay restored what it tests."""
        if holders.is_declared(client) or name not in self._operations.tested or not holders.reaches_connection(client):
            return None
        remedy = f'give the class `@rekindle.connection_state("{name}")` if so, and `@rekindle.connection_state()` if it is data'
        return self._loss(f"`{type(client).__name__}.{name}` may describe a connection, which a replay does not restore: {remedy}")

    def _doubt_of_new_client(self, path: Path) -> Change | None:
        """Like `_doubt`, for a member of an object that has connected only during this step."""
        if self._role is None:
            return None
        for end in reversed(range(len(path))):
            client, attributes = self._owners.get(path[:end], (None, []))
            if attributes and may_be_holder(type(client)) and holds_resource(state.of(client).values()):
                return self._doubt(client, attributes[path[end] - 1])
        return None

    def _describe(self, value: Any, kind: Kind, before: list[Any], after: list[Any], is_exact: bool) -> list[Change]:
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
        own = {name for name in names if name not in left and id(new.get(name)) not in self._paths and not _is_data(new.get(name))}
        lost = [name for name in sorted(own) if not holders.reaches_resource([new[name]])]
        losses = [self._loss(f"what it stored in `{type(client).__name__}.{name}` cannot be encoded") for name in lost]
        clients.note_filled(client, own)
        data = [name for name in names if name not in own and name not in clients.filled(client)]
        if doubts := {name: doubt for name in data if (doubt := self._doubt(client, name))}:
            losses, data = losses + [*doubts.values()], [name for name in data if name not in doubts]
        before, after = ([part for name in data if name in side for part in (name, side[name])] for side in (old, new))
        return [self._change(value, kind, before, after, holder, is_exact)] * bool(data) + losses

    def _describe_cursor(self, value: Any, kind: Kind, before: list[Any], after: list[Any], is_shared: bool) -> list[Change]:
        path, name = self._paths[id(value)], type(value).__name__
        owners = [self._owners[path[:end]][0] for end in range(len(path)) if path[:end] in self._holders]
        # It describes a connection, or is a pool of them.
        if any(map(holders.is_client, owners)) or (kind is cursors.QUEUE and holders.reaches_resource([*before, *after])):
            return []
        if any(type(item) is kinds.Position for item in after):
            # Nothing shows whether the step or a task has advanced a generator that had begun, or what it has read from a file.
            if type(value) is GeneratorType and (before[0].is_start or not is_shared) and all(map(cursors.is_cursor, before[1:])):
                change = self._change(value, kind, [], [], None, False)
                return [change._replace(before=int(before[0].is_start), kept=HALF_READ, is_of_cursor=True)]
            return [self._loss(f"it has advanced a `{name}`, whose state cannot be restored; pass a list or bytes")]
        has_put = kind is cursors.QUEUE and after[-1] > before[-1] and not self._operations.names.isdisjoint(("put", "put_nowait"))
        if is_shared and has_put and not owners:
            return [self._loss(f"it has put items into a `{name}` while the role had other tasks")]
        return [self._change(value, kind, before, after, None, False)._replace(is_of_cursor=True)]

    def _is_of_client(self, path: Path, before: list[Any], after: list[Any], of_process: dict[int, Any]) -> bool:
        """Whether a change is in a record that belongs to the process, or stands for a service.

        Data may have an address too, or be kept by a client. In such a record, only the changes by the app's own code count.
        """
        is_outside = False
        for prefix in (path[:end] for end in range(len(path) + 1)):
            is_outside |= prefix in self._holders and holders.reaches_outside(self._owners[prefix][0])
            if prefix not in self._records:
                continue
            record, items = self._libraries[prefix], self._records[prefix]
            if id(record) in of_process or not (items and libraries.RECORD.read(record)) or kinds.has_declared_secret(record):
                return True
            is_outside |= libraries.has_address(record)
            if is_outside and prefix != path and items[path[len(prefix)] - 1] not in self._operations.names:
                return True
            if is_outside and prefix == path and not any(map(self._operations.assigns, _changed_names(before, after))):
                return True
        return False

    def _describe_library(self, value: Any, kind: Kind, before: list[Any], after: list[Any], of_process: dict[int, Any]) -> list[Change] | None:
        """None unless the object is one of `libraries`, or a part of one."""
        path = self._paths[id(value)]
        prefixes = [path[:end] for end in range(len(path) + 1)]
        outermost = next((it for it in prefixes if it in self._libraries), None)
        if outermost is None or any(it in self._owners for it in prefixes[len(outermost) :]):
            return None
        owners = ((*self._owners[it], path[len(it)]) for it in prefixes if it in self._holders)
        # `_is_of_client` has judged the records.
        enclosing = [self._libraries[it] for it in prefixes if it in self._libraries and it not in self._records]
        if any(holders.leaves_alone(it, items[at - 1], True) or (enclosing and holders.reaches_outside(it)) for it, items, at in owners):
            return []
        if any(id(it) in of_process or not libraries.is_in_memory(it) for it in enclosing):
            return []
        if kind is libraries.DATABASE:
            return [self._loss("it has changed an SQLite database that is only in memory; use a file, or change it outside the step")]
        return [self._change(value, kind, before, after, None, False)]

    def _leads_through_connection(self, path: Path) -> bool:
        owners = ((*self._owners[path[:end]], at) for end, at in enumerate(path) if path[:end] in self._holders)
        return any(holders.leaves_alone(holder, items[at - 1], self._role is not None) for holder, items, at in owners)

    def _change(self, value: Any, kind: Kind, before: list[Any], after: list[Any], holder: Path | None, is_exact: bool) -> Change:
        path, kept = self._paths[id(value)], _common_prefix(before, after)
        added = [value.copy()] if kind in kinds.ARRAYS else [(value,)] if kind is kinds.ENCODED else after[kept:]
        moved = {at: self._paths[id(item)] for at, item in enumerate(added) if id(item) in self._paths}
        if kind is libraries.RECORD or (holder == path and self._role is None and not holders.is_declared(value)):
            # Its connection and its credentials stay out of the record.
            same = (at for at in range(kept | 1, min(len(before), len(after)), 2) if before[at] is after[at])
            moved |= {at - kept: (*path, at) for at in same}
        items = [None if at in moved else item for at, item in enumerate(added)]
        is_long_append = type(value) is list and LONG_ITEMS < kept == len(before)
        digests = kinds.digest(before) if is_exact else kinds.outline(before), kinds.digest(added if is_long_append else after)
        prefixes = dict.fromkeys(it[:end] for it in (path, *moved.values()) for end in range(1, len(it) + 1))
        names = tuple((it, str(self._owners[it[:-1]][1][it[-1] - 1])) for it in prefixes if it[:-1] in self._owners)
        attributes = tuple(map(str, before[::2])) if kind.is_object else None
        is_whole = self._role is not None
        is_stored = kinds.can_restore(items) and not (is_whole and kind is kinds.ENCODED and not kinds.can_assign(value))
        return Change(path, *digests, kept, items if is_stored else None, moved, names, attributes, holder, is_whole, kept < len(before))

    def _reaches(self, items: list[Any], ids: set[int]) -> bool:
        return not ids.isdisjoint(_Comparison(tuple(items), self._process_state, {}, self._role)._paths)


@dataclass(slots=True)
class SmallWatch:
    """For a few small lists, dicts and records, this is several times cheaper than a `Watch`."""

    roots: tuple[Any, ...]
    outliving: list[Any]
    role: object
    copies: _Copies

    def changes(self, is_shared: bool) -> list[Change]:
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
            members = kind.read(value) if kind is not None and kind.is_object else _cached_members(value)
        for member in members:
            if type(member) not in SCALARS and id(member) not in found:
                found[id(member)] = member
                pending.append(member)
    return found


def _cached_members(function: object) -> list[Any]:
    results = caches.results(function)
    return results and caches.clients(function) + list(filter(libraries.is_known, results))


def _common_prefix(before: list[Any], after: list[Any]) -> int:
    if all(map(is_, before, after)):
        return min(len(before), len(after))
    for at, (old, new) in enumerate(zip(before, after)):
        if old is not new and not kinds.is_unchanged(old, new):
            return at
    return min(len(before), len(after))


def _is_data(value: object) -> bool:
    """Whether a replay restores it in a holder. A secret is what a client has logged in with."""
    return kinds.encodes(value) or (kinds.can_restore(value) and not holders.reaches_resource([value]))


def _changed_names(before: list[Any], after: list[Any]) -> list[str]:
    old, new = kinds.mapping(before), kinds.mapping(after)
    return [name for name in old | new if name not in old or name not in new or not _common_prefix([old[name]], [new[name]])]


def _replaces_object(before: list[Any], after: list[Any]) -> bool:
    remaining = set(map(id, after))
    return any(type(item) not in SCALARS and id(item) not in remaining for item in before)
