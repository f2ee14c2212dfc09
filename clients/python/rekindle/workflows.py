"""Declares an app's workflows, and defines `Protocol` for a protocol's text in a Python file. Each workflow is an `App` of its own, which
is deployed with its parent and shares its workers.
"""

from __future__ import annotations

import inspect
import os
import re
import sys
from collections.abc import Awaitable, Callable, Mapping
from types import FunctionType
from typing import TYPE_CHECKING, Any

from .errors import AppError
from .interactive import allows_redefinition

if TYPE_CHECKING:
    from .app import App

Workflow = Callable[..., Awaitable[Any]]
"""A function that `App.workflow` has decorated."""

_DEFINITION = "__rekindle_workflow__"
_APP_ONLY = ("name", "protocol", "environment", "preload", "max_queued")
_PROTOCOL_ONLY = ("global_protocol", "durable_messages", "count", "relies_on")


class Protocol:
    """A Scribble protocol in a Python file: `App("shop", protocol=Protocol("global protocol ..."))`.

    Diagnostics name the lines of that file, and imported modules are looked for beside it.
    """

    def __init__(self, text: str) -> None:
        if not isinstance(text, str):
            raise AppError(f"`rekindle.Protocol` takes the protocol's text, not {text!r}")
        caller = sys._getframe(1)
        self.text = text
        self.file: str = os.path.abspath(caller.f_globals.get("__file__") or "<protocol>")
        self._line = caller.f_lineno

    def positioned_text(self) -> str:
        """The text after as much white space as puts it at its line and column of the file."""
        try:
            with open(self.file, encoding="utf-8") as file:
                lines = file.readlines()
        except (OSError, ValueError):
            lines = []
        source = "".join(lines)
        call = sum(map(len, lines[: self._line - 1]))
        # The literal is in the call, or in a constant above it. One with escapes is not found.
        at = next((at for at in (source.find(self.text, call), source.rfind(self.text)) if at >= 0), None)
        if at is None:
            return "\n" * (self._line - 1) + self.text
        return "\n" * source.count("\n", 0, at) + " " * (at - source.rfind("\n", 0, at) - 1) + self.text

    def __repr__(self) -> str:
        return f"Protocol({self.text!r})"


def definition(target: object) -> App | None:
    """The app that a workflow's function, or an app, stands for. None for anything else."""
    if type(target) in (FunctionType, str):
        return getattr(target, _DEFINITION, None)
    from .app import App

    return target if isinstance(target, App) else getattr(target, _DEFINITION, None)


def choose(app: App, name: str | None = None) -> App:
    """The workflow of this name. Without a name, the app's own protocol or its only workflow."""
    if name is None and (app.has_protocol or len(app.workflows) == 1):
        return app if app.has_protocol else next(iter(app.workflows.values()))
    if name is not None and (workflow := app.workflows.get(name.removeprefix(f"{app.name}."))):
        return workflow
    known = ", ".join(f"`{workflow.name}`" for workflow in app.workflows.values()) or "none"
    if name is None:
        raise AppError(f"app `{app.name}` has several workflows\nhint: name one of {known}")
    raise AppError(f"app `{app.name}` has no workflow `{name}`\nhint: it has {known}")


def result_type(app: App) -> Any:
    """The annotation that decodes the result of a session, unless the app leaves open which workflow that runs."""
    return choose(app).first_role.result_type if app.has_protocol or len(app.workflows) == 1 else None


def add(parent: App, name: str, protocol: Protocol | str | os.PathLike[str] | None, options: Mapping[str, Any]) -> App:
    """Adds a workflow whose `options` are arguments of `App`. The others are those of the parent."""
    if parent.parent is not None:
        raise AppError(f"`{parent.name}` is a workflow itself: declare `{name}` on its app")
    if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_-]{1,64}", name):
        raise AppError(f"{name!r} is not a workflow name: use 1 to 64 letters, digits, `-` or `_`")
    if name in parent.workflows and not allows_redefinition():
        raise AppError(f"app `{parent.name}` declares the workflow `{name}` twice")
    _check_options(name, options, _keywords(type(parent).__init__))
    if protocol is not None and not isinstance(protocol, Protocol):
        protocol = os.path.join(os.path.dirname(parent.source or ""), protocol)
    app, defaults = type(parent)(name, protocol, **options), type(parent)(name).settings
    app.name, app.parent, app.source, app.is_plain = f"{parent.name}.{name}", parent, parent.source, protocol is None
    app.settings = {key: it for key, it in app.settings.items() if key in options or it != defaults.get(key)}
    app.load_hooks, app.recovery_hooks = parent.load_hooks, parent.recovery_hooks
    app.step_hooks, app.role_hooks = parent.step_hooks, parent.role_hooks
    app._role_defaults = parent._role_defaults | app._role_defaults
    if app.inherit_priority is None:
        app.inherit_priority = parent.inherit_priority
    vars(app).setdefault("_stored_edition", parent._stored_edition)
    if "cancel_grace" not in options:
        app.cancel_grace_ms = parent.cancel_grace_ms
    parent.workflows[name] = app
    return app


def declare(parent: App, function: Workflow, name: str | None, options: Mapping[str, Any], names: dict[str, Any]) -> None:
    """Adds a workflow with one role. `names` are the local variables that its annotations may use."""
    if not callable(function):
        raise AppError(f'`app.workflow` takes a function, not {function!r}; give a name as `name="..."`')
    name = name or function.__name__
    of_app, of_role = _keywords(type(parent).__init__), _keywords(type(parent).role)
    _check_options(name, options, [key for key in dict.fromkeys(of_app + of_role) if key not in _PROTOCOL_ONLY])
    app = add(parent, name, None, {key: value for key, value in options.items() if key in of_app})
    try:
        app.role(name, **{key: value for key, value in options.items() if key not in of_app})(function)
    except AppError as error:
        del parent.workflows[name]
        raise AppError(str(error).replace(f"role `{name}`", f"workflow `{name}`")) from None
    app.first_role._names = names
    link(function, app)


def link(function: Callable[..., Any], app: App) -> None:
    """Lets a function stand for a workflow."""
    setattr(function, _DEFINITION, app)


def _keywords(function: Callable[..., Any]) -> list[str]:
    parameters = inspect.signature(function).parameters.values()
    return [it.name for it in parameters if it.kind is it.KEYWORD_ONLY and it.name not in _APP_ONLY]


def _check_options(name: str, options: Mapping[str, Any], known: list[str]) -> None:
    if unknown := [option for option in options if option not in known]:
        raise AppError(f"workflow `{name}` has no option `{unknown[0]}`; its options are {', '.join(known)}")
