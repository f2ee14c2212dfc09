"""Decides whether a call of a clock or a random generator comes from a role's own code, and so must repeat on replay."""

from __future__ import annotations

import functools
import inspect
import sys
from enum import Enum, auto
from types import FrameType
from typing import NamedTuple

from ..scope import current_run
from .chance import Chance
from .clock import Clock


class _Part(Enum):
    """What a module's frame means for a call that it has led to."""

    ROLE = auto()
    FORWARDS = auto()
    """It calls for its own caller."""
    REAL = auto()
    """Its own calls get the real sources. It may also wrap the role's code, as a tracer does."""
    ALL_REAL = auto()
    """So does all code that it calls, because a replay need not run that again."""
    LOOP = auto()
    """It has started the running task or callback."""


_MODULES = {
    _Part.FORWARDS: "random rekindle.worker.replay.sources",
    _Part.LOOP: "asyncio.events",
    _Part.REAL: "rekindle asyncio.base_events concurrent multiprocessing queue selectors socket subprocess threading uuid "
    "ddtrace elasticapm instana logfire newrelic opentelemetry prometheus_client sentry_sdk",
    _Part.ALL_REAL: "importlib _frozen_importlib logging loguru structlog warnings rekindle.client rekindle.codecs "
    "rekindle.worker.replay.observation rekindle.worker.values",
}
_PARTS = {module: part for part, modules in _MODULES.items() for module in modules.split()}
_CACHED_FUNCTION = type(functools.cache(print))


class Reader(NamedTuple):
    """A role's sources, and the innermost frame of the code that reads one."""

    clock: Clock
    chance: Chance
    frame: FrameType


def find_reader() -> Reader | None:
    """None if the caller gets the real source."""
    run = current_run.get()
    if run is None or not run.repeats_sources() or not run.is_on_loop():
        return None
    frame: FrameType | None = sys._getframe(1)
    # `uuid4` runs a function of this package in the module `uuid`.
    while frame is not None and (_part_of(frame) is _Part.FORWARDS or frame.f_code.co_name == "_uuid4"):
        frame = frame.f_back
    if frame is None or _part_of(frame) is _Part.REAL:
        return None
    outer: FrameType | None = frame
    while outer is not None and (part := _part_of(outer)) is not _Part.LOOP:
        if part is _Part.ALL_REAL or _is_cached(outer):
            return None
        outer = outer.f_back
    return Reader(run.clock, run.chance, frame)


def _is_cached(frame: FrameType) -> bool:
    """Whether it is of a global function with `functools.cache`. Its result belongs to the process, and a replay need not run it."""
    function = frame.f_globals.get(frame.f_code.co_name)
    return type(function) is _CACHED_FUNCTION and getattr(inspect.unwrap(function), "__code__", None) is frame.f_code


def _part_of(frame: FrameType) -> _Part:
    return _part(frame.f_globals.get("__name__") or "")


@functools.lru_cache(maxsize=4096)
def _part(module: str) -> _Part:
    return _PARTS.get(module) or (_part(module.rpartition(".")[0]) if "." in module else _Part.ROLE)
