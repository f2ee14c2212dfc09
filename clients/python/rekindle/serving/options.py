"""Defines `Options`, the record that carries the arguments of `App.serve`, such as the version and the roles, to the worker."""

from __future__ import annotations

from typing import Any, NamedTuple


class Options(NamedTuple):
    """An empty version is the default one, and no roles stand for all."""

    state: Any
    version: str
    roles: list[str]
    grace_seconds: float
    max_steps: int | None
    client: dict[str, Any]
    """The arguments of `Client`."""
    run: int = 0
    """The random id of a call of `App.run`."""
