"""Defines the size limits of payloads, and the check that raises `PayloadTooLarge`."""

from __future__ import annotations

from ..errors import PayloadTooLarge
from .envelope import Encoded, size

VALUE_BYTES = 256 << 20
"""For inputs, results, step outcomes, outputs, signals and checkpoints. Large ones go to the blob store."""

LOGGED_BYTES = 4 << 20
"""For values that never go to the blob store."""

MESSAGE_BYTES = 256 << 20
"""For messages between roles."""


def check_size(encoded: Encoded, what: str, limit_bytes: int = VALUE_BYTES) -> Encoded:
    """Returns `encoded`, or raises `PayloadTooLarge`."""
    parts = encoded[1]
    actual = len(parts[0]) if len(parts) == 1 else size(encoded)
    if actual > limit_bytes:
        raise PayloadTooLarge(
            f"{what} has {actual:,} bytes, but the limit is {limit_bytes >> 20} MiB ({limit_bytes:,} bytes); "
            "store the data elsewhere and pass a reference"
        )
    return encoded
