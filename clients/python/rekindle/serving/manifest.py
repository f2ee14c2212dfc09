"""Builds the deploy request by which an attached worker describes its app to a cluster that gets none of its code."""

from __future__ import annotations

import copy
import json
import os
from collections.abc import Collection
from typing import Any, NamedTuple

from .. import interface, protocol_sources
from ..app import App
from ..errors import AppError


class Revision(NamedTuple):
    """The fields of a `DeployRequest`."""

    manifest: str
    sources: dict[str, str]
    schemas: str


def check(app: App, roles: Collection[str]) -> None:
    """Refuses what only this process can judge. The cluster refuses the options that need a keeper."""
    known = [name for workflow in (app, *app.workflows.values()) for name in workflow.roles]
    for role in roles:
        if role not in known:
            raise AppError(f"app `{app.name}` has no code for the role `{role}`; its roles are {', '.join(known)}")
    for name in app.settings["environment"]:
        if name != "PYTHONHASHSEED" and name not in os.environ:
            raise AppError(
                f"app `{app.name}`: `environment` applies only to the workers of an agent\n"
                f"hint: set {name} in this process"
            )


def describe(app: App, roles: Collection[str]) -> Revision:
    """The result is the same wherever the code is installed."""
    file = app.source or app.protocol
    manifest = copy.deepcopy(app.manifest(file))
    del manifest["command"], manifest["environment"]
    if manifest.pop("include", None) and not roles:
        raise AppError(
            f"app `{app.name}` uses `include`, but a process serves only its own roles\n"
            "hint: name them with `roles=`, and serve the others from their own process"
        )
    sources = protocol_sources.collect(manifest, os.path.dirname(file))
    for keys in (manifest, *manifest.get("workflows", {}).values()):
        if "protocol_text" in keys and keys["protocol"].endswith(".map.scr"):
            # The default of `app.map`. Here its workers are threads or tasks.
            for settings in keys["roles"].values():
                settings.pop("hosting", None)
        elif "protocol" in keys and _is_one_service(keys, sources, roles):
            # Services must agree on the role that returns the result, so it is the protocol's first.
            keys.pop("result_role", None)
    return Revision(json.dumps(manifest), sources, interface.describe(app))


def _is_one_service(keys: dict[str, Any], sources: dict[str, str], served: Collection[str]) -> bool:
    """Whether the app has only the served roles, and the protocol has more."""
    own = {name for name, settings in keys["roles"].items() if not settings.get("external")}
    text = keys.get("protocol_text") or sources.get(keys["protocol"], "")
    return own <= set(served) and not protocol_sources.role_names(text) <= set(keys["roles"])
