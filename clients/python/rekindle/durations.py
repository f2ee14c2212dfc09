"""Converts a duration, given as seconds, a `timedelta` or text such as "1h 30m", to seconds or milliseconds."""

from __future__ import annotations

import math
import re
from datetime import timedelta

Duration = float | timedelta | str

_UNITS = {
    name: length
    for names, length in [
        ("ns nsec nanos nanosecond nanoseconds", 1e-9),
        ("us \u00b5s \u03bcs usec microsecond microseconds", 1e-6),
        ("ms msec msecs millis millisecond milliseconds", 1e-3),
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3600),
        ("d day days", 86400),
        ("w wk wks week weeks", 604800),
        ("month months", 2630016),
        ("y yr yrs year years", 31557600),
    ]
    for name in names.split()
}
_PART = r"([0-9]+(?:\.[0-9]+)?)\s*([a-zA-Z\u00b5\u03bc]+)\s*"


def seconds(duration: Duration) -> float:
    """Converts a duration to seconds, which may be negative.

    Raises:
        ValueError: It is not a finite duration.
    """
    try:
        value = duration.total_seconds() if isinstance(duration, timedelta) else _parse(duration)
    except (KeyError, TypeError, ValueError):
        value = math.nan
    if isinstance(duration, bool) or not math.isfinite(value):
        raise ValueError(f'{duration!r} is not a duration: use seconds, a timedelta, or text such as "30s" or "1h 30m"')
    return value


def milliseconds(duration: Duration, name: str) -> int:
    """Converts the setting `name`, which must not be negative. Rounds up, because 0 often means "none"."""
    value = seconds(duration)
    if not 0 <= value < 1e15:
        raise ValueError(f"`{name}` must be between 0 and 10^15 seconds, but is {duration!r}")
    return math.ceil(round(value * 1000, 6))


def _parse(duration: float | str) -> float:
    if not isinstance(duration, str):
        return float(duration)
    if re.fullmatch(f"(?:{_PART})+", duration.strip()):
        parts = re.findall(_PART, duration)
        # A lone capital M could mean minutes or months.
        return sum(float(number) * _UNITS[unit if unit == "M" else unit.lower()] for number, unit in parts)
    if not duration.strip().isascii() or duration.strip().startswith("-"):
        raise ValueError(duration)
    return float(duration)
