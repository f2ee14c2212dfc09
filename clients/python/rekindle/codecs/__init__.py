"""Converts values to payloads and back.

There are two encodings. Values that other programs read (inputs, results, messages, outputs, signals) are *plain* JSON
and are decoded by an annotation. Values that only the same role reads back (step outcomes, checkpoints) are *exact*:
they carry their types.
"""

from __future__ import annotations

from typing import Any

from . import annotated, plain
from .envelope import JSON, Body, Encoded, join, size
from .limits import LOGGED_BYTES, MESSAGE_BYTES, check_size
from .plain import encode

__all__ = ["JSON", "LOGGED_BYTES", "MESSAGE_BYTES", "Body", "Encoded", "check_size", "decode", "encode", "join", "size"]


def decode(content_type: str, body: Body, annotation: Any = None) -> Any:
    """Decodes a plain payload. Without an annotation, returns JSON values, `bytes` and arrays as they are.

    Raises:
        PayloadError: The payload is malformed or does not match the annotation.
    """
    value = plain.parse(content_type, body)
    if annotation is None:
        return value
    return annotated.convert_payload(value, annotation, content_type, body)
