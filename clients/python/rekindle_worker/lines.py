"""Lines of JSON: how they are written, read, and what is wrong with a value that has no form in JSON."""

import json
import math
from typing import Any, Optional

from . import values
from .errors import BadLine, NotSendable, TooLarge

LINE_LIMIT = 1 << 20
"""Longest line, in bytes with its line end, that a worker may write if its supervisor allows no more."""

LONGEST = 72 << 20
"""Longest line that is read: a deployment may allow messages of 64 MiB."""

CHECKPOINT_LIMIT = 64 << 10
"""Longest state that can be saved if the supervisor allows no more, in bytes of its JSON text."""

RESULT_LIMIT = 64 << 10
"""Longest result of a step, in bytes of its JSON text."""

OUTPUT_LIMIT = 64 << 10
"""Longest output, in bytes of its JSON text."""

# Characters of a bad line that an error shows.
_SHOWN = 200
# How deep a value is searched for what is wrong with it.
_DEEPEST = 100


def encode(value: object, what: str) -> bytes:
    """A value as JSON in UTF-8; `what` names it in errors."""
    try:
        text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        return text.encode()
    except (TypeError, ValueError, RecursionError) as error:
        # The text of the error may hold the whole value, which may be a secret; a fault that is found says the place.
        fault = find_fault(value) or ("it is nested too deeply" if isinstance(error, RecursionError) else str(error))
        raise NotSendable(f"{what} is not JSON-serializable: {fault}") from None


def encode_plain(value: object, what: str) -> bytes:
    """A value that another program reads."""
    text = encode(value, what)
    values.check_plain(value, what)
    return text


def encode_exact(value: object, what: str) -> bytes:
    """A value that this role reads again, with `values.unpack`."""
    return encode(values.pack(value, what), what)


def encode_state(data: object, limit: int = CHECKPOINT_LIMIT) -> bytes:
    """A state to be saved."""
    text = encode_exact(data, "the state")
    if len(text) > limit:
        hint = "store large data in files and checkpoint their paths, or use a blob store: `agent start --blobs`"
        raise TooLarge(f"the state takes {len(text)} bytes, but the limit is {limit}; {hint}")
    return text


def encode_result(key: str, result: object) -> bytes:
    """What came of a step."""
    what = f"the result of step `{key}`"
    text = encode_exact(result, what)
    if len(text) > RESULT_LIMIT:
        hint = "store large data elsewhere and return a reference"
        raise TooLarge(f"{what} takes {len(text)} bytes, but the limit is {RESULT_LIMIT}; {hint}")
    return text


def encode_output(data: object) -> bytes:
    """What a role gives out."""
    text = encode_plain(data, "the output")
    if len(text) > OUTPUT_LIMIT:
        hint = "emit it in pieces, or emit the path of a file"
        raise TooLarge(f"the output takes {len(text)} bytes, but the limit is {OUTPUT_LIMIT}; {hint}")
    return text


def find_fault(value: object, place: str = "", depth: int = 0) -> Optional[str]:
    """The first thing in a value that JSON does not have, with its place and what to do about it."""
    at = f"at {place}: " if place else ""
    if depth > _DEEPEST:
        return f"{at}it is nested too deeply, or contains itself"
    if isinstance(value, str):
        return f"{at}invalid Unicode; decode bytes with errors='replace'" if _has_surrogates(value) else None
    if isinstance(value, float):
        return None if math.isfinite(value) else f"{at}{value} is not valid JSON; use None or a string instead"
    if value is None or isinstance(value, int):
        return None
    if isinstance(value, (list, tuple)):
        faults = (find_fault(item, f"{place}[{index}]", depth + 1) for index, item in enumerate(value))
        return next((fault for fault in faults if fault), None)
    if isinstance(value, dict):
        for key, item in value.items():
            if not isinstance(key, (str, int, float)) and key is not None:
                return f"{at}the key {key!r} is not a string; use str(key)"
            fault = find_fault(key, f"{place} (a key)") if isinstance(key, str) else None
            fault = fault or find_fault(item, f"{place}[{key!r}]", depth + 1)
            if fault:
                return fault
        return None
    kind = type(value)
    return (
        f"{at}a {kind.__module__}.{kind.__qualname__}; convert it to strings, numbers, lists and dicts with string keys"
    )


def _has_surrogates(text: str) -> bool:
    try:
        text.encode()
    except UnicodeEncodeError:
        return True
    return False


def decode(line: bytes) -> dict[str, Any]:
    """A line of the supervisor, which is a JSON object."""
    if len(line) > LONGEST:
        raise bad_line(line, f"longer than {LONGEST >> 20} MiB")
    try:
        fields = json.loads(line.decode())
    except (ValueError, RecursionError) as error:
        raise bad_line(line, str(error)) from None
    if not isinstance(fields, dict):
        raise bad_line(line, "not a JSON object")
    return fields


def bad_line(line: object, reason: str) -> BadLine:
    """The error for a line that is not understood."""
    text = line[:_SHOWN].decode(errors="replace").rstrip() if isinstance(line, bytes) else str(line)[:_SHOWN]
    return BadLine(f"invalid worker API line ({reason}): {text}")
