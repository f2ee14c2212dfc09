"""Converts the resource limits and secrets that `App.role` declares for a role's processes to fields of the app's manifest."""

from __future__ import annotations

import math
import os
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from .errors import AppError
from .replication import size

Secrets = Sequence[str] | Mapping[str, Mapping[Literal["env", "file"], str | os.PathLike[str]]]
"""Names of the agent's variables, or for each variable `{"env": NAME}` or `{"file": PATH}`."""


def settings(
    memory: int | str | None,
    cpu: float | None,
    max_processes: int | None,
    open_files: int | None,
    secrets: Secrets | None,
) -> dict[str, Any]:
    """Converts the keywords of `App.role`. The cluster checks the ranges."""
    keys: dict[str, Any] = {}
    if memory is not None:
        keys["memory_bytes"] = size(memory, "memory")
    if cpu is not None:
        if type(cpu) not in (int, float) or not math.isfinite(cpu) or cpu <= 0:
            raise AppError(f"`cpu` must be a number of cores, such as 0.5, but is {cpu!r}")
        keys["cpu_thousandths"] = round(cpu * 1000)
    for name, count in (("max_processes", max_processes), ("open_files", open_files)):
        if count is not None:
            if type(count) is not int or not 0 < count < 1 << 63:
                raise AppError(f"`{name}` must be an integer of at least 1, but is {count!r}")
            keys[name] = count
    if secrets is not None:
        keys["secrets"] = _sources(secrets)
    return keys


def _sources(secrets: object) -> dict[str, dict[str, str]]:
    """An error quotes nothing, because the argument may hold a value in place of its source."""
    if (
        isinstance(secrets, Sequence)
        and not isinstance(secrets, str)
        and all(isinstance(name, str) for name in secrets)
    ):
        return {name: {"env": name} for name in secrets}
    if isinstance(secrets, Mapping) and all(isinstance(name, str) and _is_source(it) for name, it in secrets.items()):
        return {name: {kind: os.fspath(place) for kind, place in it.items()} for name, it in secrets.items()}
    raise AppError(
        '`secrets` must say where the agent finds each value: ["TOKEN"], {"TOKEN": {"env": "CI_TOKEN"}} or '
        '{"TOKEN": {"file": "/run/secrets/token"}}'
    )


def _is_source(source: object) -> bool:
    return (
        isinstance(source, Mapping)
        and list(source) in (["env"], ["file"])
        and all(isinstance(place, (str, os.PathLike)) for place in source.values())
    )
