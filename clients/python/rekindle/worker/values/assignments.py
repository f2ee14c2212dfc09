"""Finds from a step's bytecode which variables and attributes it can assign, and on which it branches. `mutations` needs this because
comparing an object shows that it has changed, but not who changed it.
"""

from __future__ import annotations

import contextlib
import dis
import inspect
import sys
from collections.abc import Iterable
from functools import lru_cache, partial
from itertools import takewhile
from types import CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from ...source_files import is_own

_ITEM_OPERATIONS = frozenset(("STORE_SUBSCR", "DELETE_SUBSCR", "STORE_SLICE"))
_ITEM_METHODS = frozenset(
    name for cls in (list, dict, set) for name in vars(cls) if not any(hasattr(it, name) for it in (tuple, frozenset))
) - {"get", "items", "keys", "values", "fromkeys"}
_ITEM_FUNCTIONS = frozenset(
    "__delitem__ __setitem__ delitem heapify heappop heappush heappushpop heapreplace insort insort_left insort_right setitem shuffle".split()
)
"""Those of the standard library that change the container which they are given."""
_ATTRIBUTE_WRITERS = frozenset(("setattr", "__setattr__"))
_ATTRIBUTE_TABLES = frozenset(("vars", "__dict__"))
_COMPARISONS = ("COMPARE_OP", "CONTAINS_OP", "IS_OP")
_TESTS = (*_COMPARISONS, "JUMP_IF", "POP_JUMP", "TO_BOOL", "UNARY_NOT")
_READS = ("LOAD_ATTR", "LOAD_METHOD")
_CONSUMERS = ("CALL", "PRECALL", "STORE_", "DELETE_", "POP_")
_ENDS = ("GET_", "JUMP", "RAISE", "RERAISE", "RETURN_", "YIELD_")
_MAX_FOLLOWED = 64
_CONSTRUCTORS = frozenset(("__init__", "__post_init__"))


class Operations(NamedTuple):
    """Of some functions."""

    names: frozenset[str] = frozenset()
    """All attributes and global variables that they use."""
    variables: frozenset[str] = frozenset()
    """Those that they assign with `nonlocal`."""
    assigned: frozenset[str] = frozenset()
    tested: frozenset[str] = frozenset()
    """The attributes on which they branch."""
    returned: frozenset[tuple[str, str]] = frozenset()
    """The name of a function, with an attribute that it returns."""
    changes_items: bool = False
    changes_tables: bool = False
    """One of them both takes the `__dict__` of an object and changes items."""

    def assigns(self, attribute: str) -> bool:
        """Whether they may."""
        return attribute in self.assigned or not _ATTRIBUTE_WRITERS.isdisjoint(self.names) or self.changes_tables


def of_step(objects: Iterable[Any]) -> Operations:
    """Covers the functions among a step's objects, and the app's functions and methods that those name."""
    pending = list(objects)
    owners: set[Any] = {base for cls in set(map(type, pending)) for base in cls.__mro__ if is_own(sys.modules.get(base.__module__))}
    pending += (it for cls in owners for name, it in vars(cls).items() if name.startswith("__") and name not in _CONSTRUCTORS)
    found: dict[CodeType, Operations] = {}
    while pending:
        function = _function(pending.pop())
        if function is not None and function.__code__ not in found and is_own(sys.modules.get(function.__module__)):
            names = found.setdefault(function.__code__, _of_code(function.__code__)).names
            variables = [function.__globals__.get(name) for name in names]
            owners.update(it for it in variables if type(it) is ModuleType and is_own(it))
            pending += variables + [vars(owner).get(name) for owner in owners for name in names]
    whole = _union(found.values())
    while more := {attribute for getter, attribute in whole.returned if getter in whole.tested} - whole.tested:
        whole = whole._replace(tested=whole.tested | more)
    return whole


def _function(value: Any) -> FunctionType | None:
    while type(value) in (partial, MethodType, property, staticmethod, classmethod):
        value = value.func if type(value) is partial else value.fget if type(value) is property else value.__func__
    if type(value) is FunctionType:
        with contextlib.suppress(ValueError):
            value = inspect.unwrap(value)
    return value if type(value) is FunctionType else None


@lru_cache(maxsize=1024)
def _of_code(code: CodeType) -> Operations:
    """Includes its nested functions."""
    instructions = list(dis.get_instructions(code))
    reads = [(it.argval, _uses(instructions, at)) for at, it in enumerate(instructions) if it.opname in _READS]
    tested = {name for name, uses in reads if "test" in uses}
    if not {"getattr", "hasattr"}.isdisjoint(code.co_names):
        tested.update(it for it in code.co_consts if isinstance(it, str))
    changes_items = any(it.opname in _ITEM_OPERATIONS for it in instructions) or not (_ITEM_METHODS | _ITEM_FUNCTIONS).isdisjoint(code.co_names)
    own = Operations(
        frozenset(code.co_names),
        frozenset(it.argval for it in instructions if it.opname in ("STORE_DEREF", "DELETE_DEREF")),
        frozenset(it.argval for it in instructions if it.opname in ("STORE_ATTR", "DELETE_ATTR")),
        frozenset(tested),
        frozenset((code.co_name, name) for name, uses in reads if "return" in uses),
        changes_items,
        changes_items and not _ATTRIBUTE_TABLES.isdisjoint(code.co_names),
    )
    whole = _union([own, *(_of_code(it) for it in code.co_consts if isinstance(it, CodeType))])
    return whole._replace(variables=whole.variables.intersection(code.co_freevars))


def _uses(instructions: list[dis.Instruction], start: int) -> set[str]:
    """Whether the attribute that an instruction loads reaches a "test" or a "return", also through local variables."""
    uses = {"test"} if _is_test(instructions[start + 1 : start + 5]) else set()
    pending, seen = [start], set()
    while pending:
        use, variable = _follow(instructions, pending.pop())
        uses.add(use)
        if variable and variable not in seen:
            seen.add(variable)
            pending += (at for at, it in enumerate(instructions) if "LOAD_FAST" in it.opname and variable in _variables(it))
    return uses


def _follow(instructions: list[dis.Instruction], load: int) -> tuple[str, str]:
    """Returns the use of a loaded value, and the local variable that gets it.

    It passes through operators, containers, `get` and `bool`. The result of any other call that takes it is a new value,
    such as a provider's reply.
    """
    # The number of entries above it on the stack. The load of a method pushes two.
    above = _effect(instructions[load]) if instructions[load].opname in _READS else 0
    is_in_bool = any(it.opname == "LOAD_GLOBAL" and it.argval == "bool" for it in instructions[max(load - 2, 0) : load])
    for it in instructions[load + 1 : load + _MAX_FOLLOWED]:
        if above == 0:
            if it.opname.startswith(_TESTS):
                return "test", ""
            if it.opname == "RETURN_VALUE":
                return "return", ""
            if it.opname.startswith("STORE_FAST"):
                return "store", _variables(it)[0]
            if it.opname in _READS and it.argval != "get":
                break
        above += _effect(it)
        is_consumed = above < 0 and it.opname.startswith(_CONSUMERS) and not (is_in_bool and "CALL" in it.opname)
        if is_consumed or it.opname.startswith(_ENDS):
            break
        if above <= 0 and it.opname.startswith(_COMPARISONS):
            return "test", ""
        above = max(above, 0)
    return "", ""


def _effect(instruction: dis.Instruction) -> int:
    return dis.stack_effect(instruction.opcode, instruction.arg, jump=False)


def _variables(instruction: dis.Instruction) -> tuple[str, ...]:
    """From Python 3.13 on, one instruction may name two."""
    return instruction.argval if isinstance(instruction.argval, tuple) else (instruction.argval,)


def _is_test(following: list[dis.Instruction]) -> bool:
    """Whether the value that precedes these instructions is an operand of a comparison, or a condition."""
    operands = list(takewhile(lambda it: it.opname.startswith(("LOAD_", "COPY", "EXTENDED_ARG")), following))
    return len(operands) < len(following) and following[len(operands)].opname.startswith(_TESTS)


def _union(parts: Iterable[Operations]) -> Operations:
    names, variables, assigned, tested, returned, items, tables = zip(Operations(), *parts, strict=True)
    union = frozenset[str]().union
    return Operations(union(*names), union(*variables), union(*assigned), union(*tested), frozenset().union(*returned), any(items), any(tables))
