"""Converts checkpoints and step results to JSON and back, and checks that JSON can carry the values that other programs read.

Checkpoints and step results are read only by the role that wrote them, so they keep their types. `pack` leaves plain JSON
data as it is and writes everything else as `{"rekindle:type": "module:Class", "value": ...}`. A list or dict that occurs
twice stays one object. A value that `unpack` could not rebuild is rejected.

Payloads and outputs are read by other programs in any language, so they are plain JSON. `check_plain` reports the values
that change on the way.
"""

import importlib
import json
import math
import sys
import warnings
from collections import defaultdict
from enum import Enum
from types import FrameType
from typing import Any, Callable, Optional

from .errors import ConversionWarning, NotSendable, WorkerError

_TAG = "rekindle:type"
_SHARED = "shared"
_MAX_DEPTH = 150
_SCALARS = frozenset({str, int, float, bool, type(None)})
_BASES = (dict, list, tuple, str, int, float)
_PLAIN = "convert it to str, int, float, bool, None, list or dict"


class _Unsupported(Exception):
    """A part of a value that JSON cannot carry. The path to it is collected while the exception propagates."""

    def __init__(self, reason: str) -> None:
        self.reason = reason
        self.path = ""

    def under(self, key: object) -> "_Unsupported":
        self.path = f"[{key!r:.60}]{self.path}"
        return self

    def __str__(self) -> str:
        return f"at {self.path:.300}: {self.reason}" if self.path else self.reason


def pack(value: object, what: str) -> Any:
    """Returns JSON data from which `unpack` rebuilds an equal value of the same type.

    Raises `NotSendable`, with `what` as the name of the value, if there is no such data.
    """
    try:
        return _Packer(value).pack(value, 0)
    except _Unsupported as error:
        raise NotSendable(f"{what} cannot be saved as it is: {error}") from None
    except RecursionError:
        raise NotSendable(f"{what} cannot be saved as it is: it is nested too deeply, or contains itself") from None


def unpack(data: Any) -> Any:
    """Rebuilds the value that `pack` was given. Raises `WorkerError` if its class no longer exists."""
    return _unpack(data, {})


def check_plain(value: object, what: str) -> None:
    """Checks a value that `json.dumps` has accepted and that another program will read.

    Raises `NotSendable` if data would be lost, and issues a `ConversionWarning` if a part arrives as another type.
    """
    changes: list[str] = []
    try:
        _find_changes(value, changes)
    except (_Unsupported, RecursionError) as error:
        raise NotSendable(f"{what} is not JSON-serializable: {error}") from None
    if changes:
        message = f"{what} changes in JSON: {changes[0]}; convert it before you send it"
        warnings.warn(message, ConversionWarning, stacklevel=_caller_level())


class _Packer:
    """Packs one value."""

    def __init__(self, value: object) -> None:
        self._shared = _shared_parts(value)
        self._numbers: dict[int, int] = {}

    def pack(self, value: Any, depth: int) -> Any:
        if type(value) in _SCALARS:
            _check_scalar(value)
            return value
        if depth >= _MAX_DEPTH:
            raise _Unsupported(f"it is nested too deeply (more than {_MAX_DEPTH} levels), or contains itself")
        if id(value) not in self._shared:
            return self._content(value, depth)
        if id(value) in self._numbers:
            return {_TAG: _SHARED, "id": self._numbers[id(value)]}
        # Numbered only when it is complete, so that a value that contains itself reaches the depth limit.
        content = self._content(value, depth)
        self._numbers[id(value)] = len(self._numbers)
        return {_TAG: _SHARED, "id": self._numbers[id(value)], "value": content}

    def _content(self, value: Any, depth: int) -> Any:
        kind = type(value)
        if kind is list:
            return [self._item(index, item, depth) for index, item in enumerate(value)]
        if kind is dict and _TAG not in value and all(type(key) is str for key in value):
            return {self.pack(key, depth): self._item(key, item, depth) for key, item in value.items()}
        return self._tagged(value, depth)

    def _item(self, key: object, item: object, depth: int) -> Any:
        try:
            return self.pack(item, depth + 1)
        except _Unsupported as error:
            raise error.under(key) from None

    def _tagged(self, value: Any, depth: int) -> dict[str, Any]:
        kind = type(value)
        base = _base(kind)
        if base is None:
            raise _Unsupported(f"a {_display(kind)}; {_PLAIN}")
        tagged: dict[str, Any] = {_TAG: _name(kind, f"a {_display(kind)}, whose class")}
        if isinstance(value, defaultdict) and value.default_factory is not None:
            tagged["factory"] = _name(value.default_factory, f"a {_display(kind)}, whose default_factory")
        content: Any
        if isinstance(value, Enum):
            content = value.value
            tagged["value"] = self.pack(content, depth + 1)
        elif base is dict:
            content = list(value.items())
            tagged["value"] = [[self.pack(key, depth + 1), self._item(key, item, depth)] for key, item in content]
        else:
            content = list(value) if base in (list, tuple) else base(value)
            tagged["value"] = self.pack(content, depth)
        if kind not in (dict, tuple) and not _survives(value, tagged, content):
            raise _Unsupported(
                f"a {_display(kind)}, which cannot be rebuilt from its {base.__name__} content; {_PLAIN}"
            )
        return tagged


def _shared_parts(value: object) -> set[int]:
    """The ids of the lists and dicts that occur more than once, so that a change in one place shows in the others."""
    seen: set[int] = set()
    shared: set[int] = set()
    pending = [value]
    while pending:
        part = pending.pop()
        if isinstance(part, (list, dict)):
            if id(part) in seen:
                shared.add(id(part))
                continue
            seen.add(id(part))
        if isinstance(part, (list, dict, tuple)):
            pending += [
                item for item in (part.values() if isinstance(part, dict) else part) if type(item) not in _SCALARS
            ]
    return shared


def _unpack(data: Any, shared: dict[int, Any]) -> Any:
    if type(data) is list:
        return [item if type(item) in _SCALARS else _unpack(item, shared) for item in data]
    if type(data) is not dict:
        return data
    if _TAG not in data:
        return {key: item if type(item) in _SCALARS else _unpack(item, shared) for key, item in data.items()}
    content = _unpack(data.get("value"), shared)
    try:
        if data[_TAG] == _SHARED:
            return shared.setdefault(data["id"], content) if "value" in data else shared[data["id"]]
        return _rebuild(data[_TAG], content, data.get("factory"))
    except Exception as error:
        raise WorkerError(
            f"a saved value of type `{data[_TAG]}` cannot be restored: {error!r}; "
            "define the class, under the same name, before the value is read"
        ) from error


def _survives(value: object, tagged: dict[str, Any], content: object) -> bool:
    """Whether an instance of a subclass equals its rebuilt copy, attributes included."""
    try:
        copy = _rebuild(tagged[_TAG], content, tagged.get("factory"))
        # Since Python 3.11 this covers `__slots__` too.
        attributes = getattr(object, "__getstate__", lambda instance: getattr(instance, "__dict__", None))
        return type(copy) is type(value) and bool(copy == value) and attributes(copy) == attributes(value)
    except Exception:
        return False


def _rebuild(name: str, content: Any, factory: Optional[str]) -> Any:
    kind = _resolve(name)
    base = _base(kind)
    if base is None:
        raise TypeError("not a subclass of a JSON type")
    if issubclass(kind, Enum):
        return kind(content)
    if issubclass(kind, defaultdict):
        return kind(None if factory is None else _resolve(factory), content)
    if base is tuple and hasattr(kind, "_fields"):
        return kind(*content)
    return kind(dict(content) if base is dict else content)


def _base(kind: type) -> Optional[type]:
    return next((base for base in _BASES if issubclass(kind, base)), None)


def _name(target: Callable[..., object], subject: str) -> str:
    """The name under which the next process finds a class or function."""
    name = f"{getattr(target, '__module__', None)}:{getattr(target, '__qualname__', None)}"
    try:
        if _resolve(name) is target:
            return name
    except (ImportError, AttributeError):
        pass
    raise _Unsupported(f"{subject} cannot be found by name after a restart; define it at the top level of a module")


def _resolve(name: str) -> Any:
    module, _, path = name.partition(":")
    target = importlib.import_module(module)
    for part in path.split("."):
        target = getattr(target, part)
    return target


def _display(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _check_scalar(value: object) -> None:
    if type(value) is float and not math.isfinite(value):
        raise _Unsupported(f"{value} is not valid JSON; use None or a string instead")
    if type(value) is str and not value.isascii():
        try:
            value.encode()
        except UnicodeEncodeError:
            raise _Unsupported("a string that is not valid Unicode; decode bytes with errors='replace'") from None


def _find_changes(value: Any, changes: list[str]) -> None:
    kind = type(value)
    if kind not in _SCALARS and kind is not list and kind is not dict:
        base = list if isinstance(value, tuple) else _base(kind) or kind
        changes.append(f"{kind.__qualname__} arrives as {base.__name__}")
    if isinstance(value, dict):
        if any(type(key) is not str for key in value):
            changes.append("dict keys arrive as strings")
            _check_distinct(value)
        value = value.values()
    elif not isinstance(value, (list, tuple)):
        return
    for item in value:
        if type(item) not in _SCALARS:
            _find_changes(item, changes)


def _check_distinct(mapping: dict[Any, Any]) -> None:
    for key in mapping:
        if not isinstance(key, str) and json.dumps(key) in mapping:
            raise _Unsupported(f"the keys {key!r:.60} and {json.dumps(key)!r:.60} collide in JSON; use string keys")


def _caller_level() -> int:
    """The `stacklevel` of the first frame outside this package, counted from the caller."""
    level = 1
    frame: Optional[FrameType] = sys._getframe(1)
    while frame is not None and frame.f_globals.get("__package__") == __package__:
        level, frame = level + 1, frame.f_back
    return level
