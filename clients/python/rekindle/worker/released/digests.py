"""Digests a call's arguments for journals from releases up to 0.8.0 (editions 1 and 2). Those store the digests, so they must not change.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Set, ValuesView
from enum import Enum
from functools import cached_property, lru_cache, partial
from hashlib import blake2b
from types import BuiltinFunctionType, FunctionType, MappingProxyType, MethodType, ModuleType
from typing import Any
from zlib import crc32

from ...codecs import exact, state
from ..values import digests
from ..values.digests import has_identity, held, is_constant

Field = tuple[str, Any, bool]
"""A name, its value, and whether that is its default."""

_LITERALS = frozenset((bool, int, float, str, type(None)))
_MAX_DEPTH = 5
_MAX_HASHED_BYTES = 64 << 10
_HANDLE_ATTRIBUTES = ("id", "label", "payload", "sender", "url")
_dump = digests.encoder(sort_keys=True)


class Digests(digests.Digests):
    """Visits one value at a time, and reads only the declared fields of a record."""

    VERSION = "py1"
    is_literal = staticmethod(exact.is_json)

    @cached_property
    def _open(self) -> set[int]:
        return set()

    def _is_loaded(self, value: object) -> bool:
        loaded = self._run.loaded
        if loaded is None or value is loaded:
            return value is loaded
        return type(value).__hash__ is None and (self._residents.path(value) or ())[1:2] == ("loaded",)

    def _form(self, value: Any, name: str, is_optional: bool) -> object:
        """Returns JSON. Without a `name`, fields stay in it instead of going to their columns."""
        if type(value) in _LITERALS:
            return ["int", hex(value)] if type(value) is int and value.bit_length() > 64 else value
        if id(value) in self._open or value is self._run.context or self._is_loaded(value):
            return None
        self._open.add(id(value))
        try:
            return self._compound(value, name, is_optional)
        finally:
            self._open.remove(id(value))

    def _compound(self, value: Any, name: str, is_optional: bool) -> object:
        if isinstance(value, Enum):
            return self._form(value.value, "", False)
        if (fields := _declared_fields(value)) is not None:
            skipped = self._skip_connection(type(value), name)
            return self._fields(self._class_name(type(value)), [it for it in fields if it[0] not in skipped], name, is_optional)
        if isinstance(value, dict | MappingProxyType):
            keys = sorted(((_dump(self._form(key, "", False)), key) for key in value), key=lambda pair: pair[0])
            return ["map", [(text, self._form(value[key], name, is_optional)) for text, key in keys]]
        if isinstance(value, list | tuple | deque | ValuesView):
            return [self._form(item, name, is_optional) for item in value]
        if isinstance(value, Set):
            return ["set", sorted(_dump(self._form(item, "", False)) for item in value)]
        if isinstance(value, BaseException):
            # Its traceback has line numbers.
            return [type(value).__name__, self._form(value.args, "", False)]
        if isinstance(value, partial):
            return self._form([value.func, value.args, value.keywords], name, is_optional)
        if isinstance(value, FunctionType | MethodType | BuiltinFunctionType | type | ModuleType):
            self.add_code(value)
            for variable, item in held(value):
                self.add_held(f"{name}.{variable}", item)
            return "callable"
        return self._object(value, name, is_optional)

    def _fields(self, kind: str, fields: Iterable[Field], name: str, is_optional: bool) -> object:
        if not name or name.count(".") >= _MAX_DEPTH:
            return [kind, {field: self._form(item, "", False) for field, item, is_default in fields if not is_default}]
        for field, item, has_default in fields:
            self.add(f"{name}.{field}", item, is_optional or has_default)
        return [kind]

    def _object(self, value: Any, name: str, is_optional: bool) -> object:
        cls: type = type(value)
        if cls.__module__.startswith("rekindle."):
            return [self._form(getattr(value, attribute, None), name, is_optional) for attribute in _HANDLE_ATTRIBUTES]
        # Only an object without a value of its own can stand for the process's state.
        path = None if is_constant(value) else self._residents.path(value)
        if self._is_transparent(cls):
            return self._instance(value, name, is_optional, path)
        if hasattr(cls, "base_url"):
            self.code.append(str(value.base_url))
        if self._name_resident(value, path):
            return None
        if cls.__module__.startswith("pathlib"):
            return str(value)
        try:
            return [_checksum(memoryview(part)) for part in exact.encode(value, notes=False, is_for_digest=True)[1]]
        except Exception:
            self.is_opaque = True
            return None

    def _instance(self, value: Any, name: str, is_optional: bool, path: tuple[Any, ...] | None) -> object:
        """An object of a plain class. Its attributes declare no defaults, so any may have been added.

        A replay does not repeat what steps do to an object of the process, or to one that holds a connection. Such an
        object counts by the constants that it was created with.
        """
        cls: type = type(value)
        attributes = _attributes(value)
        skipped = self._skip_connection(cls, name)
        is_resident = self._name_resident(value, path) or self._residents.is_cached(value)
        if is_resident or skipped or any(has_identity(item) and not self._is_transparent(type(item)) for _, item in attributes):
            self.is_opaque = True
            constants = [(key, item) for key, item in attributes if is_constant(item) and key not in skipped]
            attributes = [(key, item) for key, item in constants if key.lstrip("_") in _constructor_parameters(cls)]
            if not attributes:
                self.code.append([item for _, item in constants if type(item) is str])
        return self._fields(self._class_name(cls), [(key, item, bool(name)) for key, item in attributes], name, is_optional)


def _declared_fields(value: Any) -> list[Field] | None:
    """A factory is not called, since it may have effects. Any value of its field therefore counts as the default."""
    cls: Any = type(value)
    if (defaults := state.declared(cls)) is None:
        return None
    items = [(name, getattr(value, name, None), default) for name, default in defaults.items()]
    fields = [(name, item, default is ... or state.is_same(item, default)) for name, item, default in items]
    extra = getattr(value, "__pydantic_extra__", None)
    return [*fields, ("*", extra, False)] if extra else fields


def _attributes(value: object) -> list[tuple[str, Any]]:
    slots = (name for base in type(value).__mro__ for name in vars(base).get("__slots__", ()))
    names = {*getattr(value, "__dict__", ()), *(name for name in slots if not name.startswith("__"))}
    return [(name, getattr(value, name, None)) for name in sorted(names)]


@lru_cache(maxsize=1024)
def _constructor_parameters(cls: type) -> frozenset[str]:
    codes = (getattr(vars(base).get("__init__"), "__code__", None) for base in cls.__mro__)
    return frozenset(name for code in codes if code for name in code.co_varnames[: code.co_argcount + code.co_kwonlyargcount])


def _checksum(data: memoryview) -> object:
    """A CRC is several times faster than a hash."""
    return (data.nbytes, crc32(data)) if data.nbytes > _MAX_HASHED_BYTES else blake2b(data, digest_size=8).hexdigest()
