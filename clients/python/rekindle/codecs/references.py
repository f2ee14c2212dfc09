"""Names classes and functions, so that another process can import them."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from dataclasses import dataclass
from importlib import import_module
from types import CodeType, ModuleType
from typing import Any

from ..errors import PayloadError
from ..source_files import is_own

# Python 3.13 alone defines the path classes in a private module.
_PUBLIC_MODULES = {"pathlib._local": "pathlib"}

_aliases: dict[str, ModuleType] = {}

local_objects: ContextVar[dict[str, Any] | None] = ContextVar("rekindle_local_objects", default=None)
"""Set by `rekindle.testing` for an app that is declared inside a test function, and so is never loaded by another
process.
"""


@dataclass
class Rebuilt:
    """Stands for the value that `call` returns."""

    call: Callable[[], Any]


def name_of(target: Any) -> str:
    """Returns `module:qualified.name`.

    Raises:
        PayloadError: That name does not lead back to `target`.
    """
    module = str(getattr(target, "__module__", None))
    name = f"{_PUBLIC_MODULES.get(module, module)}:{getattr(target, '__qualname__', None)}"
    try:
        if _import(name) is target:
            return name
    except PayloadError:
        pass
    local = local_objects.get()
    if local is None:
        raise PayloadError(
            f"`{name.partition(':')[2]}` cannot be imported by name: define it at the top level of a module"
        )
    name = f"{name}@{id(target)}"
    local[name] = target
    return name


def variable_of(instance: Any) -> str | None:
    """Returns the name of a variable that holds `instance` in the module of its class."""
    module = sys.modules.get(type(instance).__module__)
    variables = vars(module) if module else {}
    return next((f"{type(instance).__module__}:{name}" for name, value in variables.items() if value is instance), None)


def resolve(name: str) -> Any:
    """The inverse of `name_of` and `variable_of`. Follows a class to another module of the app, if only one defines it."""
    try:
        return _import(name)
    except PayloadError:
        old_home, _, path = name.partition(":")
        outermost = path.partition(".")[0]
        members = ((key, vars(it).get(outermost)) for key, it in sys.modules.copy().items() if it and is_own(it))
        homes = [key for key, member in members if isinstance(member, type) and member.__module__ == key]
        root = _import_root(old_home)
        homes = [home for home in homes if root in (None, _import_root(home))]
        if len(homes) != 1:
            raise
    return _import(f"{homes[0]}:{path}")


def _import_root(module: str) -> str | None:
    """The directory that a loaded module was imported from. It tells the projects of one process apart."""
    top = sys.modules.get(module.partition(".")[0])
    location = next(iter(getattr(top, "__path__", ())), None) or getattr(top, "__file__", None)
    return os.path.dirname(os.path.abspath(location)) if location else None


def names_in(code: CodeType) -> Iterator[str]:
    """The global variables and attributes that a function and its nested ones use."""
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from names_in(constant)


def _import(name: str) -> Any:
    local = local_objects.get()
    if local and name in local:
        return local[name]
    module, _, path = name.partition(":")
    try:
        target: Any = module_with(module, path)
        for attribute in path.split("."):
            target = getattr(target, attribute)
    except (ImportError, AttributeError) as error:
        raise PayloadError(
            f"a recorded value refers to `{name}`, which cannot be imported: {error}; keep that name as an alias, "
            f"as in `{path.rpartition('.')[2]} = NewName`"
        ) from None
    return target


def note_script(source: str | None) -> None:
    """Lets an app's file read what it recorded as `python app.py` when it is imported, and the reverse."""
    if source is None:
        return
    stem = os.path.splitext(os.path.basename(source))[0]
    for name, module in sys.modules.copy().items():
        if name.rpartition(".")[2] in (stem, "__main__") and getattr(module, "__file__", None) == source:
            # pdb runs a script without a spec.
            own_name = getattr(vars(module).get("__spec__"), "name", stem)
            _aliases.update(dict.fromkeys(("__main__", "__mp_main__", own_name), module))


def module_with(name: str, path: str) -> ModuleType:
    """Imports the module in which a value was recorded under this qualified name."""
    name = _PUBLIC_MODULES.get(name, name)
    module = sys.modules.get(name)
    if name in _aliases and not hasattr(module, path.partition(".")[0]):
        return _aliases[name]
    return module or import_module(name)
