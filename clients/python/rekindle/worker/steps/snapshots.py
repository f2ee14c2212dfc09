"""Gives a compensation its arguments, partials and captured values as they were when its step ended.

The code comes from the running process, so that a release can fix it. The values come from the description in the
step's outcome. That is read piece by piece, because the function that it names may be gone.

A recorded object lacks what is assigned after the step. It does get the step's own result, as in
`order.receipt = await charge(order)`. The recorded reading has these exceptions:

* A connection is the live one, and a global or constant that the compensation's body reads is the present one.
* An object of a plain class is a copy as of the step's end, which a replay makes again with the present code. So is a
  value above 64 KiB, if the compensation cannot be saved as a whole.
* A mutable global that is passed is the object itself, in the process that ran the step.
* A captured variable is the live one if it had no value yet, or was `None` and has since got the step's result.
* An argument that only a later release makes the compensation take is recorded up to 1 KiB. If a checkpoint lacks it,
  the session pauses.
"""

from __future__ import annotations

import contextlib
import copy
import inspect
import json
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property, partial
from types import CellType, FunctionType, MethodType
from typing import Any, Literal

from ... import codecs, editions
from ...codecs import envelope, exact
from ...codecs.envelope import TAG
from ...codecs.fields import FieldLost
from ...errors import PayloadError
from ...roles import Reading
from ..replay.run import RoleRun
from ..values import mutations
from ..values.residents import closure
from .packing import OMITTED, Packed, undecorated

_PROCESS = int.from_bytes(os.urandom(4), "big")
_TRAILER = b"\n\0step "
_COMPARES_USED = "+"
"""Ends the first word of a trailer. See `compares_used`."""
_OMITTED_TEXT = json.dumps(OMITTED)
_CLASS_NAME = re.compile(r'(\{"\$rk": \["\w+", (?:"itertools:repeat", \[)?)"[\w.]+:[^"]+"')


def trailer(run: RoleRun, step: object, count: int, declared: Reading | None) -> bytes:
    """Follows a description, where earlier releases ignore it. It has the step's reading and positional parameters."""
    name = declared or run.reading or ("checked" if editions.checks_readings(run.rules, run.held_edition) else "")
    return _TRAILER + " ".join([f"{_loading(run)}:{name}", *parameters(step, count)]).encode()


def reading(description: bytes) -> Reading | Literal["checked"] | None:
    """The reading under which a step ran. Without a declaration it is "checked", or None in a journal of edition 1.

    Releases up to 0.4 wrote no trailer, and 0.5 wrote one without a reading. Up to 0.8, "recorded" may have been a default.
    """
    _, has_trailer, words = description.rpartition(_TRAILER)
    _, has_reading, name = words.partition(b" ")[0].partition(b":")
    if not has_trailer or name == b"live":
        return "live"
    return "checked" if name == b"checked" else None if has_reading and not name else "recorded"


def compares_used(description: bytes) -> bool:
    """False for a step of a release up to 0.9, whose compensation keeps every variable that the step has used or assigned."""
    return description.rpartition(_TRAILER)[2].partition(b":")[0].endswith(_COMPARES_USED.encode())


def parameters(step: object, count: int) -> Sequence[str]:
    """The names of a function's first parameters, as far as it has any."""
    step = inspect.unwrap(step) if isinstance(step, FunctionType) else step
    return step.__code__.co_varnames[: min(count, step.__code__.co_argcount)] if isinstance(step, FunctionType) else ()


class Snapshot:
    """A parsed description. Its *nodes* are parts of the exact encoding's document."""

    def __init__(self, run: RoleRun, description: bytes, result: tuple[str, bytes], is_strict: bool) -> None:
        """Without `is_strict`, a value that no longer decodes stays live."""
        self._run = run
        self._result = result
        self._is_strict = is_strict
        _, has_trailer, words = description.rpartition(_TRAILER)
        origin, *self._names = words.decode().split() if has_trailer else [""]
        self._loading = origin.partition(":")[0]
        self._open(description.partition(b"\n")[2])
        if (_fields(self._function, "object") or [""])[0] == f"{Packed.__module__}:Packed":
            self._open(self._decode(self._function).body)

    def function(self, live: Any) -> Any:
        """Returns the function with its recorded values.

        Raises:
            PayloadError: They do not decode, or do not fit the function.
        """
        return self._value(live, self._function)

    def argument(self, live: Any, at: int, names: Sequence[str]) -> Any:
        """Returns a positional argument. `names` are the step's parameters, which an edit may have reordered."""
        if at < len(names) and names[at] in self._named:
            return self._value(live, self._named[names[at]])
        is_moved = at < len(self._names) and self._names[at] in names
        # Earlier releases stored None for the arguments that a compensation did not take.
        is_blank = not self._loading and all(node is None for node in self._arguments)
        return live if is_moved or is_blank or at >= len(self._arguments) else self._value(live, self._arguments[at])

    def spare_argument(self, live: Any, at: int, names: Sequence[str]) -> Any:
        """Like `argument`, for one that the compensation does not take."""
        try:
            return self.argument(live, at, names)
        except PayloadError:
            return OMITTED

    def keywords(self, live: dict[str, Any]) -> dict[str, Any]:
        """Returns the keyword arguments.

        Raises:
            PayloadError: An edit has replaced some, and their values do not show which is which.
        """
        added = [it for name, it in live.items() if name not in self._named]
        removed = {name: node for name, node in self._keywords.items() if name not in live and node != OMITTED}
        for name, node in removed.items():
            if added and self._is_strict and not any(self._is_equal(it, node) for it in added):
                raise PayloadError(f"its step had the argument `{name}`, whose value no present argument has; restore that name")
        return {name: self._value(it, self._named.get(name, OMITTED)) for name, it in live.items()}

    def _open(self, body: bytes) -> None:
        document, self._buffers = envelope.split(body)
        self._function, arguments, self._keywords = _fields(json.loads(document), "tuple")
        self._arguments = _fields(arguments, "tuple")
        self._named = dict(zip(self._names, self._arguments, strict=False)) | self._keywords

    def _decode(self, node: Any) -> Any:
        return exact.decode(exact.EXACT, b"".join(envelope.assemble(envelope.dump(node), [self._buffers])))

    def _value(self, live: Any, node: Any) -> Any:
        if type(node) not in (dict, list):
            return live if node == OMITTED else node
        try:
            if isinstance(live, partial | FunctionType | MethodType):
                return self._callable(live, node)
            if (live is not None and live is self._run.loaded) or _fields(node, "rebuilt") or self._is_shared(live):
                return live
            return self._members(live, node) if _OMITTED_TEXT in json.dumps(node) else self._decode(node)
        except PayloadError as error:
            if isinstance(error, FieldLost) or (self._is_strict and not self._is_equal(live, node)):
                raise
            return live

    def _is_shared(self, live: Any) -> bool:
        """The process that ran the step undoes it in its own objects, such as a global table, and not in copies."""
        hashing: object = type(live).__hash__
        is_mutable = hashing in (None, object.__hash__) and live is not None
        return is_mutable and self._loading == _loading(self._run) and id(live) in self._process_objects

    @cached_property
    def _process_objects(self) -> dict[int, Any]:
        role = self._run.role.function
        return mutations.with_members(mutations.process_state(role, role, self._run.loaded))

    def _members(self, live: Any, node: Any) -> Any:
        """A value of which some part could not be stored."""
        if id(live) in self._process_objects:
            return live
        if type(live) is dict and type(node) is dict and TAG not in node:
            return {key: self._value(live.get(key), it) for key, it in node.items() if key in live or it != OMITTED}
        items = node if type(node) is list else _fields(node, "tuple")
        if type(live) in (list, tuple) and 0 < len(items) <= len(live):
            return type(live)(map(self._value, live, items))
        if fields := _fields(node, "object") or _fields(node, "state"):
            live = copy.copy(live)
            for name, member in fields[1].get("__dict__", fields[1]).items():
                if hasattr(live, name):
                    object.__setattr__(live, name, self._value(getattr(live, name), member))
        return live

    def _callable(self, live: Any, node: Any) -> Any:
        if isinstance(live, MethodType) and (method := _fields(node, "attribute")):
            owner = live.__self__
            is_resident = isinstance(owner, type) or id(owner) in self._process_objects
            return live if is_resident else MethodType(live.__func__, self._value(owner, method[0]))
        recorded, present = _recorded_bindings(node), bindings(live)
        removed = [recorded[name] for name in recorded if name not in present and name != "()"]
        positions = [sum(type(name) is int for name in side) for side in (recorded, present)]
        if positions[0] != positions[1] or (removed and not present.keys() <= recorded.keys()):
            return self._reshaped(live, node, recorded, present.values())
        values = {name: self._value(it, recorded[name]) for name, it in present.items() if name in recorded}
        if isinstance(live, partial):
            values = present | values
            arguments = [values[at] for at in range(len(live.args))]
            return partial(values["()"], *arguments, **{name: values[name] for name in live.keywords})
        # As in `booking = await ctx.step(..., compensate=lambda: cancel(booking))`.
        late = [name for name in values if values[name] is None and is_result(present[name], self._result)]
        if values:
            live = undecorated(live)
            late += [name for name, cell in _cells(live) if self._is_shared(cell)]
        fixed = {name: it for name, it in values.items() if name not in late and recorded[name] != OMITTED}
        return rebind(live, fixed) if fixed else live

    def _reshaped(self, live: Any, node: Any, recorded: dict[Any, Any], present: Iterable[Any]) -> Any:
        """An edit passes the values in another way. Unless they are the same, the recorded call is made as it was."""
        data = [it for it in recorded.values() if it != OMITTED and not (_fields(it, "name") or _fields(it, "rebuilt"))]
        if all(any(self._is_equal(value, it) for value in present) for it in data):
            return live
        if _OMITTED_TEXT in json.dumps(node):
            raise PayloadError("it captures other variables than when its step ran; restore their names")
        return self._decode(node)

    def _is_equal(self, live: Any, node: Any) -> bool:
        """Whether they differ at most in the names of their classes."""
        for content_type, body in _encodings([live]):
            document, buffers = envelope.split(body) if content_type == exact.EXACT else (body, b"")
            texts = {_CLASS_NAME.sub(r"\1", json.dumps(it)) for it in (json.loads(document), [node])}
            if len(texts) == 1 and self._buffers[: len(buffers)] == buffers:
                return True
        return False


def _loading(run: RoleRun) -> str:
    """Identifies the process and its import of the app."""
    return f"{hash((_PROCESS, os.getpid(), id(run.role.function))) & 0xFFFFFFFF:x}{_COMPARES_USED}"


def is_result(value: object, result: tuple[str, bytes]) -> bool:
    """Whether it is what a step has returned, unless that is None."""
    return value is not None and result in _encodings(value)


def _encodings(value: Any) -> Iterator[tuple[str, bytes]]:
    """As this release records it, and as 0.9, 0.8 and 0.5 did. None if it cannot be encoded."""
    with contextlib.suppress(PayloadError):
        yield codecs.join(exact.encode_shared(value, tables=True))
        yield codecs.join(exact.encode(value, tables=True))
        yield codecs.join(exact.encode(value))
        yield codecs.join(exact.encode(value, member_names=False))


def _fields(node: Any, kind: str) -> list[Any]:
    return node[TAG][1:] if type(node) is dict and TAG in node and node[TAG][0] == kind else []


def bindings(function: Any) -> dict[Any, Any]:
    """The values that a function carries. `()` names the function of a partial, and `=0` the first default."""
    if isinstance(function, partial):
        return {"()": function.func, **dict(enumerate(function.args)), **function.keywords}
    if not isinstance(function, FunctionType):
        return {}
    function = undecorated(function)
    return dict(closure(function)) | _defaults(function.__defaults__ or ()) | (function.__kwdefaults__ or {})


def _recorded_bindings(node: Any) -> dict[Any, Any]:
    if fields := _fields(node, "partial"):
        return {"()": fields[0], **dict(enumerate(fields[1])), **fields[2]}
    for call in _fields(node, "rebuilt"):
        builder, arguments, _ = _fields(call, "partial")
        if _fields(builder, "name") == ["rekindle.codecs.functions:build"]:
            cells, attributes = arguments[-2:]
            defaults = _defaults(_fields(attributes.get("__defaults__"), "tuple"))
            return {**cells, **defaults, **attributes.get("__kwdefaults__", {})}
    return {}


def _defaults(values: Iterable[Any]) -> dict[str, Any]:
    return {f"={at}": value for at, value in enumerate(values)}


def _cells(function: FunctionType) -> Iterable[tuple[str, CellType]]:
    return zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)


def rebind(function: FunctionType, values: dict[str, Any]) -> FunctionType:
    """Returns a copy of the function with other values for some of its `bindings`."""
    cells = tuple(CellType(values[name]) if name in values else cell for name, cell in _cells(function))
    defaults = tuple(values.get(name, it) for name, it in _defaults(function.__defaults__ or ()).items())
    bound = FunctionType(function.__code__, function.__globals__, function.__name__, defaults or None, cells)
    bound.__kwdefaults__ = {name: values.get(name, it) for name, it in (function.__kwdefaults__ or {}).items()} or None
    bound.__qualname__ = function.__qualname__
    vars(bound).update(vars(function))
    return bound
