"""Decodes the payloads that a role receives, and stops a replay that reads one differently than the first run did.

A role stores one memo when it first decodes by a type. After that, a first decoding leaves a memo only if it refuses a
payload, ignores a key or gives a field its default, so a replay that finds none knows that none of that happened.
Without the first memo, an earlier release has run the role. The replay then counts as the first decoding.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from enum import Enum
from itertools import count, takewhile
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn
from zlib import crc32

from ... import codecs
from ...codecs import Body, annotated, enums, plain, shapes
from ...codecs.fields import ClassChanged, FieldLost
from ...codecs.shapes import Shape
from ...errors import PayloadError, printable
from ...masking import CREDENTIAL
from . import defaults, places
from .memos import ACCEPTED
from .scope import current_run

if TYPE_CHECKING:
    from .run import RoleRun

INPUT = "the input"

_PREFIX = "read/"
_COMPLETE = "read"
_MISTYPED = "mistyped/"
"""A dispute with such a key pauses the session at once."""
_DECLARED = "input/fields"
"""In the trial of a session that has not run: the fields of the type for which its input was sent."""
_UNKNOWN = "?"
"""Stands for the fields that a class had before the role noted them."""
_ENTRY_BYTES = 32
_MAX_BYTES = 48 << 10
"""Beyond this share of a role's memos, payloads of a kind that needs more are no longer checked."""
_MAX_VALUE_BYTES = 4096
_MAX_NAMES = 500
_WAITS = frozenset(("signal", "request", "callback"))


class Signal(NamedTuple):
    """Identifies a signal, request or callback."""

    name: str
    number: int
    has_reply: bool
    """Its sender learns of a refusal."""


def decode(run: RoleRun, what: str, content_type: str, body: Body, annotation: Any, signal: Signal | None = None) -> Any:
    """Like `codecs.decode`. `what` names the payload.

    Raises:
        PayloadError: It does not decode, and never has.
    """
    identity = "" if signal is None else str(signal.number)
    try:
        value = document = plain.parse(content_type, body)
        if annotation is not None:
            value = annotated.convert_payload(document, annotation, content_type, body)
    except PayloadError as error:
        is_discarded = signal is not None and not signal.has_reply and _hold(run, what, signal, body, error)
        refuse(run, what, body, error, not is_discarded and _must_decode(run, what, signal), identity)
        raise
    if signal is not None and _was_decoded(run, what) and run.memos.get(_refusal_key(what, body, identity)) is not None:
        raise PayloadError("it did not fit the type that the role expected when it arrived")
    is_typed_message = signal is None and what != INPUT and annotation is not None and content_type in (codecs.JSON, codecs.JSON + CREDENTIAL)
    if is_typed_message and run.memos.get(_refusal_key(what, body, identity)) is not None:
        # Release 0.6 refused 3.0 for an `int`. A role that has refused such a message does so until its session ends.
        annotated.convert_without_whole_floats(document, annotation, body)
    found = shapes.find(document, value, annotation)
    if what == INPUT and not found and enums.classes(annotation) == ():
        return value
    is_complete = _is_complete(run)
    is_older = not is_complete and _was_decoded(run, what)
    for shape in sorted(found):
        if shape.ignored or shape.defaulted or is_older:
            _compare(run, what, shape, signal)
    for member in enums.members(value, annotation):
        _compare_member(run, what, member)
    if not (is_complete or is_older) and (found or what != INPUT):
        run.memos.put(_COMPLETE, "", lasting=True)
    if (what == INPUT or signal is not None) and any(shape.has_generated for shape in found):
        _keep_defaults(run, what, f"default/{crc32(body):x}/{identity}", value, found)
    return value


def note_types(run: RoleRun) -> None:
    """Records the numbers and fields that a signal may have, because it can arrive before the role waits for it."""
    for cls in enums.named_beside(run.role.function, _WAITS) if run.rules.guards_edits else ():
        if not issubclass(cls, Enum):
            _note_fields(run, cls, is_late=run.cursor.has_past or run.progress.is_restored)
        elif (numbers := enums.numbers(cls)) and run.memos.get(key := _numbers_key(cls)) is None:
            if len(text := json.dumps(numbers)) <= _MAX_VALUE_BYTES:
                _remember(run, f"the enum `{cls.__name__}`", key, text)


def _note_fields(run: RoleRun, cls: type, is_late: bool = False) -> None:
    """Each version of the class leaves a memo."""
    prefix, keys = _fields_prefix(cls.__name__), _digests(shapes.keys(cls))
    if run.memos.get(key := prefix + _digest(keys)) is None:
        _remember(run, f"the class `{cls.__name__}`", key, _UNKNOWN if is_late and not run.memos.with_prefix(prefix) else keys)


def _fields_prefix(name: str) -> str:
    return f"{_PREFIX}fields/{_digest(name)}/"


def expect(run: RoleRun, what: str, annotation: Any) -> None:
    """Stops the role if an enum in the type of a signal has been renumbered since `note_types` or an earlier wait.

    A payload has only the number, so one that was sent meanwhile would silently become another member.
    """
    for cls in enums.mentioned(annotation) or ():
        if not issubclass(cls, Enum):
            _note_fields(run, cls)
            continue
        numbers, prefix = enums.numbers(cls), f"{_PREFIX}{_digest(what)}/{_digest(cls.__name__)}/numbers/"
        key = prefix + _digest(numbers)
        if not numbers or run.memos.get(key) is not None or _is_unchecked(run, what):
            continue
        try:
            for earlier in run.memos.with_prefix(prefix).values() or [run.memos.get(_numbers_key(cls)) or "[]"]:
                enums.check_numbers(cls, json.loads(earlier) if earlier != ACCEPTED else ())
        except ClassChanged as error:
            run.memos.dispute(key)
            stop(run, what, error)
        _remember(run, what, key, json.dumps(numbers))


def decode_message(what: str, content_type: str, body: Body, annotation: Any) -> Any:
    """Like `decode`. A message is decoded on first use, which may be in a step or a thread."""
    run = current_run.get()
    if run is None or run.link.is_closed or not run.is_on_loop():
        return codecs.decode(content_type, body, annotation)
    return decode(run, what, content_type, body, annotation)


def refuse(run: RoleRun, what: str, body: Body, error: PayloadError, is_replayed: bool, identity: str = "") -> None:
    """Notes that a payload does not decode. Stops a replay, unless the first run has had an error too."""
    key = _refusal_key(what, body, identity)
    if run.memos.get(key) is None and not _is_unchecked(run, what):
        if is_replayed:
            if what != INPUT and not isinstance(error, FieldLost):
                run.memos.dispute(key)
            stop(run, what, error)
        _remember(run, what, key, "refused")


def stop(run: RoleRun, what: str, error: PayloadError) -> NoReturn:
    """Stops a replay at recorded data that does not fit the code."""
    if isinstance(error, FieldLost):
        run.memos.dispute(error.key)
    place = places.caller() if run.is_on_loop() and asyncio.current_task() else None
    run.link.stop_replay(printable(f"{place + ': ' if place else ''}{what} no longer decodes as it did: {error}"))


def _hold(run: RoleRun, what: str, signal: Signal, body: Body, error: PayloadError) -> bool:
    """Pauses the session at a signal that has never decoded. Returns whether it is discarded instead."""
    key = f"{_MISTYPED}{signal.number}"
    if run.memos.get(_refusal_key(what, body, str(signal.number))) is not None:
        return False
    if run.memos.get(key) is not None:
        return True
    if run.memos.get(f"{key}/held") is None and _was_decoded(run, what):
        return False
    if run.start.get("stopping"):
        return True
    run.memos.put(f"{key}/held", "", lasting=True)
    run.memos.dispute(key)
    run.link.stop_replay(printable(f"{what} has the wrong type: {error}"))


def _numbers_key(cls: type[Enum]) -> str:
    return f"{_PREFIX}numbers/{_digest((cls.__module__, cls.__qualname__))}"


def _keep_defaults(run: RoleRun, what: str, key: str, value: Any, found: set[Shape]) -> None:
    # The copies of a replicated role start at once, so none could read the memo of another.
    if "replica" in run.start:
        return
    try:
        if not defaults.keep(run, key, value, found, lasting=what == INPUT):
            run.link.warn_once(f"{what} has too many generated defaults: a replay generates some again; send their values")
    except PayloadError as error:
        stop(run, what, error)


def _is_complete(run: RoleRun) -> bool:
    return run.memos.get(_COMPLETE) is not None


def _was_decoded(run: RoleRun, what: str) -> bool:
    """Whether an earlier instance has got past this point, so that its memos are stored."""
    if what == INPUT and (run.progress.is_restored or _is_complete(run)):
        return True
    # A crash may have come between the last answer and its decoding, although another request was waiting.
    follows_wait = run.cursor.follows_wait and not ("recovery" in run.start or run.resources.has_injected_crash)
    return not run.cursor.has_progressed and (follows_wait or not run.recorded.is_repeated(run.progress))


def _must_decode(run: RoleRun, what: str, signal: Signal | None) -> bool:
    if what == INPUT:
        # An input that does not decode ends the role before its first call, and then stops the session.
        if run.start.get("stopping"):
            return run.progress.is_restored or _is_complete(run) or not run.recorded.is_repeated(run.progress)
        return run.cursor.has_past or run.memos.get(_DECLARED) is not None or _was_decoded(run, what)
    if not _was_decoded(run, what):
        return False
    if _is_complete(run):
        return True
    # A role that has skipped a signal has waited for another of that name.
    return signal is not None and not run.start.get("stopping") and not run.recorded.may_await(f"signal/{signal.name}")


def _compare(run: RoleRun, what: str, shape: Shape, signal: Signal | None) -> None:
    """Each version of the code that has been the first to read an object with these keys has left its own memo."""
    key = f"{_PREFIX}{_digest(what)}/{_digest(shape.keys)}"
    readings = [str(it) for it in takewhile(bool, (run.memos.get(f"{key}/{number}") for number in count()))]
    own = f"{_digests(shape.ignored)}/{_digests(shape.defaulted)}"
    if own in readings or _is_unchecked(run, what):
        return
    if _was_decoded(run, what):
        losses = [_loss(shape, reading) for reading in readings or ["/"]]
        loss = losses[0] if all(losses) else None
        if readings or _is_complete(run):
            if loss is not None and run.memos.get(loss.key) is None:
                stop(run, what, loss)
            return
        if loss is not None:
            run.link.warn_once(
                f"{what} is unchecked, because an earlier release has recorded it: `{shape.name}` ignores "
                f"`{shape.ignored[0]}` and gives `{shape.defaulted[0]}` its default, which is wrong if that is a rename"
            )
    elif shape.ignored and shape.defaulted:
        _check_first_reading(run, what, shape, signal)
    is_small = len(shape.ignored) + len(shape.defaulted) <= _MAX_NAMES
    _remember(run, what, f"{key}/{len(readings)}", own if is_small else None)


def _compare_member(run: RoleRun, what: str, member: Enum) -> None:
    """A payload has only the value of an enum. Each name that a first decoding has given it has a memo."""
    try:
        encoded = plain.encode(member)
    except PayloadError:
        # No payload can have this value, so it is a default.
        return
    key = f"{_PREFIX}{_digest(what)}/{_digest((type(member).__name__, encoded))}"
    readings = [json.loads(str(it)) for it in takewhile(bool, (run.memos.get(f"{key}/{number}") for number in count()))]
    consent = f"{key}/{_digest(member.name)}/accepted"
    if any(names[0] == member.name for names in readings) or run.memos.get(consent) or _is_unchecked(run, what):
        return
    if readings and _was_decoded(run, what):
        try:
            enums.check(member, readings[-1])
        except ClassChanged as error:
            run.memos.dispute(consent)
            stop(run, what, error)
    _remember(run, what, f"{key}/{len(readings)}", json.dumps(enums.names(member)))


def _check_first_reading(run: RoleRun, what: str, shape: Shape, signal: Signal | None) -> None:
    """The payload may have been sent before a rename, and have waited since."""
    declared = json.loads(run.memos.get(_DECLARED) or "[]") if what == INPUT else []
    lost = [key for key in shape.ignored if key in declared]
    added = [name for name in shape.defaulted if name not in declared]
    if lost and added:
        stop(run, what, FieldLost(shape.name, lost, added))
    earlier = set(" ".join(run.memos.with_prefix(_fields_prefix(shape.name)).values()).split()) if signal else set()
    may_be_any = _UNKNOWN in earlier and signal is not None and signal.name != "callback"
    if may_be_any or not earlier.isdisjoint(_digests(shape.ignored).split()):
        loss = FieldLost(shape.name, shape.ignored, shape.defaulted)
        if run.memos.get(loss.key) is None:
            run.memos.put(_COMPLETE, "", lasting=True)
            stop(run, what, loss)
    run.link.warn_once(
        printable(
            f"{what} has an unknown field: `{shape.name}` ignores `{shape.ignored[0]}` and gives "
            f"`{shape.defaulted[0]}` its default, which is wrong if that is a rename"
        )
    )


def _loss(shape: Shape, reading: str) -> FieldLost | None:
    ignored, _, defaulted = reading.partition("/")
    lost = [key for key in shape.ignored if _digests([key]) not in ignored.split()]
    added = [name for name in shape.defaulted if _digests([name]) not in defaulted.split()]
    return FieldLost(shape.name, lost, added) if lost and added else None


def _remember(run: RoleRun, what: str, key: str, value: str | None) -> None:
    size = sum(_ENTRY_BYTES + len(its) + len(text) for its, text in run.memos.with_prefix(_PREFIX).items())
    if value is None or len(value) > _MAX_VALUE_BYTES or size > _MAX_BYTES:
        key, value = _unchecked_key(what), "unchecked"
        run.link.warn_once(f"{what} has had too many different shapes: a replay no longer checks how it decodes")
    run.memos.put(key, value, lasting=True)


def _is_unchecked(run: RoleRun, what: str) -> bool:
    return run.memos.get(_unchecked_key(what)) is not None


def _unchecked_key(what: str) -> str:
    """There are 256 such keys, however many names a role uses."""
    return _PREFIX + _digest(what)[:2]


def _refusal_key(what: str, body: Body, identity: str) -> str:
    return f"{_PREFIX}{_digest(what)}/refused/{crc32(body):x}/{identity}"


def _digests(names: Iterable[str]) -> str:
    return " ".join(_digest(name)[:6] for name in names)


def _digest(value: object) -> str:
    return f"{crc32(ascii(value).encode()):08x}"
