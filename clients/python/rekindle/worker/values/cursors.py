"""Reads and restores the state of the standard library's iterators, random generators, hashes, queues and events, so that `mutations`
sees a step advance them. It treats those of `documents` alike.

A replay moves such an object to the same position. A hash has no such operation, nor has a generator that is not exhausted, so a
change to one is a loss. That of a generator counts only once the role uses it again.
"""

from __future__ import annotations

import asyncio
import gc
import inspect
import itertools
import queue
import random
import struct
import sys
import threading
from collections import deque
from collections.abc import Iterator
from functools import lru_cache
from operator import length_hint
from types import GeneratorType
from typing import Any

from ...codecs.state import SCALARS
from . import documents, kinds, libraries
from .kinds import Kind, Position

_ITERATOR_MODULES = ("builtins", "collections", "_collections", "itertools", "_csv")
_MAX_COUNTED = 1 << 24
_TWISTER = struct.Struct("<625I")


def kind_of(cls: type, is_whole: bool) -> Kind | None:
    """Like `kinds.of_class`. Only a whole watch sees these objects, and those of `libraries`."""
    return kinds.of_class(cls, is_whole) or ((_of_class(cls) or libraries.kind_of(cls)) if is_whole else None)


def is_cursor(value: object) -> bool:
    """Whether this module has its kind."""
    cls: type = type(value)
    return _of_class(cls) is not None and kinds.of_class(cls, True) is None


@lru_cache(maxsize=1024)
def _of_class(cls: type) -> Kind | None:
    if issubclass(cls, threading.Event | asyncio.Event):
        return Kind(lambda event: [True] * event.is_set(), lambda event, items: event.set() if items else event.clear())
    if issubclass(cls, queue.Queue | asyncio.Queue) and cls.__module__ in ("queue", "asyncio.queues"):
        return QUEUE
    if hasattr(cls, "hexdigest") and cls.__module__ in sys.stdlib_module_names:
        return Kind(_read_hash, _close)
    if cls is itertools.count:
        return Kind(lambda counter: [repr(counter)], _count_to)
    if cls is random.Random:
        return RANDOM
    if not issubclass(cls, Iterator) or cls.__module__ not in _ITERATOR_MODULES:
        return documents.kind_of(cls)
    if cls in (map, filter, zip):
        return Kind(_sources)
    if _is_sized(cls):
        return Kind(lambda iterator: [length_hint(iterator), *_sources(iterator)], _advance)
    return Kind(_read_iterator, _close)


def _is_sized(cls: type) -> bool:
    return hasattr(cls, "__length_hint__") and cls is not itertools.repeat


def variables(iterator: Any) -> list[Any]:
    """The objects that it holds. Those of a generator belong to its frame up to Python 3.10, beside its module's variables."""
    if (frame := getattr(iterator, "gi_frame", None)) is None:
        return gc.get_referents(iterator)
    return [it for it in gc.get_referents(iterator, frame) if it is not frame.f_globals and it is not frame.f_builtins]


def is_new(iterator: Any) -> bool:
    """Whether it is a generator that has not begun."""
    return type(iterator) is GeneratorType and inspect.getgeneratorstate(iterator) == inspect.GEN_CREATED


def _sources(iterator: Any) -> list[Any]:
    """The iterators from which it takes its items. `zip` and `chain` keep theirs in a tuple."""
    members = (member for it in variables(iterator) for member in (it if type(it) is tuple else (it,)))
    return list({id(it): it for it in members if type(it) not in SCALARS and isinstance(it, Iterator)}.values())


def _is_exhausted(iterator: Any) -> bool:
    if type(iterator) is GeneratorType:
        return iterator.gi_frame is None
    if _is_sized(type(iterator)):
        return not length_hint(iterator)
    is_endless = type(iterator) in (itertools.count, itertools.cycle, itertools.repeat)
    return not is_endless and is_cursor(iterator) and all(map(_is_exhausted, _sources(iterator)))


def state(iterator: Any, with_sources: bool = True) -> object:
    """Differs once it has advanced."""
    values = [repr(it) if type(it) in SCALARS else id(it) for it in variables(iterator)]
    line = getattr(getattr(iterator, "gi_frame", None), "f_lasti", None)
    own = repr(iterator) if type(iterator) is itertools.count else length_hint(iterator) if _is_sized(type(iterator)) else None
    return own, line, values, with_sources and [state(it) for it in _sources(iterator) if is_cursor(it)]


def _read_iterator(iterator: Any) -> list[Any]:
    return [] if _is_exhausted(iterator) else [Position(state(iterator), is_new(iterator)), *_sources(iterator)]


def _read_hash(hash: Any) -> list[Any]:
    return [Position(hash.hexdigest() if hash.digest_size else hash.hexdigest(16))]


def _close(iterator: Any, _items: list[Any]) -> None:
    """The sources of an exhausted iterator have their own records."""
    if type(iterator) is GeneratorType:
        iterator.close()


def _advance(iterator: Any, items: list[Any]) -> None:
    deque(itertools.islice(iterator, max(0, length_hint(iterator) - items[0])), 0)


def _count_to(counter: Iterator[Any], items: list[Any]) -> None:
    for _ in range(_MAX_COUNTED):
        if repr(counter) == items[0]:
            return
        next(counter)
    raise kinds.Unrepeatable("it has counted too far")


def _read_random(generator: random.Random) -> list[Any]:
    """The module's own generator, to which a function such as `random.choice` leads, belongs to the process."""
    if generator is random.getstate.__self__:  # type: ignore[attr-defined]
        return []
    version, words, gaussian = generator.getstate()
    return [version, _TWISTER.pack(*words), gaussian]


def _write_random(generator: random.Random, items: list[Any]) -> None:
    generator.setstate((items[0], _TWISTER.unpack(items[1]), items[2]))


def _unfinished(items: Any) -> int:
    return int(items.unfinished_tasks if isinstance(items, queue.Queue) else items._unfinished_tasks)


def _read_queue(items: Any) -> list[Any]:
    """The last item counts those that lack their `task_done`."""
    return [*(items.queue if isinstance(items, queue.Queue) else items._queue), _unfinished(items)]


def _write_queue(target: Any, items: list[Any]) -> None:
    while not target.empty():
        target.get_nowait()
    for item in items[:-1]:
        target.put_nowait(item)
    while _unfinished(target) > items[-1]:
        target.task_done()


QUEUE = Kind(_read_queue, _write_queue)
RANDOM = Kind(_read_random, _write_random)
