"""Imports an app file and finds its `App`."""

from __future__ import annotations

import contextlib
import os
import sys
from importlib import import_module
from importlib.machinery import SourceFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from types import ModuleType

from .app import App
from .errors import AppError, RekindleError, summary
from .text import detect_encoding


def load(file: str, module_name: str | None = None, variable: str | None = None, *, alias: str | None = None) -> App:
    """Imports `file` as a top-level module, with its directory first on `sys.path`.

    Args:
        file: The app's file.
        module_name: Imports the file under this name instead, as part of its package.
        variable: The name of the app, if the module has several.
        alias: The name of the top-level module, if that of the file is taken.

    Raises:
        AppError: The file does not exist, fails to import, or does not have exactly one `App` at module level.
    """
    path = os.path.abspath(file)
    if not os.path.isfile(path):
        raise AppError(f"the app file {file} does not exist")
    # Python would report only null bytes. An unreadable file is left to the import.
    with contextlib.suppress(OSError), open(path, "rb") as source:
        if not (encoding := detect_encoding(source.read(4))).startswith("utf-8"):
            raise AppError(f"cannot import {file}: it is encoded as {encoding[:6].upper()}\nhint: save it as UTF-8")
    module = _import_from_package(file, path, module_name) if module_name else _import_alone(file, path, alias)
    return _named_app(file, module, variable) if variable else _only_app(file, path, module)


def load_target(target: str) -> App:
    """Loads `FILE`, `FILE:VARIABLE`, `MODULE` or `MODULE:VARIABLE`. A module is installed, or in the current directory."""
    source, _, variable = target.rpartition(":")
    if not (source and variable.isidentifier()):
        source, variable = target, ""
    if source.endswith(".py") or not all(part.isidentifier() for part in source.split(".")):
        packages = _package_path(os.path.dirname(os.path.abspath(source)))[1]
        name = ".".join([*packages, os.path.splitext(os.path.basename(source))[0]]).removesuffix(".__init__")
        return load(source, name if packages else None, variable or None)
    try:
        module = import_module(source)
    except RekindleError:
        raise
    except Exception as error:
        is_missing = isinstance(error, ModuleNotFoundError) and f"{source}.".startswith(f"{error.name}.")
        raise AppError(f"cannot import {source}: {summary(error)}") from None if is_missing else error
    return _named_app(source, module, variable) if variable else _only_app(source, module.__file__ or "", module)


def _import_from_package(file: str, path: str, name: str) -> ModuleType:
    root = path
    for _ in range(name.count(".") + 1 + (os.path.basename(path) == "__init__.py")):
        root = os.path.dirname(root)
    sys.path.insert(0, root)
    # Neighbours stay importable by their bare names, but do not shadow installed modules.
    sys.path.append(os.path.dirname(path))
    try:
        module = import_module(name)
    except RekindleError:
        raise
    except Exception as error:
        raise AppError(f"cannot import {file}: {summary(error)}") from error
    if not (module.__file__ and os.path.samefile(module.__file__, path)):
        raise AppError(f"cannot import {file}: `{name}` is the name of another module\nhint: rename its package")
    return module


def _import_alone(file: str, path: str, alias: str | None) -> ModuleType:
    directory, filename = os.path.split(path)
    # Recorded values name their classes by module, so the name must be the same in every process.
    name = (alias or os.path.splitext(filename)[0]).replace(".", "_")
    if name in sys.stdlib_module_names or name in ("rekindle", "__main__"):
        name = f"{name}_app"
    sys.path.insert(0, directory)
    loader = SourceFileLoader(name, path)
    spec = spec_from_file_location(name, path, loader=loader)
    assert spec is not None
    module = sys.modules[name] = module_from_spec(spec)
    try:
        loader.exec_module(module)
    except RekindleError:
        raise
    except Exception as error:
        root, parts = _package_path(directory)
        is_relative = isinstance(error, ImportError) and "no known parent package" in str(error)
        if parts and (is_relative or (isinstance(error, ModuleNotFoundError) and error.name == parts[0])):
            raise AppError(
                f"cannot import {file}: it needs the package `{parts[0]}`, but only its own directory is uploaded\n"
                f"hint: put a pyproject.toml or requirements.txt into {root}, to make it the project's root"
            ) from None
        if is_relative:
            raise AppError(
                f"cannot import {file}: it uses a relative import, but is loaded as a top-level module\n"
                "hint: import its neighbours by name, as in `import models`"
            ) from None
        raise AppError(f"cannot import {file}: {summary(error)}") from error
    return module


def _named_app(file: str, module: ModuleType, variable: str) -> App:
    app = getattr(module, variable, None)
    if not isinstance(app, App) or app.parent:
        known = ", ".join(name for name, value in vars(module).items() if isinstance(value, App) and not value.parent)
        raise AppError(f"{file} has no app `{variable}`; its apps are: {known or 'none'}")
    return app


def _only_app(file: str, path: str, module: ModuleType) -> App:
    apps = {value: variable for variable, value in vars(module).items() if isinstance(value, App) and not value.parent}
    if not apps:
        raise AppError(f'{file} has no app: add `app = rekindle.App("name")` at module level')
    # The file may import other apps, to run them as child sessions.
    apps = {app: variable for app, variable in apps.items() if app.source == path} or apps
    if len(apps) > 1:
        raise AppError(f"{file} has several apps ({', '.join(apps.values())}): put each in its own file, or name one as FILE:NAME")
    return next(iter(apps))


def _package_path(directory: str) -> tuple[str, list[str]]:
    """The directory from which `directory` can be imported, and the packages on the way."""
    parts: list[str] = []
    while os.path.isfile(os.path.join(directory, "__init__.py")) and os.path.basename(directory):
        directory, name = os.path.split(directory)
        parts.insert(0, name)
    return directory, parts
