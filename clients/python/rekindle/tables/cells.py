"""Reads numbers, dates and truth values as people and spreadsheets write them.

A function that returns a dict gives the possible readings of a text, by convention.
"""

from __future__ import annotations

import contextlib
import re
import unicodedata
from datetime import datetime, time
from decimal import Decimal

TRUTH = {
    **dict.fromkeys(("true", "t", "yes", "y", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "0"), False),
}

_NUMBERS = {
    mark: re.compile(rf"[-+]?(?=[{mark}]?\d)(\d*|[1-9]\d{{0,2}}([{group} ']\d{{3}})+)([{mark}]\d*)?([eE][-+]?\d{{1,3}})?")
    for mark, group in (".,", ",.")
}
_SIGNS = str.maketrans("\u2212\u2019\u00a0\u202f\u2009\uff0e\uff0c\uff0d", "-'   .,-")
_DATES = {
    "day": ("%d/%m/%Y", "%d-%m-%Y"),
    "month": ("%m/%d/%Y", "%m-%d-%Y"),
    "": ("%d.%m.%Y", "%Y/%m/%d", "%Y-%m-%d", "%d %b %Y", "%d-%b-%Y", "%d %B %Y", "%b %d, %Y", "%B %d, %Y"),
}
_CLOCK = re.compile(r"(?:^|,? |T)(\d{1,2})(:\d\d[\d:.+-]*?) ?([AP]M)?$", re.IGNORECASE)


def numbers(text: str) -> dict[str, Decimal]:
    """By decimal mark. `1,234` has two readings."""
    text = text.translate(_SIGNS)
    if text.startswith("(") and text.endswith(")"):
        text = "-" + text[1:-1]
    elif text.endswith("-"):
        text = "-" + text[:-1]
    marks = [mark for mark, pattern in _NUMBERS.items() if pattern.fullmatch(text)]
    return {mark: Decimal(re.sub(rf"[^\deE{mark}+-]", "", text).replace(",", ".")) for mark in marks}


def moments(text: str) -> dict[str, datetime]:
    """By the part that comes first. `01/02/2024` has two readings."""
    text = text.replace("Z", "+00:00")
    with contextlib.suppress(ValueError):
        return dict.fromkeys(("day", "month"), datetime.fromisoformat(text))
    readings: dict[str, datetime] = {}
    day = _CLOCK.sub("", text)
    for first, formats in _DATES.items():
        # `strptime` caches only five formats, so most are ruled out by their separators.
        for format in (format for format in formats if format[2] in day):
            with contextlib.suppress(ValueError):
                moment = datetime.combine(datetime.strptime(day, format), clock(text[len(day) :] or "0:00"))
                readings |= dict.fromkeys([first] if first else ["day", "month"], moment)
    return readings


def formatted_moment(text: str, format: str) -> datetime:
    """Reads a date in this format, which a time of day may follow, or in ISO format. Raises `ValueError` otherwise."""
    with contextlib.suppress(ValueError):
        return datetime.strptime(text, format)
    day = _CLOCK.sub("", text)
    with contextlib.suppress(ValueError):
        return datetime.combine(datetime.strptime(day, format), clock(text[len(day) :]))
    return datetime.fromisoformat(text)


def clock(text: str) -> time:
    """Reads a time of day, or raises `ValueError`."""
    if (parts := _CLOCK.match(text)) is None:
        return time.fromisoformat(text)
    hour = int(parts[1]) % 12 + 12 * (parts[3].upper() == "PM") if parts[3] else int(parts[1])
    return time.fromisoformat(f"{hour:02}{parts[2]}")


def column_key(name: str) -> str:
    """Equal for `Order ID` and `order_id`."""
    return re.sub(r"[\s_-]", "", unicodedata.normalize("NFKC", name).casefold())


def bare_key(name: str) -> str:
    """Also equal for `Discount (%)` and `discount`."""
    key = column_key(name)
    return "".join(character for character in key if unicodedata.category(character)[0] not in "PS") or key
