"""Defines `Retry`, the retry policy of a step, and `RetryAfter`, the exception by which a step sets the delay of its next attempt."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Iterable
from datetime import datetime, timezone
from typing import Literal

from .durations import Duration, seconds
from .errors import RekindleError, leaves, terminal_error

_MAX_DELAY_MS = 1 << 50
_MAX_ATTEMPTS = (1 << 32) - 1
_EMPTY_HEADER_SECONDS = 1.0
_MIN_UNIX_TIME = 1e9
"""Some providers send a Unix time. As a delay, it would be more than thirty years."""


class RetryAfter(RekindleError):
    """Raise this in a step to have it attempted again after `delay`, under the same idempotency key.

    The delay replaces the wait of the step's `Retry`, and the attempt counts against its `attempts`. A step without
    `retry=` gets ten attempts.

    Args:
        delay: A duration, an aware `datetime`, or the value of a `Retry-After` header.
        message: Why the step has failed.

    Attributes:
        retry_after: The delay in seconds.
    """

    code = "RETRY_AFTER"

    def __init__(self, delay: Duration | datetime, message: str = "") -> None:
        self.retry_after = max(0.0, _seconds_until(delay))
        super().__init__(message or f"the step asks for a retry in {self.retry_after:g} s")


def _from_header(text: str) -> Duration | datetime:
    """HTTP clients join the values of a repeated header with commas, which also follow the weekday of a date."""
    from email.utils import parsedate_to_datetime

    with contextlib.suppress(ValueError):
        date = parsedate_to_datetime(text)
        return date.replace(tzinfo=date.tzinfo or timezone.utc)
    with contextlib.suppress(ValueError):
        if (date := datetime.fromisoformat(text.replace("Z", "+00:00"))).tzinfo:
            return date
    with contextlib.suppress(ValueError):
        number = max(map(float, text.split(", "))) if text.strip() else _EMPTY_HEADER_SECONDS
        if number >= _MIN_UNIX_TIME * 1000:
            number /= 1000
        return number - time.time() if number >= _MIN_UNIX_TIME else number
    return text


def _seconds_until(delay: Duration | datetime) -> float:
    if isinstance(delay, str):
        delay = _from_header(delay)
    if not isinstance(delay, datetime):
        return seconds(delay)
    if delay.utcoffset() is None:
        raise ValueError(f"`RetryAfter` needs a time zone for {delay}: set `tzinfo`")
    return (delay - datetime.now(timezone.utc)).total_seconds()


def requested_delay_ms(error: BaseException) -> int | None:
    """The delay of a `RetryAfter`, or the longest one inside the exception group of a `TaskGroup`."""
    delays = [leaf.retry_after for leaf in leaves(error) if isinstance(leaf, RetryAfter)]
    return math.ceil(min(round(max(delays) * 1000, 6), _MAX_DELAY_MS)) if delays else None


class Retry:
    """When and how often a step is attempted again. The waits between attempts are durable timers.

    Args:
        on: The exception types to retry, or a predicate. `TerminalError` is never retried, and `RetryAfter` always.
        attempts: The most attempts, including the first; None for no limit.
        initial: The wait after the first attempt.
        max: The longest wait.
        factor: Multiplies the wait after each attempt.
        jitter: Lengthens each wait by a random part of up to a half, so that sessions which fail together do not retry
            together, but never beyond `max`. A constant wait, whose `initial` reaches `max`, is up to a tenth longer. The
            test kit waits without jitter.
        then: What follows the last attempt. "raise" gives the error to the caller. "pause" pauses the session inside the
            step, so no `finally` block has run. A resume makes as many attempts again, and a repair can supply the result.
    """

    __slots__ = ("attempts", "factor", "initial", "jitter", "max", "on", "then")

    def __init__(
        self,
        on: type[BaseException] | Iterable[type[BaseException]] | Callable[[Exception], bool] = Exception,
        attempts: int | None = 10,
        initial: Duration = 0.1,
        max: Duration = 60.0,
        factor: float = 2.0,
        *,
        jitter: bool = True,
        then: Literal["raise", "pause"] = "raise",
    ) -> None:
        self.on: tuple[type[BaseException], ...] | Callable[[Exception], bool]
        if isinstance(on, type):
            self.on = (on,)
        else:
            self.on = on if callable(on) else tuple(on)
        if isinstance(self.on, tuple) and not all(
            isinstance(t, type) and issubclass(t, BaseException) for t in self.on
        ):
            raise ValueError(f"Retry: `on` must be exception types or a predicate, but is {on!r}")
        self.attempts = attempts
        self.initial = seconds(initial)
        self.max = seconds(max)
        self.factor = factor
        self.jitter = jitter
        self.then = then
        if then not in ("raise", "pause") or (then == "pause" and attempts is None):
            raise ValueError(f'Retry: `then` must be "raise", or "pause" with a number of `attempts`, but is {then!r}')
        if (attempts is not None and attempts < 1) or factor < 1 or self.initial < 0 or self.max < 0:
            raise ValueError(
                "Retry: `attempts` and `factor` must be at least 1, and `initial` and `max` must not be negative"
            )

    def allows(self, error: BaseException, attempt: int) -> bool:
        """Whether another attempt follows after number `attempt`, counted from 1, raised `error`."""
        if not isinstance(error, Exception) or terminal_error(error) is not None:
            return False
        if self.attempts is not None and attempt >= self.attempts and self.then == "raise":
            return False
        if requested_delay_ms(error) is not None:
            return True
        return isinstance(error, self.on) if isinstance(self.on, tuple) else bool(self.on(error))

    def _describe_backoff(self, may_jitter: bool) -> str:
        """The JSON from which the agent computes the waits."""
        initial_ms, max_ms, factor = (float(min(it, _MAX_DELAY_MS)) for it in (self.initial * 1000, self.max * 1000, self.factor))
        # An earlier release may have recorded this policy.
        jitter = "true" if may_jitter and getattr(self, "jitter", False) else "false"
        pause = f',"pause_after":{int(min(self.attempts or 1, _MAX_ATTEMPTS))}' if self.then == "pause" else ""
        return f'{{"initial_ms":{initial_ms},"max_ms":{max_ms},"factor":{factor},"jitter":{jitter}{pause}}}'

    def _note_retry(self, error: BaseException) -> int:
        """Tells a subclass the recorded exception that is retried. Returns the least wait that it asks for, in milliseconds."""
        return 0

    def __repr__(self) -> str:
        names = [name for name in self.__slots__ if name != "then" or self.then != "raise"]
        return f"Retry({', '.join(f'{name}={getattr(self, name)!r}' for name in names)})"


ON_REQUEST = Retry(on=())
"""The policy of a step without `retry=`, which retries only `RetryAfter`."""
