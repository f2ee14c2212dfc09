"""Builds the JSON schemas that `rekindle deploy` stores with an app's revision, from which `rekindle mcp` makes its tools."""

from __future__ import annotations

import inspect
import json
import re
from typing import Any

from . import protocol_sources, source_files
from .app import App
from .schemas import json_schema, payload_type
from .text import decode_text

_MAX_BYTES = 1 << 20


def describe(app: App) -> str:
    """Returns the JSON of `AppInterface.schemas`, or nothing if that would be too large."""
    types: dict[str, Any] = {}
    workflows: dict[str, Any] = {}
    for workflow in (app, *app.workflows.values()):
        if not workflow.roles:
            continue
        names = _type_names(workflow) if external_roles(workflow) else ()
        for name in names:
            found = (payload_type([name], role.scope) for role in workflow.roles.values())
            if (annotation := next((it for it in found if it is not Any), None)) is not None:
                types[name] = json_schema(annotation)
        workflows[workflow.name] = _describe_workflow(workflow)
    text = json.dumps({"types": types, "workflows": workflows}, default=str)
    # `json.dumps` writes an infinite bound or default as a word that is not JSON.
    text = json.dumps(json.loads(text, parse_constant=lambda _: None))
    return text if len(text) <= _MAX_BYTES else ""


def _describe_workflow(workflow: App) -> dict[str, Any]:
    description = inspect.getdoc(workflow.first_role.function) or ""
    for role in workflow.roles.values():
        if role.input_parameter is not None:
            has_default = role.input_parameter.default is not inspect.Parameter.empty
            annotation = Any if role.input_type is None else role.input_type
            described = {"description": description, "input": json_schema(annotation), "has_default": has_default}
            # The leader checks the input of a client's schedule, and must not refuse one that the decoder converts.
            accepted = json_schema(annotation, is_complete=True)
            return described if accepted == described["input"] else described | {"accepts": accepted}
    return {"description": description, "input": None}


def external_roles(workflow: App) -> set[str]:
    """The roles that the app or its protocol declares external."""
    return {*workflow.externals, *protocol_sources.external_roles(_protocol_text(workflow))}


def _protocol_text(workflow: App) -> str:
    if workflow.inline_protocol:
        return workflow.inline_protocol.text
    data = b"" if workflow.is_plain else source_files.contents(workflow.protocol) or b""
    return decode_text(data, "replace")


def _type_names(workflow: App) -> list[str]:
    """Every name between parentheses in the protocol's main file. Those that name no type are dropped later."""
    text = _protocol_text(workflow)
    return sorted(set(re.findall(r"\w+", " ".join(re.findall(r"\(([^()]*)\)", text)))))
