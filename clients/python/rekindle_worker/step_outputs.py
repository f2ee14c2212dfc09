"""Collects the outputs that a worker emits inside a step, and records them with the step's result.

A process that reaches a finished step does not run its function, so it would never emit those outputs again after a rollback. They
are therefore stored with the step's result, and emitted when the step returns, both the first time and after a rollback.
"""

import base64
import contextlib
import json
import uuid
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any

from . import lines

_OUTPUTS = "rekindle:outputs"
_PIECES = "rekindle:pieces"
# In base64, a piece of this size fits into the result of a step.
_PIECE_BYTES = 45_000

Input = Callable[[str, Callable[[], Any]], Any]
"""`Worker.input`, which stores the pieces of a record that is too large for one result."""


@dataclass
class _Collector:
    outputs: list[bytes] = field(default_factory=list)
    is_open: bool = True


_collector: "ContextVar[_Collector | None]" = ContextVar("rekindle_step_outputs", default=None)


@contextlib.contextmanager
def collect() -> Iterator[list[bytes]]:
    """Collects the outputs of the current thread or task, as JSON texts."""
    collector = _Collector()
    token = _collector.set(collector)
    try:
        yield collector.outputs
    finally:
        # A task that outlives the step still has the collector in its context.
        collector.is_open = False
        _collector.reset(token)


def defer(output: bytes) -> bool:
    """Hands an output to the enclosing step. Returns whether there is one."""
    collector = _collector.get()
    if collector is None or not collector.is_open:
        return False
    collector.outputs.append(output)
    return True


def pack(result: bytes, outputs: list[bytes], store: Input) -> bytes:
    """The JSON text to record for a step. Without outputs it is the result itself."""
    if not outputs:
        return result
    record = b'{"%s":[%s],"result":%s}' % (_OUTPUTS.encode(), b",".join(outputs), result)
    if len(record) <= lines.RESULT_LIMIT:
        return record
    # An earlier attempt at the same step may have stored other pieces.
    prefix = f"rekindle:{uuid.uuid4().hex}"
    pieces = [record[start : start + _PIECE_BYTES] for start in range(0, len(record), _PIECE_BYTES)]
    for number, piece in enumerate(pieces):
        store(f"{prefix} {number}", base64.b64encode(piece).decode)
    return json.dumps({_PIECES: [prefix, len(pieces)]}).encode()


def unpack(record: Any, load: Input) -> tuple[Any, list[bytes]]:
    """The result and the outputs of a step that `pack` recorded."""
    if isinstance(record, dict) and _PIECES in record:
        prefix, count = record[_PIECES]
        record = json.loads(b"".join(base64.b64decode(load(f"{prefix} {number}", _lost)) for number in range(count)))
    if isinstance(record, dict) and _OUTPUTS in record:
        return record["result"], [lines.encode(output, "the output") for output in record[_OUTPUTS]]
    return record, []


def _lost() -> None:
    raise LookupError("a part of a step's outputs is no longer stored: the role has exceeded its limit on steps")
