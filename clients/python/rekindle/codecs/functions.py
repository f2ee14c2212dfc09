"""Encodes a lambda or nested function, such as a compensation, as its place in the source code and its captured values, so that another
process can rebuild it.

A reference holds neither bytecode nor line numbers, so it survives another version of Python and edits around the
function. Stored values name `build` and `unwrap` by this module's path, so they cannot move.

After an edit of its body, a saved function runs the new body if its name is unique in the enclosing function, its
parameters are the same, and it captures no new variable. A lambda has the name of its variable, or of the step in
`ctx.step("name", …, compensate=lambda …)`. Any other change raises `PayloadError`, which names the function.
"""

from __future__ import annotations

import ast
import linecache
import warnings
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property, lru_cache, partial
from hashlib import blake2b
from types import CellType, CodeType, FunctionType
from typing import Any

from ..errors import PayloadError
from .references import module_with, resolve

_Node = ast.Lambda | ast.FunctionDef | ast.AsyncFunctionDef
_LAMBDA = "<lambda>"
_MAX_DECORATORS = 16
_IGNORED_FIELDS = frozenset({"annotation", "returns", "decorator_list", "type_comment", "kind", "ctx"})


@dataclass(eq=False)
class Definition:
    """A function in a source file."""

    node: _Node
    place: str
    """The enclosing functions and classes, and its name. A lambda is named after its variable or its step."""
    ancestors: tuple[ast.AST, ...]
    """From its parent up to the module."""
    is_unique: bool = False
    """The place identifies it, also after an edit of its body."""
    code: CodeType | None = None

    @cached_property
    def digest(self) -> str:
        """Depends on its syntax, but not on layout, comments or annotations."""
        return blake2b(ascii(syntax(self.node)).encode(), digest_size=12).hexdigest()

    @cached_property
    def parameters(self) -> list[str]:
        """The names of its parameters."""
        return [node.arg for node in ast.iter_child_nodes(self.node.args) if isinstance(node, ast.arg)]


def decorator_depth(function: Any) -> int | None:
    """How many decorators lie between a function's name and the function. None if the name does not lead to it."""
    if "<" in function.__qualname__:
        return None
    try:
        target = resolve(f"{function.__module__}:{function.__qualname__}")
    except PayloadError:
        return None
    for depth in range(_MAX_DECORATORS):
        if getattr(target, "__func__", target) is function:
            return depth
        target = getattr(target, "__wrapped__", None)
    return None


def unwrap(name: str) -> Any:
    """Returns the function under the outermost decorator of a top-level function."""
    function = resolve(name)
    return getattr(function, "__wrapped__", function)


def definition_of(function: FunctionType) -> Definition | None:
    """Returns None if the function has no source file, or that file has changed since its import."""
    code = function.__code__
    linecache.lazycache(code.co_filename, function.__globals__)
    return _definition_of(code.co_filename, code)


def describe(function: FunctionType) -> partial[Any]:
    """Returns a call that rebuilds the function, with the current values of its closure.

    Raises:
        PayloadError: Another process could not find it.
    """
    if decorator_depth(function) == 1:
        return partial(unwrap, f"{function.__module__}:{function.__qualname__}")
    definition, code = definition_of(function), function.__code__
    if definition is None or function.__globals__.get("__file__") != code.co_filename:
        raise PayloadError(f"the source of `{function.__qualname__}` is not available: use a top-level function")
    try:
        cells = {name: cell.cell_contents for name, cell in zip(code.co_freevars, function.__closure__ or ())}
    except ValueError:
        raise PayloadError(f"`{function.__qualname__}` uses a variable that has no value yet") from None
    names = ("__defaults__", "__kwdefaults__", "__wrapped__")
    attributes = {name: value for name in names if (value := getattr(function, name, None)) is not None}
    parameters = definition.parameters if definition.is_unique else None
    module = function.__globals__["__name__"]
    return partial(build, module, definition.place, definition.digest, parameters, cells, attributes)


def build(
    module: str, place: str, digest: str, parameters: list[str] | None, cells: dict[str, Any], attributes: dict[str, Any]
) -> FunctionType:
    """The inverse of `describe`. `parameters` is None if other functions had the same place.

    Raises:
        PayloadError: The module has neither the same function, nor an edited one that certainly replaces it.
    """
    variables = vars(module_with(module, place))
    file = variables.get("__file__") or ""
    linecache.lazycache(file, variables)
    definitions = [it for group in _definitions(file).values() for it in group]
    usable = [(it, it.code) for it in definitions if it.code and set(it.code.co_freevars) <= set(cells)]
    usable.sort(key=lambda pair: pair[0].place != place)
    for definition, code in usable:
        is_same = definition.digest == digest and len(code.co_freevars) == len(cells)
        if is_same or (definition.is_unique and (definition.place, definition.parameters) == (place, parameters)):
            closure = tuple(CellType(cells[name]) for name in code.co_freevars)
            function = FunctionType(code, variables, closure=closure)
            for name, value in attributes.items():
                setattr(function, name, value)
            return function
    raise PayloadError(
        f"a recorded call refers to the function `{module}:{place}`, which has been changed or removed; "
        "restore it, or let the session finish on its earlier revision"
    )


@lru_cache(maxsize=4096)
def _definition_of(file: str, code: CodeType) -> Definition | None:
    found = _choose(_definitions(file).get((code.co_firstlineno, code.co_name), []), code)
    # An import hook, such as that of pytest, may have added to the code.
    return found if found and found.code and _symbols(found.code) <= _symbols(code) else None


@lru_cache(maxsize=256)
def _definitions(file: str) -> dict[tuple[int, str], list[Definition]]:
    """By the first line and the name of their code, outermost first."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            tree = ast.parse("".join(linecache.getlines(file)))
            compiled = compile(tree, file, "exec", dont_inherit=True)
    except (SyntaxError, ValueError):
        return {}
    definitions = list(_find(tree, "", _LAMBDA))
    places = [definition.place for definition in definitions]
    groups: dict[tuple[int, str], list[Definition]] = {}
    for definition in definitions:
        node = definition.node
        definition.is_unique = _LAMBDA not in definition.place and places.count(definition.place) == 1
        line = min(it.lineno for it in (node, *getattr(node, "decorator_list", ())))
        groups.setdefault((line, getattr(node, "name", _LAMBDA)), []).append(definition)
    for code in _nested(compiled):
        if found := _choose(groups.get((code.co_firstlineno, code.co_name), []), code):
            found.code = code
    return groups


def _find(node: ast.AST, scope: str, label: str, ancestors: tuple[ast.AST, ...] = ()) -> Iterator[Definition]:
    """`label` names the node if it is a lambda."""
    if isinstance(node, _Node | ast.ClassDef):
        scope += getattr(node, "name", label)
        if not isinstance(node, ast.ClassDef):
            yield Definition(node, scope, ancestors)
        scope += "."
    ancestors = (node, *ancestors)
    step = node.args[0] if isinstance(node, ast.Call) and node.args else None
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.keyword) and isinstance(step, ast.Constant) and isinstance(step.value, str):
            yield from _find(child.value, scope, f"<{child.arg} of {step.value}>", ancestors)
        elif isinstance(node, ast.Assign) and isinstance(node.targets[0], ast.Name):
            yield from _find(child, scope, node.targets[0].id, ancestors)
        else:
            yield from _find(child, scope, _LAMBDA, ancestors)


def _choose(group: list[Definition], code: CodeType) -> Definition | None:
    """Tells the lambdas of one line apart."""
    if len(group) < 2:
        return group[0] if group else None
    positions: Iterable[Any] = getattr(code, "co_positions", tuple)()
    spans = [((line, column), (last, end)) for line, last, column, end in positions if column or end]
    for definition in reversed(group):
        node = definition.node
        if not isinstance(node, ast.Lambda):
            continue
        first = (node.body.lineno, node.body.col_offset)
        last = (node.body.end_lineno, node.body.end_col_offset)
        if any(span == (first, last) for span in spans) or _compiles_to(node, code):
            return definition
    return None


def _compiles_to(node: ast.Lambda, code: CodeType) -> bool:
    """Python 3.10 records no columns."""
    tree: Any = ast.parse(f"async def outer({', '.join(code.co_freevars)}): return 0")
    tree.body[0].body[0].value = node
    outer = next(_nested(compile(tree, code.co_filename, "exec", dont_inherit=True)))
    own = [it for it in outer.co_consts if isinstance(it, CodeType)][-1]
    return shape(own) == shape(code)


def shape(code: CodeType) -> str:
    """Is equal for code that does the same under this version of Python."""
    constants = [shape(it) if isinstance(it, CodeType) else it for it in code.co_consts]
    # Python 3.10 has the qualified names of inner functions among the constants.
    constants = [it for it in constants if not (isinstance(it, str) and ".<locals>." in it)]
    return ascii((code.co_code, code.co_names, code.co_varnames, code.co_freevars, constants))


def _nested(code: CodeType) -> Iterator[CodeType]:
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield constant
            yield from _nested(constant)


def _symbols(code: CodeType) -> set[object]:
    return {*code.co_names, *code.co_freevars, *(it for it in code.co_consts if isinstance(it, str | int))}


def syntax(node: Any) -> Any:
    """A tree as plain data. Omits empty fields, which versions of Python add, and empty pieces of f-strings."""
    if isinstance(node, list):
        return [syntax(item) for item in node]
    if isinstance(node, ast.JoinedStr):
        return "f", [syntax(it) for it in node.values if not (isinstance(it, ast.Constant) and it.value == "")]
    if not isinstance(node, ast.AST):
        return node
    fields = {name: it for name, it in ast.iter_fields(node) if name not in _IGNORED_FIELDS and it not in (None, [])}
    return type(node).__name__, [(name, syntax(fields[name])) for name in sorted(fields)]
