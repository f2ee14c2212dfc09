"""Hashes the arguments of a role's call, so that a replay can tell whether it makes the recorded call. Journals store the result, so any
change to it needs a new `VERSION`.

Data counts by value, whatever the order of its keys or members. Each field of a class has a digest of its own, over all
the objects at that place, so that the agent can name a changed field and ignore an added one.

The walk takes all the values at one place together, such as the prices of all lines, so its loops run in C.
"""

from __future__ import annotations

import json
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Set, ValuesView
from enum import Enum
from functools import cached_property, lru_cache, partial
from hashlib import blake2b
from itertools import chain, compress, filterfalse, repeat
from json.encoder import encode_basestring_ascii as quote
from operator import attrgetter, contains, countOf, is_, itemgetter
from types import BuiltinFunctionType, CodeType, FunctionType, MappingProxyType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from ... import connections, source_files
from ...codecs import custom, exact, state
from ...codecs.exact import UnrepeatableEncoding
from ..replay.memos import Memos
from ..replay.run import RoleRun
from . import clients, kinds, leaves
from .residents import Residents, closure

Rows = list[dict[str, Any]]

_LITERALS = frozenset((bool, int, float, str, type(None)))
_CONTAINERS = (dict, MappingProxyType, list, tuple, deque, ValuesView, Set)
_ABSENT = object()
_MAX_DEPTH = 5
_CLASS_MEMO = "class/"
_MAX_CLASSES = 128
_MAX_COMMON_KEYS = 32
_MAX_CLIENTS = 8
"""More records than this at one place are data."""
_NEUTRAL_BASES = ("abc", "collections.abc", "contextlib", "typing")
_HANDLE_ATTRIBUTES = ("id", "label", "payload", "sender", "url")
_UNDECLARED = " (undeclared)"
"""The agent reports a change in a column with this suffix, and does not stop the replay."""


def encoder(sort_keys: bool) -> Callable[[object], str]:
    """Returns a function that writes compact ASCII JSON. Unlike `json`, it does not build a C encoder for each call."""
    standard = json.JSONEncoder(sort_keys=sort_keys, separators=(",", ":"), check_circular=False)
    if (make := getattr(json.encoder, "c_make_encoder", None)) is None:
        return standard.encode
    pieces = make(None, standard.default, quote, None, ":", ",", sort_keys, False, True)
    return lambda value: "".join(pieces(value, 0))


_dump = encoder(sort_keys=True)
_EMPTY_HASH = blake2b(digest_size=6)


def digest(form: object) -> int:
    """Digests what `Digests` has made of a value."""
    return int.from_bytes(blake2b(_dump(form).encode(), digest_size=6).digest(), "big")


def digest_literal(value: object) -> int:
    """Equals `digest([value])`, which is that of a column with one value, and is faster."""
    text = str(value) if type(value) is int else quote(value) if type(value) is str else _dump(value)
    (hashed := _EMPTY_HASH.copy()).update(f"[{text}]".encode())
    return int.from_bytes(hashed.digest(), "big")


class _Column(NamedTuple):
    """The values that several objects have for one attribute."""

    gaps: object
    """Which objects lack the key, if any does."""
    items: list[Any]
    is_undeclared: bool = False


class Digests:
    """The arguments of one request."""

    VERSION = "py2"
    is_literal = staticmethod(leaves.are_small)
    """Whether these values are their own forms."""

    def __init__(self, run: RoleRun, function: object = None, varies: tuple[str, ...] = ()) -> None:
        self.columns: dict[str, list[object]] = {}
        """For each argument and field, the forms of its values."""
        self.required: set[str] = set()
        """The columns with a value that is not its default."""
        self.code: list[object] = []
        """The names and shapes of functions and of the process's objects. A harmless edit may change them."""
        self.is_opaque = False
        self.skips_objects = False
        """The step has opted out of the cost of walking its arguments."""
        self.skipped: list[str] = []
        self._run = run
        self._function = function
        self._varies = varies
        self._is_undeclared = False
        """The walk is inside an undeclared attribute."""
        self._ancestors: dict[type, list[list[Any]]] = {}
        self._class_names: dict[type, str] = {}

    def add(self, name: str, value: Any, is_optional: bool = False) -> None:
        """Adds an argument, or a field of one."""
        if name in self._varies or value is self._run.context:
            return
        if self.skips_objects and type(value) not in _LITERALS:
            self.skipped.append(name)
            self.is_opaque = True
            return
        column = self.columns.setdefault(name, [])
        if not is_optional:
            self.required.add(name)
        try:
            is_plain = self._run.loaded is None or type(value) in _LITERALS or not self._is_loaded(value)
            column.append(value if is_plain and self.is_literal((value,)) else self._form(value, name, is_optional))
        except Exception:
            # It is nested too deeply, or another thread has changed it. The step must run all the same.
            self.is_opaque = True

    def add_held(self, name: str, value: Any) -> None:
        """Adds a receiver or a captured variable. A function uses a mutable global, such as a cache, not its contents."""
        if type(value).__hash__ is not None or not self._name_resident(value, self._residents.variable(value)):
            self.add(name, value, is_optional=True)

    def add_code(self, function: Any) -> None:
        """Adds the name of a function, or the shape of a lambda."""
        name = getattr(function, "__name__", type(function).__name__)
        self.code.append(_shape(function.__code__) if name == "<lambda>" else str(name))

    @cached_property
    def _residents(self) -> Residents:
        return Residents(self._run, self._function)

    def _is_loaded(self, value: object) -> bool:
        loaded = self._run.loaded
        if loaded is None or value is loaded:
            return value is loaded
        return type(value).__hash__ is None and self._residents.is_loaded(value)

    def _name_resident(self, value: object, path: tuple[Any, ...] | None) -> bool:
        if path is not None and value is not self._run.loaded:
            # An edit moves the members of a list.
            self.code.append([part for part in path[1:] if isinstance(part, str)])
            self.is_opaque = True
        return path is not None

    def _skip_connection(self, cls: type, name: str) -> frozenset[str]:
        """Returns the attributes that the class declares. They are not compared, also with records from before the declaration."""
        declared = connections.declared(cls) or frozenset()
        if declared and name:
            self.skipped += [path for it in sorted(declared) if (path := f"{name}.{it}") not in self.skipped]
        return declared

    def _form(self, value: Any, name: str, is_optional: bool) -> object:
        """Returns JSON. Without a `name`, fields stay in it instead of going to their columns."""
        cls: type = type(value)
        if cls is list or cls is dict:
            return self._batch([value], name, is_optional)
        if (defaults := _simple_fields(cls)) is not None and self._is_flat(value, defaults, name):
            # A shortcut to the same columns.
            for key, default in defaults.items():
                path, item = f"{name}.{key}", value.__dict__[key]
                self.columns.setdefault(path, []).append(item)
                if not (is_optional or default is ... or default is item or state.is_same(item, default)):
                    self.required.add(path)
            return [self._class_name(cls), 1]
        if cls is _Column:
            return self._column(value, name, is_optional)
        is_small_member = isinstance(value, Enum) and leaves.are_small((value.value,))
        return value.value if is_small_member else self._batch([value], name, is_optional)

    def _is_flat(self, record: Any, defaults: dict[str, object], name: str) -> bool:
        """Whether it has only its declared fields, with small JSON values, and cannot be a client."""
        row = record.__dict__
        if "." in name or self._varies or self._run.loaded is not None or clients.is_known(record):
            return False
        is_data = row.keys() == defaults.keys() and leaves.are_small(row.values())
        return is_data and not (any(map(state.is_unset, filterfalse(None, row.values()))) and self._residents.is_variable(record))

    def _column(self, column: _Column, name: str, is_optional: bool) -> object:
        was_undeclared = self._is_undeclared
        self._is_undeclared |= column.is_undeclared
        try:
            return [column.gaps, len(column.items), self._walk(column.items, "" if column.is_undeclared else name, is_optional)]
        finally:
            self._is_undeclared = was_undeclared

    def _walk(self, values: list[Any], name: str = "", is_optional: bool = False) -> list[object]:
        """The form of the values at one place."""
        if values and countOf(map(type, values), type(values[0])) == len(values):
            return self._batch(values, name, is_optional)
        classes = list(map(type, values))
        order = {cls: at for at, cls in enumerate(dict.fromkeys(classes))}
        batches = (list(compress(values, map(is_, classes, repeat(cls)))) for cls in order)
        return [leaves.numbers(map(order.__getitem__, classes)), *(self._batch(it, name, is_optional) for it in batches)]

    def _batch(self, values: list[Any], name: str, is_optional: bool) -> list[object]:
        """Values of one class."""
        cls: type = type(values[0])
        if (form := leaves.form(cls)) is not None:
            return form(values)
        ancestors, omitted = self._ancestors.setdefault(cls, []), set()
        if cls is type(self._run.context) or (self._run.loaded is not None and self._residents.may_be_loaded(values)):
            omitted = {id(it) for it in values if it is self._run.context or self._is_loaded(it)}
        if ancestors and (shared := set(map(id, chain(*ancestors))).intersection(map(id, values))):
            # A checkpoint does not keep which objects are shared, but it holds none that contain themselves.
            omitted |= set() if kinds.encodes([it for it in values if id(it) in shared]) else shared
        if omitted:
            rest = [it for it in values if id(it) not in omitted]
            return [leaves.numbers(id(it) in omitted for it in values), self._walk(rest, name, is_optional)]
        ancestors.append(values)
        try:
            if cls is dict or cls is list:
                return (self._mappings if cls is dict else self._sequences)(values, name, is_optional)
            return self._compounds(cls, values, name, is_optional)
        finally:
            ancestors.pop()

    def _compounds(self, cls: Any, values: list[Any], name: str, is_optional: bool) -> list[object]:
        if issubclass(cls, Enum):
            return self._walk(list(map(attrgetter("_value_"), values)))
        codec = custom.find(cls)
        if codec and not any(map(self._resident_path, values)):
            try:
                states = list(map(codec.contents or partial(exact.repeatable_state, codec), values))
            except UnrepeatableEncoding:
                self.is_opaque, states = True, []
            return [self._class_name(cls), self._walk(states)]
        if not codec and (defaults := state.declared(cls)) is not None:
            return self._records(cls, values, defaults, name, is_optional)
        if not issubclass(cls, _CONTAINERS):
            if self._is_transparent(cls):
                return self._objects(cls, values, name, is_optional)
            return [self._other(value, name, is_optional) for value in values]
        forms: list[object] = []
        if cls.__module__ != "builtins" and source_files.is_own(sys.modules.get(cls.__module__), self._residents.packages):
            # An attribute dict, such as EasyDict, is its own `__dict__`.
            has_attributes = any(row and row is not it for it, row in zip(values, map(state.of, values)))
            forms = self._objects(cls, values, name, is_optional) if has_attributes else [self._class_name(cls)]
        if issubclass(cls, Set):
            return [*forms, "set", *self._sequences(list(map(self._sorted, values)), "", is_optional)]
        return forms + (self._mappings if issubclass(cls, (dict, MappingProxyType)) else self._sequences)(values, name, is_optional)

    def _sequences(self, values: list[Any], name: str, is_optional: bool) -> list[object]:
        if len(values) == 1:
            return [len(items := list(values[0])), self._walk(items, name, is_optional)]
        return [leaves.numbers(map(len, values)), self._walk(list(chain.from_iterable(values)), name, is_optional)]

    def _mappings(self, rows: list[Any], name: str, is_optional: bool) -> list[object]:
        if (columns := _columns(rows, _MAX_COMMON_KEYS)) is not None:
            return ["map", len(rows), [(key, gaps, self._walk(items, name, is_optional)) for key, gaps, items in columns]]
        orders = list(map(self._sorted, rows))
        items = [row[key] for row, order in zip(rows, orders) for key in order]
        return ["map", self._walk(orders), self._walk(items, name, is_optional)]

    def _sorted(self, members: Iterable[Any]) -> list[Any]:
        if set(map(type, members)) in ({str}, {int}):
            return sorted(members)
        return sorted(members, key=lambda member: _dump(self._walk([member])))

    def _records(self, cls: Any, values: list[Any], defaults: dict[str, object], name: str, is_optional: bool) -> list[object]:
        rows = [dict(zip(defaults, it)) for it in values] if issubclass(cls, tuple) else list(map(state.reader(cls), values))
        if len(values) <= _MAX_CLIENTS:
            rows = list(map(self._without_later, values, rows, repeat(defaults)))
        if filled := clients.filled_in_any(values, _MAX_CLIENTS):
            self.is_opaque, rows = True, [{key: item for key, item in row.items() if key.removesuffix(_UNDECLARED) not in filled} for row in rows]
        return self._table(cls, rows, defaults, name, is_optional)

    def _without_later(self, value: Any, row: dict[str, Any], defaults: dict[str, object]) -> dict[str, Any]:
        """A record that belongs to the process, or holds a connection, counts without what it may fill in later."""
        is_holder = self._holds_connection(row)
        is_resident = self._residents.is_variable(value) or (is_holder and self._is_resident(value))
        if is_resident:
            clients.observe(value, row)
            row = {key: item for key, item in row.items() if key in defaults or key == state.EXTRA}
        if is_resident and is_holder:
            return _settings(row, lambda key: state.is_unset(defaults.get(key, ...)), True)
        if type(value).__weakrefoffset__ or not clients.filled(value):
            return row
        # Nothing has noted whether it has logged in.
        return _settings(row, lambda key: key.startswith("_") and state.is_unset(defaults.get(key, ...)), True)

    def _objects(self, cls: type, values: list[Any], name: str, is_optional: bool) -> list[object]:
        filled = clients.filled_in_any(values, _MAX_CLIENTS)
        return self._table(cls, [self._attributes(value, filled) for value in values], None, name, is_optional)

    def _attributes(self, value: Any, filled: Set[str]) -> dict[str, Any]:
        """Those of an object of a plain class. One of the process, or with a connection, counts by its constructor's constants."""
        row = state.of(value)
        is_holder = self._holds_connection(row)
        if self._name_resident(value, self._resident_path(value)) or self._residents.is_cached(value):
            clients.observe(value, row)
        elif not (is_holder or filled):
            return row
        self.is_opaque = True
        cls: type = type(value)
        parameters = clients.parameters(cls)
        constants = {key: item for key, item in row.items() if is_constant(item) and key not in filled and key not in clients.filled(value)}
        given = {key: item for key, item in constants.items() if key.lstrip("_") in parameters}
        if not given:
            self.code.append([item for _, item in sorted(constants.items()) if type(item) is str and item])
        return _settings(given, lambda key: parameters[key.lstrip("_")], is_holder)

    def _table(self, cls: type, rows: Rows, defaults: dict[str, object] | None, name: str, is_optional: bool) -> list[object]:
        """A factory is not called, since it may have effects. Any value of its field therefore counts as the default.

        A plain class has no `defaults`, so any of its attributes may have been added.
        """
        if (found := _columns(rows, sys.maxsize)) is None:
            raise TypeError("the name of an attribute is not a string")
        self._skip_connection(cls, name)
        declared, columns = defaults or {}, {key: _Column(gaps, items) for key, gaps, items in found}
        forms: list[object] = [self._class_name(cls), len(rows)]
        for key in (*filter(columns.__contains__, declared), *sorted(columns.keys() - declared.keys())):
            column = columns[key]
            path = f"{name}.{'*' if key == state.EXTRA else key.removesuffix(_UNDECLARED)}"
            if path in self._varies or (key == state.EXTRA and not any(column.items)):
                continue
            is_added = defaults is not None and key not in declared and key != state.EXTRA
            if is_added and isinstance(getattr(cls, key, None), cached_property):
                continue
            if (is_added or key.endswith(_UNDECLARED)) and not self._is_undeclared:
                if name:
                    self.add(path + _UNDECLARED, column._replace(is_undeclared=True), is_optional=True)
                continue
            default = declared.get(key, ... if name and defaults is None else _ABSENT)
            has_default = default is ... or state.are_same(column.items, default)
            if name and name.count(".") < _MAX_DEPTH:
                self.add(path, column if len(rows) > 1 else column.items[0], is_optional or has_default)
            elif default is ... or not has_default:
                forms.append([key, self._column(column, "", False)])
        return forms

    def _other(self, value: Any, name: str, is_optional: bool) -> object:
        cls: type = type(value)
        if isinstance(value, BaseException):
            # Its traceback has line numbers.
            return [cls.__name__, self._walk([value.args])]
        if isinstance(value, partial):
            return self._walk([value.func, value.args, value.keywords], name, is_optional)
        if isinstance(value, FunctionType | MethodType | BuiltinFunctionType | type | ModuleType):
            self.add_code(value)
            for variable, item in held(value):
                self.add_held(f"{name}.{variable}", item)
            return self._class_name(value) if isinstance(value, type) else "callable"
        if cls.__module__.startswith("rekindle."):
            return self._walk([getattr(value, attribute, None) for attribute in _HANDLE_ATTRIBUTES], name, is_optional)
        if hasattr(cls, "base_url"):
            self.code.append(str(value.base_url))
        if self._name_resident(value, self._resident_path(value)):
            return None
        try:
            return list(map(leaves.checksum, exact.encode(value, notes=False, is_for_digest=True)[1]))
        except Exception:
            self.is_opaque = True
            return None

    def _resident_path(self, value: object) -> tuple[Any, ...] | None:
        """Only an object without a value of its own can stand for the process's state."""
        return None if is_constant(value) else self._residents.path(value)

    def _is_resident(self, value: object) -> bool:
        return bool(self._residents.path(value)) or self._residents.is_cached(value)

    def _holds_connection(self, row: dict[str, Any]) -> bool:
        if state.SCALARS.issuperset(map(type, row.values())):
            return False
        return any(has_identity(it) and not self._is_transparent(type(it)) and not kinds.encodes(it) for it in row.values())

    def _class_name(self, cls: type) -> str:
        """The name under which the role has first passed the class, if its module keeps that as an alias."""
        if cls not in self._class_names:
            self._class_names[cls] = _first_name(self._run.memos, cls)
        return self._class_names[cls]

    def _is_transparent(self, cls: type) -> bool:
        """A role that has passed the class before, from wherever its code was then, has stored its name."""
        is_known = self._run.memos.get(_CLASS_MEMO + cls.__name__) is not None
        return cls is SimpleNamespace or is_own_class(cls, source_files.installed if is_known else self._residents.packages)


@lru_cache(maxsize=1024)
def _simple_fields(cls: Any) -> dict[str, object] | None:
    """The defaults of a record that has no codec, and all its state in `__dict__`."""
    is_simple = not (custom.find(cls) or issubclass(cls, tuple | Enum)) and state.reader(cls) is state.instance_dict
    return state.declared(cls) if is_simple else None


custom.on_register.append(_simple_fields.cache_clear)


def _columns(rows: list[Any], max_keys: int) -> list[tuple[str, object, list[Any]]] | None:
    """The sorted keys, each with its gaps and values. None unless the rows have so few keys in all, and those are strings."""
    first = rows[0]
    if type(first) is dict and len(first) <= max_keys and countOf(map(len, rows), len(first)) == len(rows):
        try:
            if leaves.TEXT.issuperset(map(type, first)):
                return [(key, None, list(map(itemgetter(key), rows))) for key in sorted(first)]
        except KeyError:
            pass
    keys: set[Any] = set().union(*rows)
    if len(keys) > max_keys or not leaves.TEXT.issuperset(map(type, keys)):
        return None
    masks = ((key, list(map(contains, rows, repeat(key)))) for key in sorted(keys))
    return [(key, None if all(mask) else leaves.numbers(mask), list(map(itemgetter(key), compress(rows, mask)))) for key, mask in masks]


def _settings(row: dict[str, Any], may_be_filled: Callable[[str], bool], is_holder: bool) -> dict[str, Any]:
    """A client may have filled in an optional setting, such as its token, before this process first passed it."""
    kept = ((key, item) for key, item in row.items() if not (is_holder and may_be_filled(key) and state.is_unset(item)))
    return {key + _UNDECLARED * may_be_filled(key): item for key, item in kept}


def held(function: Any) -> Iterator[tuple[str, Any]]:
    """The receiver of a method, and the variables that a nested function captures."""
    receiver = getattr(function, "__self__", None) if isinstance(function, MethodType | BuiltinFunctionType) else None
    if not (receiver is None or isinstance(receiver, ModuleType) or type(receiver).__module__.startswith("rekindle.")):
        yield "self", receiver
    while isinstance(function, FunctionType) and hasattr(function, "__wrapped__"):
        function = function.__wrapped__
    if isinstance(function, FunctionType) and function.__closure__:
        yield from closure(function)


def is_constant(value: object) -> bool:
    """Whether it is hashed by its value, which therefore does not change."""
    method: object = type(value).__hash__
    return value is None or not (method is None or method is object.__hash__)


def _first_name(memos: Memos, cls: type) -> str:
    key = _CLASS_MEMO + cls.__name__
    if memos.get(key) is None and cls.__name__.isidentifier():
        names = sorted(known.removeprefix(_CLASS_MEMO) for known in memos.with_prefix(_CLASS_MEMO))
        variables = getattr(sys.modules.get(cls.__module__), "__dict__", {})
        if alias := next((name for name in names if variables.get(name) is cls), None):
            return alias
        if len(names) < _MAX_CLASSES:
            memos.put(key, "", lasting=True)
    return cls.__name__


@lru_cache(maxsize=1024)
def is_own_class(cls: type, packages: frozenset[str]) -> bool:
    """Whether the app defines it and its bases, so that its attributes are all of its state."""
    modules = [base.__module__ for base in cls.__mro__[:-1] if base.__module__ not in _NEUTRAL_BASES]
    return bool(modules) and all(source_files.is_own(sys.modules.get(module), packages) for module in modules)


def has_identity(value: object) -> bool:
    """Whether it is an object that has no value, such as a client or a lock."""
    cls: type = type(value)
    is_unique = cls.__hash__ is not None and not is_constant(value) and not callable(value)
    return is_unique and not cls.__module__.startswith("rekindle.")


@lru_cache(maxsize=1024)
def _shape(code: CodeType) -> int:
    """Digests what a lambda does, without its place in the file."""
    constants: list[object] = []
    for constant in code.co_consts:
        members = constant if isinstance(constant, frozenset) else [constant]
        constants.append(_shape(constant) if isinstance(constant, CodeType) else sorted(map(ascii, members)))
    return digest([code.co_code.hex(), code.co_names, constants])
