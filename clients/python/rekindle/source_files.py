"""The text of the app's files as this process loaded them. A release may replace a file while the process still runs."""

from __future__ import annotations

import linecache
import os
import sys
from collections.abc import Mapping
from functools import lru_cache
from types import FunctionType, ModuleType
from typing import Any
from zlib import crc32

from .tracebacks import PACKAGE_DIRECTORY

_LIBRARIES = (os.path.dirname(os.__file__) + os.sep, PACKAGE_DIRECTORY)
_texts: dict[str, str] = {}
_imports: dict[str, object] = {}
"""Tells a module that has been loaded again from one whose file has merely changed."""


def is_own(module: ModuleType | None) -> bool:
    """Whether the module is part of the app, and not of a library."""
    file = getattr(module, "__dict__", {}).get("__file__")
    if file is None:
        # The cells of a notebook.
        return module is sys.modules.get("__main__")
    return not file.startswith(_LIBRARIES) and "-packages" + os.sep not in file


def remember(variables: Mapping[str, Any]) -> None:
    """Reads the file of the module with these global variables, and those of the app's modules that it imports."""
    _read(variables)
    for value in list(variables.values()):
        module = sys.modules.get(value.__module__) if type(value) in (FunctionType, type) else value
        if type(module) is ModuleType and is_own(module):
            _read(vars(module))


def text(file: str) -> str:
    """Returns an empty string for code without a source."""
    if file not in _texts:
        _texts[file] = "".join(linecache.getlines(file))
    return _texts[file]


def version(file: str) -> int:
    """Changes with the file, whose lines may then have moved."""
    return _checksum(text(file))


def _read(variables: Mapping[str, Any]) -> None:
    file = variables.get("__file__")
    loading = variables.get("__spec__") or variables
    if isinstance(file, str) and file.endswith(".py") and _imports.get(file) is not loading:
        _imports[file] = loading
        linecache.checkcache(file)
        _texts[file] = "".join(linecache.getlines(file))


@lru_cache(maxsize=256)
def _checksum(source: str) -> int:
    return crc32(source.encode(errors="backslashreplace"))
