"""Tells the app's modules from libraries, and keeps their source as this process loaded it, since a release may replace a file."""

from __future__ import annotations

import contextlib
import linecache
import os
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import lru_cache
from itertools import accumulate
from types import FrameType, FunctionType, ModuleType
from typing import Any
from zlib import crc32

from .tracebacks import PACKAGE_DIRECTORY

_LIBRARIES = (os.path.dirname(os.__file__) + os.sep, PACKAGE_DIRECTORY)
_texts: dict[str, str] = {}
_imports: dict[str, object] = {}
"""Tells a module that has been loaded again from one whose file has merely changed."""

installed: frozenset[str] = frozenset()
"""The app's packages that are installed among the libraries."""
on_install: list[Callable[[], None]] = []
"""Called when `installed` has grown."""


def is_own(module: ModuleType | None, packages: frozenset[str] | None = None) -> bool:
    """Whether the module is part of the app, and not of a library. `packages` replaces `installed`."""
    file = getattr(module, "__dict__", {}).get("__file__")
    if file is None:
        # The cells of a notebook.
        return module is sys.modules.get("__main__")
    packages = installed if packages is None else packages
    return not is_among_libraries(file) or (bool(packages) and not packages.isdisjoint(_lineage(vars(module))))


def claim(variables: Mapping[str, Any]) -> None:
    """Counts the package of the module with these global variables as the app's, with the rest of its distribution."""
    global installed
    file = variables.get("__file__")
    if not (isinstance(file, str) and is_among_libraries(file)) or file.startswith(PACKAGE_DIRECTORY):
        return
    names = _lineage(variables)
    if installed.isdisjoint(names) and names[0] not in sys.stdlib_module_names:
        # Unrelated distributions may share a namespace package, which has no file.
        package = next((name for name in names if getattr(sys.modules.get(name), "__file__", None)), names[-1])
        installed |= {package, *_distribution(file, len(names))}
        for notify in on_install:
            notify()


def claim_step(function: object) -> None:
    """Like `claim`, for the module that is decorating its own function. A library's function does not count."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_filename.startswith(PACKAGE_DIRECTORY):
        frame = frame.f_back
    if frame is not None and frame.f_globals.get("__name__") == getattr(function, "__module__", None):
        claim(frame.f_globals)


def contents(file: str) -> bytes | None:
    """Reads a file, which may be in a zip archive. Returns None if it does not exist.

    Raises:
        OSError: It cannot be read.
    """
    if os.path.isfile(file):
        with open(file, "rb") as opened:
            return opened.read()
    from zipimport import ZipImportError, zipimporter

    path = os.path.abspath(file)
    with contextlib.suppress(ZipImportError, OSError):
        return zipimporter(os.path.dirname(path)).get_data(path)
    return None


def remember(variables: Mapping[str, Any]) -> None:
    """Reads the file of the module with these global variables, and those of the app's modules that it imports."""
    claim(variables)
    _read(variables)
    for value in list(variables.values()):
        module = sys.modules.get(value.__module__) if type(value) in (FunctionType, type) else value
        if type(module) is ModuleType and is_own(module):
            _read(vars(module))


def text(file: str) -> str:
    """Returns an empty string for code without a source."""
    if file not in _texts:
        _texts[file] = "".join(linecache.getlines(file)) or _archived_text(file)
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
        _texts[file] = "".join(linecache.getlines(file, dict(variables)))


def _archived_text(file: str) -> str:
    """`linecache` needs a module's loader for a file in a zip archive."""
    modules = (vars(module) for module in sys.modules.copy().values() if type(module) is ModuleType)
    return "".join(linecache.getlines(file, next((own for own in modules if own.get("__file__") == file), None)))


def is_among_libraries(file: str) -> bool:
    """Whether the file belongs to the standard library, to this SDK or to an installed package."""
    return file.startswith(_LIBRARIES) or "-packages" + os.sep in file


def _lineage(variables: Mapping[str, Any]) -> list[str]:
    """The names of a module's packages, outermost first, and its own. Under `python -m`, only its spec has them."""
    name = getattr(variables.get("__spec__"), "name", None) or variables.get("__name__", "")
    return list(accumulate(name.split("."), "{}.{}".format))


def _distribution(file: str, depth: int) -> Iterator[str]:
    """The packages and modules that were installed from the same wheel as a module with so many parts in its name."""
    root, *parts = file.rsplit(os.sep, depth + (os.path.basename(file) == "__init__.py"))
    with contextlib.suppress(OSError):
        for directory in (name for name in os.listdir(root) if name.endswith(".dist-info")):
            record = (contents(os.path.join(root, directory, "RECORD")) or b"").decode(errors="replace")
            if f"\n{'/'.join(parts)}," not in f"\n{record}":
                continue
            paths = {line.partition(",")[0] for line in record.splitlines()}
            for path in (path for path in paths if path.endswith(".py") and not path.startswith(".")):
                prefixes = accumulate(path.split("/"), "{}/{}".format)
                package = next((prefix for prefix in prefixes if f"{prefix}/__init__.py" in paths), path.removesuffix(".py"))
                yield package.replace("/", ".")


@lru_cache(maxsize=256)
def _checksum(source: str) -> int:
    return crc32(source.encode(errors="backslashreplace"))
