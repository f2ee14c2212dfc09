"""Validates an app's `preload` option: the libraries that are imported once, in the template process from which its workers fork."""

from __future__ import annotations

import os
from collections.abc import Iterable
from importlib.util import find_spec

from .errors import AppError
from .source_files import is_among_libraries

VARIABLE = "REKINDLE_PRELOAD"
"""Passes the names to the template, separated by commas."""


def names(preload: object) -> list[str]:
    """Validates the option."""
    listed = list(preload) if isinstance(preload, (list, tuple)) else [None]
    modules = [name for name in listed if isinstance(name, str) and all(map(str.isidentifier, name.split(".")))]
    if modules != listed:
        raise AppError(f'`preload` must be a list of module names, such as ["sqlalchemy.orm"], but is {preload!r}')
    return modules


def check(modules: Iterable[str], root: str) -> None:
    """Refuses a module that is missing, or that belongs to the app in the directory `root`. It imports nothing."""
    for name in modules:
        package = find_spec(name.partition(".")[0])
        if package is None:
            raise AppError(f"`preload` names `{name}`, which is not installed")
        if any(is_own(path, root) for path in package.submodule_search_locations or [package.origin or ""]):
            raise AppError(
                f"`preload` names `{name}`, which is part of the app\n"
                "hint: name the libraries that it imports; each worker loads the app's files itself"
            )


def is_own(path: object, root: str) -> bool:
    """Whether `path` is a file or directory of the app in the directory `root`."""
    if not isinstance(path, str) or not os.path.isabs(path) or is_among_libraries(os.path.join(path, "")):
        return False
    return path.startswith((os.path.join(root, ""), os.path.join(os.path.realpath(root), "")))
