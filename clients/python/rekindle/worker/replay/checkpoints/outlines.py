"""Describes a function by digests of its statements, so that a statement which a checkpoint names can be found again after an edit."""

from __future__ import annotations

import ast
import warnings
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from functools import cached_property, lru_cache
from zlib import crc32

from .... import source_files
from ....codecs.functions import syntax

_Definition = ast.FunctionDef | ast.AsyncFunctionDef
_BLOCKS = (ast.stmt, ast.ExceptHandler, ast.match_case)
_SHAPE_DIGITS = 4


class Function:
    """A function of the running code. A compound statement counts as its header, followed by its inner statements."""

    def __init__(self, node: _Definition) -> None:
        self.node = node
        self.statements = list(_statements(node))

    @cached_property
    def outline(self) -> str:
        """A word for each statement: a digest of what it calls, and one of its syntax."""
        return " ".join(map(_word, self.statements))

    def index(self, line: int) -> int:
        """The index of the statement that has a line."""
        return max((at for at, statement in enumerate(self.statements) if statement.lineno <= line), default=0)


@lru_cache(maxsize=256)
def parse(source: str) -> ast.Module | None:
    """Returns None if there is no valid source."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            return ast.parse(source) if source else None
    except (SyntaxError, ValueError):
        return None


def functions(file: str) -> list[Function]:
    """Those of a file, outermost first."""
    return _functions(source_files.text(file))


def function_at(file: str, line: int) -> Function | None:
    """The innermost function around a line. A lambda or comprehension is part of its statement."""
    return _function_at(source_files.text(file), line)


def expressions(statement: ast.stmt) -> Iterator[ast.AST]:
    """The nodes of a statement, without those of its inner statements."""
    return (node for child in _header(statement) for node in ast.walk(child))


def name_of(node: ast.AST) -> str:
    """The last name of `variable` or `object.attribute`, and otherwise an empty string."""
    return node.attr if isinstance(node, ast.Attribute) else node.id if isinstance(node, ast.Name) else ""


@lru_cache(maxsize=256)
def align(old: str, new: str) -> dict[int, int]:
    """Pairs the statements of two outlines: first the equal ones, and then those that call the same functions."""
    before, after = old.split(), new.split()
    pairs: dict[int, int] = {}
    _pair_in_order(before, after, pairs)
    changes = SequenceMatcher(None, before, after, autojunk=False).get_opcodes()
    for kind, first, end, new_first, new_end in changes:
        if kind == "equal":
            _pair_in_order(before, after, pairs, slice(first, end), slice(new_first, new_end))
    for _, first, end, new_first, new_end in changes:
        _pair_in_order(_shapes(old), _shapes(new), pairs, slice(first, end), slice(new_first, new_end))
    _pair_in_order(_shapes(old), _shapes(new), pairs)
    return pairs


def _pair_in_order(
    before: Sequence[str], after: Sequence[str], pairs: dict[int, int], old: slice = slice(None), new: slice = slice(None)
) -> None:
    """Pairs the remaining occurrences of each word that both sides have equally often."""
    taken = set(pairs.values())
    occurrences: dict[str, tuple[list[int], list[int]]] = {}
    for at in range(len(before))[old]:
        if at not in pairs:
            occurrences.setdefault(before[at], ([], []))[0].append(at)
    for at in range(len(after))[new]:
        if at not in taken and after[at] in occurrences:
            occurrences[after[at]][1].append(at)
    for earlier, later in occurrences.values():
        if len(earlier) == len(later):
            pairs.update(zip(earlier, later, strict=True))


def _shapes(outline: str) -> list[str]:
    return [word[:_SHAPE_DIGITS] for word in outline.split()]


@lru_cache(maxsize=256)
def _functions(source: str) -> list[Function]:
    tree = parse(source)
    return [Function(node) for node in ast.walk(tree) if isinstance(node, _Definition)] if tree else []


@lru_cache(maxsize=4096)
def _function_at(source: str, line: int) -> Function | None:
    around = (it for it in reversed(_functions(source)) if it.node.body[0].lineno <= line <= (it.node.end_lineno or 0))
    return next(around, None)


def _statements(node: ast.AST) -> Iterator[ast.stmt]:
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.stmt):
            yield child
        if isinstance(child, _BLOCKS) and not isinstance(child, _Definition | ast.ClassDef):
            yield from _statements(child)


def _header(statement: ast.stmt) -> list[ast.AST]:
    annotation = getattr(statement, "annotation", None)
    return [it for it in ast.iter_child_nodes(statement) if not isinstance(it, _BLOCKS) and it is not annotation]


def _word(statement: ast.stmt) -> str:
    called = {name_of(node.func) for node in expressions(statement) if isinstance(node, ast.Call)}
    shape = ["checkpoint"] if "checkpoint" in called else sorted(called)
    return _digest(shape)[:_SHAPE_DIGITS] + _digest(syntax(_header(statement)))[:5]


def _digest(value: object) -> str:
    return f"{crc32(ascii(value).encode()):08x}"
