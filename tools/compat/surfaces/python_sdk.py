"""Public items of the Python packages `rekindle` and `rekindle_worker`: names, base classes, members, constants and parameters."""

import enum
import importlib
import inspect
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType

MODULES = [
    "rekindle",
    "rekindle.langgraph",
    "rekindle.openai_agents",
    "rekindle.pydantic_ai",
    "rekindle.sql",
    "rekindle.testing",
    "rekindle.typed",
    "rekindle_worker",
    "rekindle_worker.testing",
    "rekindle_worker.typed",
]
# Only the package `rekindle` itself uses these.
_INTERNAL = {
    *(f"{kind}.__init__" for kind in ("AsyncHandle", "Child", "Context", "FailedMessage", "Handle", "Message")),
    *("App.first_role", "FailedMessage.encoded", "Recovery.of", "Retry.allows", "Retry.delay"),
    *("App.has_protocol", "App.may_roll_back", "Callback.__init__", "Protocol.positioned_text", "Request.__init__"),
    *("Retry.delay_after", "openai_agents.ProtocolTools.expand", "sql.Relay.__init__"),
}
# Programs only construct these. Their other members and their bases follow the framework's version.
_PLUGINS = {"rekindle.pydantic_ai.Durability", "rekindle.pydantic_ai.ProtocolTools"}
# The bases of these only divide the implementation.
_COMPOSED = {"rekindle.App", "rekindle.Context"}
# Generated code calls these.
_PROTECTED = {"__init__", "_leave", "_receive", "_send"}


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """The facts of the package that Python imports; PYTHONPATH selects another."""
    return {fact for name in MODULES for fact in facts(importlib.import_module(name))}


def facts(module: ModuleType) -> Iterator[str]:
    """The facts of the items in the module's `__all__`, or else of the public ones that it defines."""
    items = {name: item for name, item in vars(module).items() if callable(item)}
    defined = [name for name, item in items.items() if item.__module__ == module.__name__]
    for name in getattr(module, "__all__", [name for name in defined if not name.startswith("_")]):
        item, path = getattr(module, name), f"{module.__name__}.{name}"
        yield f"{path}: exists"
        if path in _PLUGINS:
            yield from _function(f"{path}.__init__", item.__init__)
        elif inspect.isclass(item):
            yield from _class(path, item)
        elif inspect.isfunction(item):
            yield from _function(path, item)
        elif isinstance(item, int):
            yield f"{path}: is an int"


def _class(path: str, kind: type) -> Iterator[str]:
    bases = [] if path in _COMPOSED else [base.__name__ for base in kind.__mro__[1:-1]]
    yield from (f"{path}: is a {base}" for base in bases if base != "ReprEnum" and not base.startswith("_"))
    if issubclass(kind, enum.Enum):
        yield from (f"{path}.{member.name}: = {member.value!r}" for member in kind)
        return
    own = [base for base in kind.__mro__ if base.__module__.partition(".")[0] == kind.__module__.partition(".")[0]]
    for name in {name for base in own for name in (*vars(base), *inspect.get_annotations(base))}:
        if f"{path}.{name}".removeprefix("rekindle.") in _INTERNAL:
            continue
        if not name.startswith("_") or name in _PROTECTED:
            yield f"{path}.{name}: exists"
            if inspect.isroutine(member := getattr(kind, name, None)) and callable(member):
                yield from _function(f"{path}.{name}", member)


def _function(path: str, function: Callable[..., object]) -> Iterator[str]:
    yield f"{path}: is {'async' if inspect.iscoroutinefunction(function) else 'synchronous'}"
    parameters = [parameter for name, parameter in inspect.signature(function).parameters.items() if name != "self"]
    required = 0
    for position, parameter in enumerate(parameters):
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            yield f"{path}: takes {parameter.kind.description} arguments"
            continue
        if parameter.kind != parameter.KEYWORD_ONLY:
            yield f"{path}: takes {parameter.name} at position {position}"
        if parameter.kind != parameter.POSITIONAL_ONLY:
            yield f"{path}: takes {parameter.name} by name"
        if parameter.default is parameter.empty:
            required += 1
        elif " at 0x" in repr(parameter.default):
            yield f"{path}: {parameter.name} has a default"
        else:
            yield f"{path}: {parameter.name} defaults to {parameter.default!r}"
    yield from (f"{path}: requires at most {count} argument(s)" for count in range(required, len(parameters) + 1))
