"""Decides whether a pattern of a `match` statement fits a value that the lint knows, and binds the pattern's captures."""

from __future__ import annotations

import ast
from collections.abc import Iterable

from ..message import Message
from . import attributes, expressions, operators
from .frames import Frame
from .paths import Path
from .sources import bound_names
from .values import UNKNOWN, Instance, Known, Received, Value, object_of, sequence


def match(frame: Frame, pattern: ast.pattern, path: Path, subject: Value) -> tuple[Path, bool | None]:
    """Returns the path with the pattern's captures, and whether the pattern matches, if that is known."""
    match pattern:
        case ast.MatchValue():
            outcomes = expressions.evaluate(frame, pattern.value, path)
            value = outcomes[0][1] if len(outcomes) == 1 else UNKNOWN
            frame.walk.comparisons.note(frame.place(pattern), frame.walk.role, subject, [value])
            return path, operators.equal(subject, value)
        case ast.MatchSingleton():
            return path, operators.equal(subject, Known(pattern.value))
        case ast.MatchAs():
            path, result = match(frame, pattern.pattern, path, subject) if pattern.pattern else (path, True)
            return frame.write(path, pattern.name, subject) if pattern.name else path, result
        case ast.MatchOr():
            options = [match(frame, option, path, subject) for option in pattern.patterns]
            possible = [option for option in options if option[1] is not False]
            if len(possible) < 2 or possible[0][1]:
                return possible[0] if possible else (path, False)
        case ast.MatchSequence() if not any(isinstance(part, ast.MatchStar) for part in pattern.patterns):
            items = sequence(subject)
            if items is not None and len(items) == len(pattern.patterns):
                return _all(frame, path, zip(pattern.patterns, items, strict=True))
        case ast.MatchClass() if isinstance(subject, Received | Instance):
            classes = [object_of(value) for _, value in expressions.evaluate(frame, pattern.cls, path)]
            actual = subject.cls if isinstance(subject, Instance) else Message
            if len(classes) == 1 and isinstance(classes[0], type):
                if classes[0] not in actual.__mro__:
                    return path, False
                names = [*getattr(classes[0], "__match_args__", ())[: len(pattern.patterns)], *pattern.kwd_attrs]
                values = [attributes.read(frame, frame.place(pattern), path, subject, name) for name in names]
                return _all(frame, path, zip([*pattern.patterns, *pattern.kwd_patterns], values, strict=False))
    for name in (name for part in ast.walk(pattern) for name in bound_names(part)):
        path = frame.write(path, name, frame.release(pattern, [subject]))
    return path, None


def _all(frame: Frame, path: Path, pairs: Iterable[tuple[ast.pattern, Value]]) -> tuple[Path, bool | None]:
    results = []
    for pattern, value in pairs:
        path, result = match(frame, pattern, path, value)
        results.append(result)
    return path, False if False in results else None if None in results else True
