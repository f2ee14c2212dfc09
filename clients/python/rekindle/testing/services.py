"""Imports the files of several services into one process, for `rekindle test a.py b.py`."""

from __future__ import annotations

import filecmp
import os
import sys
from pathlib import Path

from ..app import App
from ..errors import UsageError
from ..loader import load, load_target


def load_service(target: str, number: int) -> App:
    """Loads the app of a further service. Its file may have the same name as that of another.

    Raises:
        UsageError: A module beside it differs from an imported one of the same name.
    """
    file = Path(target)
    if not file.is_file():
        return load_target(target)
    for module in file.parent.glob("*.py"):
        imported = _imported_file(module.stem)
        if imported and module != file and os.path.dirname(imported) in _service_directories():
            _check_same(module, imported)
    imported = _imported_file(file.stem)
    if imported and not (file.parent / "__init__.py").exists():
        return load(target, alias=f"{file.stem}_{number}")
    return load_target(target)


def _imported_file(name: str) -> str | None:
    file: str | None = getattr(sys.modules.get(name), "__file__", None)
    return file


def _service_directories() -> set[str]:
    """The directories of the modules that hold an app."""
    modules = [module for module in list(sys.modules.values()) if getattr(module, "__file__", None)]
    own = (module for module in modules if any(issubclass(type(value), App) for value in vars(module).values()))
    return {os.path.dirname(module.__file__ or "") for module in own}


def _check_same(module: Path, imported: str) -> None:
    if not filecmp.cmp(module, imported, shallow=False):
        raise UsageError(
            f"{module} and {imported} are different modules with one name, which one process cannot import\n"
            "hint: rename one, or test each service alone with --play"
        )
