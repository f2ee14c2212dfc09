"""Digests a step's function and arguments, so that after a rollback the agent recognises an equal call and can reuse its outcome.

Data counts by value, whatever the order of its keys or members. An object of the process counts by its name, and a
connection or lock by its type. Any other value makes the request opaque. Journals store the result, so it must not change.

A function counts by its name, and a lambda by its syntax. An object of the app's classes counts by its attributes,
except those in `connection_state`. A global, or a direct member of a global or of `ctx.loaded`, counts by its name if
it is a receiver or is not encodable. A library's client also counts by its `base_url` and, since release 0.10.0,
by the strings and numbers that it has got from its constructor, so a `Channel("sales")` is no other channel. `ctx`, `ctx.loaded` and the
contents of globals that the function reads or captures do not count.

If two calls differ only in the other public, plain attributes of a library's client, the call still takes the earlier result.
It is listed in `orphaned_steps`.
"""

from __future__ import annotations

import contextlib
import dataclasses
import inspect
import io
import json
import re
import sys
from collections import OrderedDict, deque
from collections.abc import Iterable, Mapping, Set, ValuesView
from enum import Enum
from functools import lru_cache, partial
from hashlib import blake2b
from types import BuiltinFunctionType, FunctionType, MemberDescriptorType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from ... import connections
from ...codecs import custom, exact, functions
from ...codecs.plain import lineage
from ...errors import PayloadError
from ...source_files import is_own
from ..released import attributes as released
from ..replay import upgrade
from ..values import clients
from ..values.digests import is_own_class
from ..values.residents import Residents, closure
from .call import Call
from .packing import undecorated

_LITERALS = (bool, int, float, str, type(None))
_CALLBACK_PATH = re.compile(rb"callbacks(?:/|%2F)[\w.~%:@-]{1,800}?(?:/|%2F)([0-9a-f]{32})")
_LIBRARY_RESOURCES = tuple("Channel Client Connection Cursor Engine Executor Pool PoolManager Redis SMTP Session Stub".split())
_RESOURCE_MODULES = frozenset(
    "_queue _thread asyncio.events asyncio.locks asyncio.queues logging multiprocessing.synchronize queue rekindle.app "
    "socket ssl threading".split()
)


class Request:
    """The digest of a call, and what was found on the way."""

    def __init__(self, call: Call) -> None:
        self.is_opaque = False
        self.tokens: set[str] = set()
        self._run = call.run
        self._residents = Residents(call.run, call.function)
        self._known: dict[int, tuple[object, str]] = {}
        """Holds each value, so that its id is not reused."""
        self._omitted: list[dict[str, Any]] = []
        self.digest = self._value(partial(call.function, *call.arguments, **call.keywords))
        self.hidden = self._digest_omitted() if self._omitted else ""
        """Covers the settings of libraries' clients, which `digest` omits. A claim is reported if it differs."""

    def _digest_omitted(self) -> str:
        is_opaque, tokens = self.is_opaque, set(self.tokens)
        # The list grows if one client holds another.
        digest = self._hash(ascii(sorted(self._value(attributes) for attributes in self._omitted)).encode())
        self.is_opaque, self.tokens = is_opaque, tokens
        return digest

    def _value(self, value: Any) -> str:
        if (known := self._known.get(id(value))) is not None:
            return known[1]
        self._known[id(value)] = value, "cycle"
        try:
            parts = self._parts(value)
        except Exception:
            # The value cannot be encoded, is nested too deeply, or has raised. The step must run all the same.
            self.is_opaque, parts = True, []
        digest = self._hash(ascii((type(value).__qualname__, parts)).encode())
        self._known[id(value)] = value, digest
        return digest

    def _hash(self, data: bytes) -> str:
        self.tokens.update(token.decode() for token in _CALLBACK_PATH.findall(data))
        self.tokens.update(token for token in self._run.tokens if token.encode() in data)
        return blake2b(data, digest_size=12).hexdigest()

    def _parts(self, value: Any) -> object:
        cls = type(value)
        with contextlib.suppress(RecursionError):
            if cls in _LITERALS or (value is not self._run.loaded and exact.is_json((value,))):
                return hex(value) if cls is int else json.dumps(value, sort_keys=True)
        if value is self._run.context or value is self._run.loaded:
            return None
        if isinstance(value, Enum):
            return value.name or self._value(value.value)
        if isinstance(value, partial):
            return self._held(value.func), self._fields(_arguments(value))
        if isinstance(value, FunctionType):
            return self._function(value)
        if isinstance(value, MethodType):
            return self._value(value.__func__), self._receiver(value.__self__)
        if isinstance(value, BuiltinFunctionType):
            return value.__qualname__, self._receiver(value.__self__)
        if isinstance(value, type | ModuleType):
            return getattr(value, "__module__", ""), getattr(value, "__qualname__", value.__name__)
        if isinstance(value, dict):
            items = [(self._value(key), self._value(item)) for key, item in value.items()]
            return items if isinstance(value, OrderedDict) else sorted(items)
        if isinstance(value, Set):
            return sorted(map(self._value, value))
        if isinstance(value, list | tuple | deque | ValuesView):
            return [self._value(item) for item in value]
        if isinstance(value, io.BytesIO | io.StringIO):
            return self._value(value.getvalue())
        return self._object(value)

    def _object(self, value: Any) -> object:
        cls: type = type(value)
        if "pydantic.BaseModel" in lineage(cls):
            return self._fields(_without_connection(value, dict(value) | (getattr(value, "__pydantic_private__", None) or {})))
        if dataclasses.is_dataclass(cls) or cls is SimpleNamespace:
            return self._fields(_attributes(value))
        with contextlib.suppress(PayloadError):
            if (codec := custom.find(cls)) and codec.contents and self._run.rules.reads_whole_objects:
                value = codec.contents(value)
            return self._hash(b"".join(exact.encode(value, member_names=False)[1]))
        if path := self._residents.path(value):
            return path
        if _is_resource(cls, self._residents.packages):
            self._omitted.append(_settings(value))
            address = str(getattr(value, "base_url", "")) if hasattr(cls, "base_url") else None
            return (address, _constructed(value, self._omitted[-1])) if upgrade.compares_settings(self._run) else address
        attributes = _attributes(value)
        if cls.__module__.startswith("rekindle."):
            public = {name: item for name, item in attributes.items() if not name.startswith("_")}
            return self._fields(public | {"payload": getattr(value, "payload", None)})
        if not is_own_class(cls, self._residents.packages):
            self.is_opaque = True
            return None
        configuration = None if self._run.rules.reads_whole_objects else released.configuration(cls, attributes)
        if configuration is None:
            return self._fields(attributes)
        self._omitted.append({name: it for name, it in attributes.items() if configuration.keys().isdisjoint((name, name.lstrip("_")))})
        return self._fields(configuration)

    def _fields(self, fields: Mapping[str, Any]) -> object:
        return [(name, self._value(fields[name])) for name in sorted(fields)]

    def _held(self, value: Any) -> object:
        """A function that captures a mutable global, such as a cache, uses the object and not its present contents."""
        is_mutable = type(value).__hash__ is None
        return (is_mutable and self._residents.variable(value)) or self._value(value)

    def _receiver(self, value: Any) -> object:
        return (type(value).__hash__ is None and self._residents.path(value)) or self._value(value)

    def _function(self, function: FunctionType) -> object:
        function = undecorated(function)
        if functions.decorator_depth(function) is not None:
            return function.__module__, function.__qualname__
        definition = functions.definition_of(function)
        if definition is None:
            identity = functions.shape(function.__code__)
        elif definition.is_unique and function.__code__.co_name.isidentifier():
            identity = definition.place
        else:
            identity = definition.digest
        named = dict(closure(function)) | (function.__kwdefaults__ or {})
        captured: Iterable[Any] = (*(function.__defaults__ or ()), *(named[name] for name in sorted(named)))
        return function.__module__, identity, [self._held(value) for value in captured]


def _arguments(call: partial[Any]) -> dict[str, Any]:
    """By parameter, so that it does not matter how they are passed, or whether a default is spelled out."""
    try:
        signature = inspect.signature(call.func)
        given = signature.bind_partial(*call.args, **call.keywords).arguments
    except (TypeError, ValueError):
        return {"*": call.args, **call.keywords}
    return {name: value for name, value in given.items() if not _is_same(value, signature.parameters[name].default)}


def _is_same(value: object, default: object) -> bool:
    return type(value) in _LITERALS and type(value) is type(default) and value == default


def _attributes(value: object) -> dict[str, Any]:
    """Unlike `state.of`, it reads a slot through a property or `__getattr__`, as the stored digests have."""
    members = (item for base in type(value).__mro__ if "__slots__" in vars(base) for item in vars(base).items())
    slots = [name for name, member in members if isinstance(member, MemberDescriptorType) and hasattr(value, name)]
    return _without_connection(value, {name: getattr(value, name) for name in slots} | dict(getattr(value, "__dict__", {})))


def _without_connection(value: object, attributes: dict[str, Any]) -> dict[str, Any]:
    cls: type = type(value)
    declared = connections.declared(cls) or ()
    return {name: item for name, item in attributes.items() if name not in declared}


def _settings(resource: object) -> dict[str, Any]:
    """The public data of a library's client, such as an account or its headers. The standard library's is bookkeeping."""
    with contextlib.suppress(Exception):
        if type(resource).__module__.partition(".")[0] not in (*sys.stdlib_module_names, "rekindle"):
            parameters = inspect.signature(type(resource)).parameters
            public = {name: it for name, it in _attributes(resource).items() if name[0] != "_" or name[1:] in parameters}
            plain = {name: dict(it) if isinstance(it, Mapping) else it for name, it in public.items()}
            return {name: it for name, it in plain.items() if exact.is_json((it,))}
    return {}


def _constructed(resource: object, settings: dict[str, Any]) -> list[tuple[str, Any]]:
    """The settings that identify it. One whose default is unset may be filled in later, as a token is."""
    cls: type = type(resource)
    is_unset = clients.parameters(cls)
    return sorted((name, it) for name, it in settings.items() if type(it) in _LITERALS and not is_unset.get(name.lstrip("_"), True))


@lru_cache(maxsize=1024)
def _is_resource(cls: type, packages: frozenset[str]) -> bool:
    bases = (base for base in cls.__mro__ if not is_own(sys.modules.get(base.__module__), packages))
    return any(base.__module__ in _RESOURCE_MODULES or base.__name__.endswith(_LIBRARY_RESOURCES) for base in bases)
