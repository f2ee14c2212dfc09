"""Collects an app's Scribble files for a process that cannot read them itself."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from . import source_files
from .errors import AppError
from .text import decode_text

_COMMENT_OR_STRING = re.compile(r'"[^"\n]*"|//[^\n]*|\(\*\)[^\n]*|/\*.*?\*/|\(\*.*?\*\)', re.DOTALL)
_NAME = r"\s+([\w']+(?:\s*\.\s*[\w']+)*)\s*(?:;|as\b)"


def collect(manifest: dict[str, Any], directory: str) -> dict[str, str]:
    """Returns the protocols of a manifest and the modules that they import, by their paths relative to `directory`.

    Raises:
        AppError: A file cannot be read. A missing module is left to the checker, which shows the line of its import.
    """
    sources: dict[str, str] = {}
    protocols = [keys for keys in (manifest, *manifest.get("workflows", {}).values()) if "protocol" in keys]
    pending = [keys["protocol"] for keys in protocols if "protocol_text" not in keys]
    pending += [path for keys in protocols for path in _imports(keys["protocol"], keys.get("protocol_text", ""))]
    while pending:
        path = pending.pop()
        if path not in sources and (text := _read(Path(directory, path))) is not None:
            sources[path] = text
            pending += _imports(path, sources[path])
    return sources


def role_names(text: str) -> set[str]:
    """The roles of all protocols in a source, except for those that it declares external."""
    return set(re.findall(r"\brole\s+(\w+)", _COMMENT_OR_STRING.sub(" ", text))) - external_roles(text)


def external_roles(text: str) -> set[str]:
    """The roles that a source declares external."""
    return set(re.findall(r"\brole\s+(\w+)\b[^,()]*\bexternal\s*(?:on\s+demand\s*)?[,)]", _COMMENT_OR_STRING.sub(" ", text)))


def _imports(path: str, text: str) -> Iterator[str]:
    code = _COMMENT_OR_STRING.sub(" ", text)
    module = re.search(rf"\bmodule{_NAME}", code)
    above = [".."] * (module[1].count(".") + 1 if module else 1)
    for name in re.findall(rf"\bimport{_NAME}", code):
        yield posixpath.normpath(posixpath.join(path, *above, *map(str.strip, name.split(".")))) + ".scr"


def _read(file: Path) -> str | None:
    try:
        if (data := source_files.contents(str(file))) is None:
            return None
        return decode_text(data)
    except OSError as error:
        raise AppError(f"cannot read the protocol {file}: {error.strerror}") from None
    except UnicodeError:
        raise AppError(f"the protocol {file} is not UTF-8\nhint: save it as UTF-8") from None
