"""Checks that an installed AI framework has a version that its integration is tested with, because those use private APIs."""

from __future__ import annotations

import os
import re
import warnings
from importlib import metadata

SUPPORTED = {
    "pydantic-ai": {"pydantic-ai-slim": ("2.84", "2.87")},
    "openai-agents": {"openai-agents": ("0.30", "0.33")},
    "langgraph": {
        "langchain-core": ("1.9", "2"),
        "langgraph": ("1.3.6", "1.4"),
        "langgraph-checkpoint": ("4.4", "4.5"),
        "langgraph-prebuilt": ("1.2", "1.3"),
    },
}
"""By extra and package: the first version that is supported, and the first that is not tested."""

_OVERRIDE = "REKINDLE_SKIP_VERSION_CHECK"


def check(extra: str) -> None:
    """Raises `ImportError` if a package of the extra is too old, and warns if it is newer than the tested ones."""
    if os.environ.get(_OVERRIDE) == "1":
        return
    for package, (least, beyond) in SUPPORTED[extra].items():
        try:
            installed = metadata.version(package)
        except metadata.PackageNotFoundError:
            continue
        if _release(installed) < _release(least):
            raise ImportError(
                f"`rekindle[{extra}]` needs {package}>={least}, but {installed} is installed\n"
                f"hint: run `pip install 'rekindle[{extra}]'`, or set {_OVERRIDE}=1 to try this version"
            )
        if _release(installed) >= _release(beyond):
            warnings.warn(
                f"`rekindle[{extra}]` is tested with {package}>={least},<{beyond}, but {installed} is installed\n"
                f"hint: run your crash tests with it, then set {_OVERRIDE}=1; or run `pip install '{package}<{beyond}'`",
                stacklevel=3,
            )


def _release(version: str) -> list[int]:
    return [int(number) for number in re.split(r"[^\d.]", version)[0].split(".") if number]
