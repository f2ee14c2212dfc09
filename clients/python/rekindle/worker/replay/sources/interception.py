"""Routes a role's calls of `time`, `datetime`, `random` and `uuid4` to its own clock and draws. Other code gets the originals.

The functions are changed in place, so it does not matter how they were imported. One that is written in C gets a subclass with
another `__call__`. Its name, its owner and its code stay, so pickling and tools such as `time-machine` still work.

That takes the write of one pointer with `ctypes`, which is checked on a probe when a worker starts. A library could not
do it, because a hosted worker may have only the standard library.
"""

from __future__ import annotations

import _random
import ctypes
import functools
import gc
import random
import sys
import time
import uuid
from collections.abc import Callable
from datetime import date, datetime, timezone
from types import BuiltinFunctionType, FunctionType
from typing import Any, cast

from ....errors import UsageError
from ...transport.real_time import monotonic, original
from ..scope import current_run
from .callers import Reader, find_reader
from .clock import nanoseconds

_WORD = ctypes.sizeof(ctypes.c_void_p)
_CLASS_OFFSET = object.__basicsize__ - _WORD
_FLAGS_OFFSET = object.__basicsize__ + 19 * _WORD
_ALLOWS_SUBCLASSES = 1 << 10

Hook = Callable[..., Any]


@functools.cache
def install() -> None:
    """Is called before a process hosts roles.

    Raises:
        UsageError: The interpreter does not allow it.
    """
    _check(sys.implementation.name == "cpython")
    _check(_class_pointer(len).value == id(BuiltinFunctionType))
    probe = [1].copy
    _hook(probe, lambda _: lambda: [2])
    _check(probe() == [2] and original(probe)() == [1])
    _hook_time()
    _hook_datetime()
    _hook_random()
    _hook_uuid()


def _check(holds: bool) -> None:
    if not holds:
        raise UsageError(f"roles cannot repeat their clocks on this interpreter ({sys.version}); use CPython 3.10 to 3.15")


class _Module(str):
    """The `__module__` of a class, which does not hide those of its instances."""

    def __get__(self, function: object, _cls: object = None) -> Any:
        return self if function is None else vars(BuiltinFunctionType)["__module__"].__get__(function)


def _subclass(call: object) -> type:
    flags = ctypes.c_ulong.from_address(id(BuiltinFunctionType) + _FLAGS_OFFSET)
    _check(flags.value == BuiltinFunctionType.__flags__)
    inherited = {"__doc__": vars(BuiltinFunctionType)["__doc__"], "__module__": _Module("builtins")}
    flags.value |= _ALLOWS_SUBCLASSES
    try:
        return type("builtin_function_or_method", (BuiltinFunctionType,), {"__slots__": (), "__call__": call, **inherited})
    finally:
        flags.value &= ~_ALLOWS_SUBCLASSES


def _class_pointer(function: object) -> ctypes.c_void_p:
    return ctypes.c_void_p.from_address(id(function) + _CLASS_OFFSET)


def _set_class(function: object, cls: type) -> None:
    """A mock stays as it is. The function is never freed, because CPython would reuse its memory together with its class."""
    if type(function) is BuiltinFunctionType:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object((function, cls)))
        _class_pointer(function).value = id(cls)


def _hook(function: Any, make: Callable[[Hook], Hook]) -> None:
    _set_class(function, _subclass(staticmethod(make(original(function)))))


def _seconds(reader: Reader, is_steady: bool = False) -> float:
    return reader.clock.read(is_steady, reader.frame)


def _clock(is_steady: bool, convert: Callable[[float], float], real: Hook) -> Hook:
    def read() -> Any:
        if current_run.get() is None or (reader := find_reader()) is None:
            return real()
        return convert(_seconds(reader, is_steady))

    return read


loop_time = _clock(True, float, monotonic)
"""The `time` of a host's loop. asyncio calls it in each iteration, so it skips the hook of `time.monotonic`."""


def _calendar(position: int, convert: Hook, real: Hook) -> Hook:
    """For a function whose argument at `position` defaults to the present."""

    def read(*given: Any) -> Any:
        if len(given) == position and (reader := find_reader()):
            return real(*given, convert(_seconds(reader)))
        return real(*given)

    return read


def _clock_by_id(convert: Callable[[float], float], real: Hook) -> Hook:
    def read(id: int, /) -> Any:
        if id in (time.CLOCK_REALTIME, time.CLOCK_MONOTONIC) and (reader := find_reader()):
            return convert(_seconds(reader, id == time.CLOCK_MONOTONIC))
        return real(id)

    return read


def _hook_time() -> None:
    for suffix, convert in (("", float), ("_ns", nanoseconds)):
        for name in ("time", "monotonic", "perf_counter"):
            _hook(getattr(time, name + suffix), functools.partial(_clock, name != "time", convert))
        _hook(getattr(time, f"clock_gettime{suffix}", None), functools.partial(_clock_by_id, convert))
    for name in ("gmtime", "localtime", "ctime"):
        _hook(getattr(time, name), functools.partial(_calendar, 0, float))
    _hook(time.asctime, functools.partial(_calendar, 0, time.localtime))
    _hook(time.strftime, functools.partial(_calendar, 1, time.localtime))


def _hook_datetime() -> None:
    is_frozen = gc.get_freeze_count() > 0
    gc.unfreeze()
    existing = gc.get_referrers(date, datetime)
    if is_frozen:
        gc.freeze()
    _hook_constructor(datetime, "now", lambda cls, seconds, tz=None: cls.fromtimestamp(seconds, tz), existing)
    _hook_constructor(datetime, "utcnow", lambda cls, seconds: cls.fromtimestamp(seconds, timezone.utc).replace(tzinfo=None), existing)
    _hook_constructor(date, "today", lambda cls, seconds: cls.fromtimestamp(seconds), existing)


def _hook_constructor(owner: type, name: str, build: Hook, existing: list[object]) -> None:
    """Each use of a class method makes a new function. Those that exist, such as a `default_factory`, are changed too."""
    members, method = gc.get_referents(vars(owner))[0], vars(owner).get(name)
    if type(method) is not type(vars(dict)["fromkeys"]):
        return

    def call(function: BuiltinFunctionType, /, *given: Any, **named: Any) -> Any:
        if current_run.get() is None or (reader := find_reader()) is None:
            return BuiltinFunctionType.__call__(function, *given, **named)
        return build(function.__self__, _seconds(reader), *given, **named)

    subclass = _subclass(call)

    @functools.cache
    def bind(cls: Any) -> object:
        _set_class(function := cast(Any, method).__get__(None, cls), subclass)
        return function

    for function in existing:
        if type(function) is BuiltinFunctionType and function.__name__ == name:
            _set_class(function, subclass)
    members[name] = type(name, (), {"__get__": lambda _, instance, cls=None: bind(cls or instance.__class__)})()
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(owner))


def _generator_method(name: str) -> Hook:
    real = getattr(_random.Random, name)

    def call(generator: _random.Random, /, *given: Any) -> Any:
        if current_run.get() is None or (reader := find_reader()) is None:
            return real(generator, *given)
        return reader.chance.call(name, given, reader.frame)

    return call


def _hook_random() -> None:
    """The functions of `random` are methods of one hidden generator, and rest on five that are written in C."""
    generator: Any = vars(random)["_inst"]
    methods = {name: _generator_method(name) for name in ("random", "getrandbits", "seed", "getstate", "setstate")}
    core = type("Core", (_random.Random,), {"__slots__": (), **methods})

    def spare_owner() -> dict[str, Any]:
        """`gauss` computes two values at once, and no other session may get the second."""
        owner = generator if (reader := find_reader()) is None else reader.chance.seeded
        return {} if owner is None else vars(owner)

    spare = property(lambda _: spare_owner().get("gauss_next"), lambda _, value: spare_owner().update(gauss_next=value))
    members = {"__module__": "random", "gauss_next": spare, "__reduce__": lambda self: (random.Random, (), self.getstate())}
    generator.__class__ = type("Random", (random.Random, core), members)
    _hook(random.random, lambda _: generator.random)
    _hook(random.getrandbits, lambda _: generator.getrandbits)


def _hook_uuid() -> None:
    function = uuid.uuid4
    if getattr(function, "__globals__", None) is not vars(uuid):
        return
    real = FunctionType(function.__code__, vars(uuid))

    def uuid4() -> Any:
        if (reader := find_reader()) is None:
            return real()
        return uuid.UUID(bytes=reader.chance.uuid_bytes(reader.frame), version=4)

    vars(uuid)["_rekindle_uuid4"] = uuid4
    function.__code__ = _uuid4.__code__


def _uuid4() -> Any:
    """Its code runs with the globals of `uuid`."""
    return globals()["_rekindle_uuid4"]()
