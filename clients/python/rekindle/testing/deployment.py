"""Deploys the apps of a test, and checks what the test passes to them before any role runs."""

from __future__ import annotations

import json
import os
from typing import Any

from .. import protocol_sources
from ..app import App
from ..errors import AppError, UsageError
from ..machines import project
from .cluster import Cluster
from .plan import Plan, family_of


def deploy(cluster: Cluster, plan: Plan) -> None:
    """Prepares the cluster for all runs of a plan.

    Raises:
        AppError: An app or its protocol is invalid.
        UsageError: The cluster rejects a size, the id, the input or a signal.
    """
    for app in plan.deployed:
        manifest = _manifest(app)
        if app is plan.app:
            _set_sizes(app, manifest, plan.sizes)
        elif app is plan.app.parent:
            _set_sizes(plan.app, manifest["workflows"][plan.app.name.rpartition(".")[2]], plan.sizes)
        is_contained = bool(os.environ.get("REKINDLE_TEST_IMAGE"))
        sources = protocol_sources.collect(manifest, os.path.dirname(app.protocol)) if is_contained else {}
        cluster.request("deploy", json.dumps(manifest).encode(), protocol=app.protocol, sources=sources)
        if refusal := cluster.refusal():
            if not is_contained:
                _check_roles(app)
            raise AppError(f"app `{app.name}` is invalid: {refusal}")
    for signal in (None, *{signal[:2]: signal for signal in plan.signals}.values()):
        plan.start(cluster)
        if signal is not None:
            signal.send(cluster)
        if refusal := cluster.refusal():
            raise UsageError(refusal)


def _manifest(app: App) -> dict[str, Any]:
    manifest = app.manifest(app.protocol)
    # With durable messages the cluster reports each one. An eviction would be a replay that the test did not ask for.
    for keys in (manifest, *manifest.get("workflows", {}).values()):
        keys.update(durable_messages=True, evict_after_ms=0)
    return manifest | {"schedules": []}


def _set_sizes(app: App, manifest: dict[str, Any], sizes: dict[str, int]) -> None:
    roles = {name: dict(settings) for name, settings in manifest["roles"].items()}
    for family, size in sizes.items():
        if family not in roles:
            raise UsageError(
                f"a size is given for `{family}`, but the roles of app `{app.name}` are {', '.join(roles)}"
            )
        if type(size) is not int or size < 1:
            raise UsageError(f"the size of `{family}` must be an integer of at least 1, but is {size!r}")
        roles[family]["count"] = size
    manifest["roles"] = roles


def _check_roles(app: App) -> None:
    if app.inline_protocol or not app.has_protocol:
        return
    declared = sorted({*app.roles, *app.externals})
    required = sorted(set(map(family_of, project(app.protocol, app.settings.get("global_protocol")))))
    if declared != required:
        raise AppError(f"app `{app.name}` declares the roles {declared}, but its protocol has {required}")
