"""Identifies the code of a worker that names no version, so that the cluster keeps older code from the sessions of newer code.

The digest covers the files that declare the app, and the files of the project that they import. It is the same in a script, a web
server and a worker, because it follows the import statements, and not the modules that a process happens to have loaded.
"""

from __future__ import annotations

import ast
import hashlib
import logging
from collections.abc import Iterator
from pathlib import Path

from .. import source_files
from ..app import App
from ..tracebacks import PACKAGE_DIRECTORY

_MAX_FILES = 1000


def digest(app: App) -> int:
    """Returns 0, with a warning, if the app has no source. Paths and line ends do not count."""
    roles = (role for workflow in (app, *app.workflows.values()) for role in workflow.roles.values())
    declaring = {app.source or "", *(role.source for role in roles)}
    pending = sorted(file for file in declaring if file and not file.startswith(PACKAGE_DIRECTORY))
    texts: dict[str, str] = {}
    while pending and len(texts) < _MAX_FILES:
        if (file := pending.pop()) not in texts:
            texts[file] = source_files.text(file)
            pending.extend(str(path) for path in _imported_files(Path(file), texts[file]) if path.is_file())
    contents = sorted(set(filter(None, texts.values())))
    if not contents:
        message = "app `%s` has no source code, so older workers may continue this one's sessions: pass `version=`"
        logging.getLogger("rekindle").warning(message, app.name)
        return 0
    return int.from_bytes(hashlib.sha256("\0".join(contents).encode(errors="backslashreplace")).digest()[:8], "big")


def _imported_files(file: Path, text: str) -> Iterator[Path]:
    """The files that a module's imports would find beside it, or in its outermost package."""
    try:
        statements = [node for node in ast.walk(ast.parse(text)) if isinstance(node, ast.Import | ast.ImportFrom)]
    except (SyntaxError, ValueError):
        # A notebook's cell may have commands that are not Python.
        return
    root = next((parent for parent in file.parents if not (parent / "__init__.py").is_file()), file.parent)
    for statement in statements:
        base, prefix = root, []
        if isinstance(statement, ast.ImportFrom):
            base = file.parents[min(statement.level, len(file.parents)) - 1] if statement.level else root
            prefix = statement.module.split(".") if statement.module else []
        for alias in statement.names:
            parts = [*prefix, *alias.name.split(".")]
            # Beside an installed package lie the libraries.
            if base == root and source_files.is_among_libraries(str(file)) and not file.is_relative_to(root / parts[0]):
                continue
            for count in range(1, len(parts) + 1):
                yield base.joinpath(*parts[:count], "__init__.py")
                yield base.joinpath(*parts[: count - 1], f"{parts[count - 1]}.py")
