"""Carries the zones of times through JSON, whose text has only their offsets.

The zones travel in a parameter of the content type, which other programs ignore: one entry for each string of the document
that looks like a time, in a list that repeats. Where there is no content type, or no space in it, a zone follows its time as in RFC 9557:
`2027-03-13T09:00:00-05:00[America/New_York]`. Any program may write that form.

Other programs see that form in a schedule's input, a heartbeat, and a value that mixes more than about five zones. A
zone without an IANA name whose offset varies, such as one of `dateutil`, does not decode.
"""

from __future__ import annotations

import base64
import itertools
import re
import zlib
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from datetime import datetime, time, timezone
from typing import Annotated, Any, NamedTuple, TypeVar

from ..errors import PayloadError
from .envelope import Body

_PARAMETER = ";zones="
_CONTENT_TYPE_BYTES = 256
_TIME = re.compile(r"((?:\d{4}-\d\d-\d\d[T ])?\d\d:\d\d[\d:.+Z-]*)(?:\[!?([A-Za-z][\w/+-]*)\])?")
_INLINE = re.compile(rb'\[(?<=[\dZ]\[)!?[A-Za-z][\w/+\\-]*\]"')
_UNNAMED = "?"
"""A zone whose offset varies, and that has no IANA name."""
_UNNAMED_PROBLEM = "the zone of the time {} has no name, so its rules would be lost: use `zoneinfo.ZoneInfo`, or convert the time to UTC"

Moment = TypeVar("Moment", datetime, time)

KEEP = object()
Kept = Annotated[Any, KEEP]
"""Like `Any`, but a time with a zone is decoded. It is for values that the SDK only passes on."""


class Zoned(str):
    """The text of a time while it is encoded."""

    zone: str


class _Mark(NamedTuple):
    text: str
    """Keeps its identity in use."""
    bare: str
    zone: str
    is_inline: bool


_marks: ContextVar[dict[int, _Mark] | None] = ContextVar("rekindle_zones", default=None)
"""The zoned times of the value that is being converted, by the identity of their strings."""


def text_of(moment: datetime | time) -> str:
    """The ISO form, which is `Zoned` unless the offset says everything."""
    zone = moment.tzinfo
    if zone is None or type(zone) is timezone:
        return moment.isoformat()
    packages = {base.__module__.partition(".")[0] for base in type(zone).__mro__}
    # pytz gives each time a fixed offset, which arithmetic keeps.
    if "pytz" in packages or zone.utcoffset(None) is not None:
        return moment.isoformat()
    text = Zoned(moment.isoformat())
    text.zone = ("zoneinfo" in packages and getattr(zone, "key", None)) or _UNNAMED
    return text


def parameter(content_type: str, document: Any) -> str | None:
    """What follows the content type of a document with `Zoned` strings, or None if it is too long."""
    names = "".join(f"{text.zone}," if type(text) is Zoned else "," for text in _times(document))
    period = names[: (names * 2).find(names, 1)]
    added = _PARAMETER + base64.urlsafe_b64encode(zlib.compress(period[:-1].encode())).decode()
    return added if len(content_type + added) <= _CONTENT_TYPE_BYTES else None


def inline(document: Any) -> Any:
    """Appends its zone to each `Zoned` string."""

    def append(text: str) -> str:
        if type(text) is Zoned and text.zone == _UNNAMED:
            raise PayloadError(_UNNAMED_PROBLEM.format(text))
        return f"{text}[{text.zone}]" if type(text) is Zoned else text

    return _map_times(append, document)


def without_parameter(content_type: str) -> str:
    """The content type of the same body without its zones."""
    return content_type.partition(_PARAMETER)[0]


def are_in(content_type: str, body: Body) -> bool:
    """Whether a payload may have zones."""
    return _PARAMETER in content_type or (content_type != "application/octet-stream" and _INLINE.search(body) is not None)


def convert(function: Callable[[Any, Any], Any], content_type: str, value: Any, annotation: Any) -> Any:
    """Calls `function` with a copy of the parsed payload, for whose strings `moment` and `validate` know the zones."""
    packed = content_type.partition(_PARAMETER)[2]
    try:
        names = itertools.cycle(zlib.decompress(base64.urlsafe_b64decode(packed)).decode().split(",") if packed else ())
    except (ValueError, zlib.error):
        raise PayloadError(f"malformed content type {content_type}") from None
    marks: dict[int, _Mark] = {}

    def mark(text: str) -> str:
        bare, _, suffix = text.partition("[")
        if zone := next(names, "") or suffix.strip("!]"):
            # The parser shares equal keys, which may have different zones.
            text = text[:1] + text[1:]
            marks[id(text)] = _Mark(text, bare if suffix else text, zone, bool(suffix))
        return text

    token = _marks.set(marks)
    try:
        return function(_map_times(mark, value), annotation)
    finally:
        _marks.reset(token)


def moment(cls: type[Moment], text: str) -> Moment:
    """Parses a time, with its zone if it has one.

    Raises:
        PayloadError: The zone cannot be restored.
    """
    mark = _mark_of(text)
    parsed = cls.fromisoformat((text if mark is None else mark.bare).replace("Z", "+00:00"))
    if mark is None:
        return parsed
    if mark.zone == _UNNAMED:
        raise PayloadError(_UNNAMED_PROBLEM.format(text))
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    try:
        zone = ZoneInfo(mark.zone)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        raise PayloadError(f"this host does not know the time zone `{mark.zone}`: check the name, or install `tzdata`") from None
    # The offset tells the two times apart that a change of the clocks gives the same reading.
    for fold in (0, 1):
        candidate = parsed.replace(tzinfo=zone, fold=fold)
        if parsed.tzinfo is None or candidate.utcoffset() == parsed.utcoffset():
            return candidate
    return parsed.astimezone(zone) if isinstance(parsed, datetime) else parsed.replace(tzinfo=zone)


def restore(value: Any) -> Any:
    """Decodes a `Kept` value."""

    def keep(text: str) -> Any:
        mark = _mark_of(text)
        return text if mark is None or mark.is_inline or mark.zone == _UNNAMED else _parse(text)

    return _map_times(keep, value) if _marks.get() else value


def validate(validator: Callable[[Any], Any], dump: Callable[[Any], Any], value: Any) -> Any:
    """Calls a pydantic validator so that its times get their zones. Only a first call shows which strings it parses."""
    if not (marks := _marks.get()):
        return validator(value)
    first = validator(_map_times(lambda text: marks[id(text)].bare if id(text) in marks else text, value))
    unparsed = {id(text) for text in _times(dump(first))}
    zoned = _map_times(lambda text: _parse(text) if id(text) in marks and id(marks[id(text)].bare) not in unparsed else text, value)
    try:
        return validator(zoned)
    except (ValueError, TypeError, AttributeError):
        # The app's own validator reads the text, and so decides about the zone.
        return first


def _mark_of(text: str) -> _Mark | None:
    return (_marks.get() or {}).get(id(text))


def _parse(text: str) -> datetime | time:
    return moment(time, text) if text[2] == ":" else moment(datetime, text)


def _times(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        if _TIME.fullmatch(value):
            yield value
    elif isinstance(value, dict | list | tuple | set | frozenset):
        for item in value.items() if isinstance(value, dict) else value:
            yield from _times(item)


def _map_times(function: Callable[[str], Any], value: Any) -> Any:
    """Visits the strings in the order of `_times`."""
    if isinstance(value, str):
        return function(value) if _TIME.fullmatch(value) else value
    if type(value) is list:
        return [_map_times(function, item) for item in value]
    if type(value) is dict:
        return {_map_times(function, key): _map_times(function, item) for key, item in value.items()}
    return value
