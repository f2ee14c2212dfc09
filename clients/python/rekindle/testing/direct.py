"""Defines `step_context`, which lets a test call a step's function without a session, under a fixed idempotency key, attempt and labels."""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import Iterator, Mapping

from ..session_labels import check_labels
from ..worker.steps import DirectCall, direct_call


@contextlib.contextmanager
def step_context(
    idempotency_key: str | None = None, *, attempt: int = 1, labels: Mapping[str, object] | None = None
) -> Iterator[str]:
    """Fixes `rekindle.idempotency_key()`, `step_attempt()` and `labels()`, and yields the key, which is random by default.

    A second call of a function in the block is thus like the repeat of its step after a crash.
    """
    key = idempotency_key or str(uuid.uuid4())
    token = direct_call.set(DirectCall(key, attempt, may_repeat=True, labels=tuple(check_labels(labels).items())))
    try:
        yield key
    finally:
        direct_call.reset(token)
