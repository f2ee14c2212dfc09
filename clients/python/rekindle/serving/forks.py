"""Keeps a forked child from holding its parent's connections open, which would hide the parent's death."""

from __future__ import annotations

import contextlib
import os
from typing import Protocol
from weakref import WeakSet


class _File(Protocol):
    def fileno(self) -> int: ...


parent_only: WeakSet[_File] = WeakSet()


def _release() -> None:
    # The objects still own their descriptors, so those are replaced and not closed.
    with open(os.devnull, "r+b", buffering=0) as null:
        for file in parent_only:
            with contextlib.suppress(OSError, ValueError):
                os.dup2(null.fileno(), file.fileno(), inheritable=False)
    parent_only.clear()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_release)
