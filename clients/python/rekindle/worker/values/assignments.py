"""Finds the variables that a function assigns with `nonlocal`."""

from __future__ import annotations

import dis
from functools import lru_cache
from types import CodeType


@lru_cache(maxsize=1024)
def nonlocals(code: CodeType) -> frozenset[str]:
    """Includes the assignments of its nested functions."""
    own = {it.argval for it in dis.get_instructions(code) if it.opname in ("STORE_DEREF", "DELETE_DEREF")}
    nested = (nonlocals(constant) for constant in code.co_consts if isinstance(constant, CodeType))
    return frozenset(own.union(*nested).intersection(code.co_freevars))
