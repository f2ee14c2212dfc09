"""Recognises roles whose calls may depend on the order of a set, which differs between the user's own processes. Only journals from earlier
releases use this check.
"""

from __future__ import annotations

import ast
import linecache
import sys
from functools import lru_cache

from ...roles import Role
from ..replay.tasks import Tasks

_SET_NAMES = frozenset(("set", "frozenset", "Set", "FrozenSet", "AbstractSet"))


def watch(tasks: Tasks, role: Role) -> None:
    """Makes the agent stop a replay that swaps two steps or, if the role uses sets, that changes a step's arguments.

    Release 0.4 did so for attached workers. It applies to its journals, and to those of edition 1, whose calls do not pause on a change.
    """
    is_random, uses_sets = bool(sys.flags.hash_randomization), _uses_sets(role)
    tasks.is_unordered |= is_random or uses_sets
    tasks.has_hash_order = is_random and uses_sets and role.is_deterministic


@lru_cache(maxsize=1024)
def _uses_sets(role: Role) -> bool:
    """Whether the role's file builds, imports or annotates a set. True if it has no source."""
    if any(type(value) in (set, frozenset) for value in list(role.scope.values())):
        return True
    try:
        tree = compile("".join(linecache.getlines(role.source)), role.source, "exec", ast.PyCF_ONLY_AST)
    except (SyntaxError, ValueError):
        return True
    nodes = list(ast.walk(tree))
    # As in `status in {"paid", "sent"}`.
    compared = {operand for node in nodes if isinstance(node, ast.Compare) for operand in node.comparators}
    return len(nodes) == 1 or any(_is_set(node) for node in nodes if node not in compared)


def _is_set(node: ast.AST) -> bool:
    if isinstance(node, ast.BinOp):
        calls = (operand.func for operand in (node.left, node.right) if isinstance(operand, ast.Call))
        return any(isinstance(call, ast.Attribute) and call.attr in ("keys", "items") for call in calls)
    return isinstance(node, ast.Set | ast.SetComp) or (isinstance(node, ast.Name) and node.id in _SET_NAMES)
