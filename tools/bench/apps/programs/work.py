"""The work that every system does, and the progress file through which the benchmark observes it."""

import contextvars
import functools
import os
import struct
import time
from typing import Any, NamedTuple

SERVICES = ("stock", "payment", "shipping")
TEXT = "x" * 100
ARRAY_BYTES = 4_000_000

Order = dict[str, Any]

_RECORD = struct.Struct("<qqqd")


def serve(service: str, order: Order) -> Order:
    return {**order, "served": [*order["served"], service]}


def question(number: int, large: bool) -> Any:
    """Returns the payload of a round."""
    if not large:
        return [number, TEXT]
    array = _noise().copy()
    array[-1] = number
    return array


def read_question(payload: Any) -> tuple[int, str]:
    """Checks the whole payload, and returns its round and the text of the answer."""
    if isinstance(payload, list):
        return payload[0], payload[1]
    if payload.nbytes != ARRAY_BYTES or payload[:-1].sum() != _noise_sum():
        raise ValueError("the array is damaged")
    return int(payload[-1]), ""


def check_answer(number: int, large: bool, answer: Any) -> None:
    if list(answer) != [number, "" if large else TEXT]:
        raise ValueError(f"round {number} was answered with {answer!r}")


@functools.cache
def _noise() -> Any:
    # A late import keeps numpy out of the start-up time and memory of the other workloads.
    import numpy

    return numpy.random.default_rng(1).random(ARRAY_BYTES // 4, dtype=numpy.float32)


@functools.cache
def _noise_sum() -> Any:
    return _noise()[:-1].sum()


class Mark(NamedTuple):
    round: int
    counted: int
    """The number of rounds according to the answering party's own state."""
    pid: int
    time: float


def mark(path: str, round: int = 0, counted: int = 0) -> None:
    """Appends to a progress file, without syncing it."""
    # Outside its context, a role gets the real time in a replay too.
    os.write(_descriptor(path), _RECORD.pack(round, counted, os.getpid(), contextvars.Context().run(time.monotonic)))


def mark_count(path: str) -> int:
    return os.path.getsize(path) // _RECORD.size


def marks(path: str, skipped: int = 0) -> list[Mark]:
    with open(path, "rb") as file:
        file.seek(skipped * _RECORD.size)
        return [Mark(*fields) for fields in _RECORD.iter_unpack(file.read((mark_count(path) - skipped) * _RECORD.size))]


@functools.cache
def _descriptor(path: str) -> int:
    return os.open(path, os.O_WRONLY | os.O_APPEND)
