"""Defines `Role`, which holds a role's function and reads the types of its input and result from the signature."""

from __future__ import annotations

import ast
import inspect
from collections import ChainMap
from collections.abc import Awaitable, Callable, Mapping
from functools import cached_property
from types import SimpleNamespace
from typing import Any, Generic, Literal, TypeVar, get_args, get_origin, get_type_hints

from . import codecs, source_files
from .errors import AppError

T = TypeVar("T", covariant=True)

Reading = Literal["live", "recorded"]
"""Whether a compensation sees its values as they are when it runs, or as they were when its step ended."""


class Done(Generic[T]):
    """The return value of a typed role. Only a final state creates it, so a role cannot return early."""

    def __init__(self, result: T) -> None:
        self.result = result


class Role:
    """A role that has code."""

    is_deterministic = True
    saves_every_round = False
    """It cannot replay, so it saves at each `ctx.checkpoint` unless that takes much of its time."""
    saves_locally = False
    """It can replay and leaves the timing of checkpoints to the runtime, which then keeps replays short."""

    def __init__(
        self, name: str, function: Callable[..., Awaitable[Any]], checkpoint_every: int | None, names: dict[str, Any]
    ):
        if not inspect.iscoroutinefunction(function):
            raise AppError(f"role `{name}` must be a coroutine function: declare it with `async def`")
        parameters = list(inspect.signature(function).parameters.values())
        positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
        required = [p for p in parameters if p.default is p.empty and p.kind not in (p.VAR_POSITIONAL, p.VAR_KEYWORD)]
        if not positional or any(p not in positional[:2] for p in required):
            raise AppError(
                f"role `{name}` must take the context and optionally the input: `async def {name}(ctx, input)`"
            )
        self.name = name
        self.function: Callable[..., Awaitable[Any]] = function
        self.checkpoint_every = checkpoint_every
        self.input_parameter = positional[1] if len(positional) > 1 else None
        """The parameter that receives the session's input, if there is one."""
        self._names = names
        source_files.remember(getattr(inspect.unwrap(function), "__globals__", {}))

    @cached_property
    def source(self) -> str:
        """The file of the role's function, or an empty string."""
        return getattr(getattr(inspect.unwrap(self.function), "__code__", None), "co_filename", "")

    @cached_property
    def input_type(self) -> Any:
        """The annotation of the input; None without one."""
        return self._resolve(self.input_parameter.annotation) if self.input_parameter else None

    @cached_property
    def result_type(self) -> Any:
        """The return annotation; None without one."""
        annotation = self._resolve(inspect.signature(self.function).return_annotation)
        return get_args(annotation)[0] if get_origin(annotation) is Done else annotation

    @property
    def scope(self) -> Mapping[str, Any]:
        """The names that the role's function can see, among which the protocol's payload types are looked up."""
        return ChainMap(self._names, inspect.unwrap(self.function).__globals__)

    def arguments(self, content_type: str, body: codecs.Body, decode: Callable[..., Any] = codecs.decode) -> tuple[Any, ...]:
        """Decodes the session's input to the arguments that follow the context."""
        if self.input_parameter is None or (not content_type and self.input_parameter.default is not inspect.Parameter.empty):
            return ()
        return (decode(content_type, body, self.input_type),)

    def _resolve(self, annotation: Any) -> Any:
        if annotation is inspect.Parameter.empty or annotation is None:
            return None
        holder = SimpleNamespace(__annotations__={"value": annotation})
        variables, names = inspect.unwrap(self.function).__globals__, dict(self._names)
        try:
            while True:
                try:
                    return get_type_hints(holder, variables, names, include_extras=True)["value"]
                except NameError as missing:
                    if missing.name in names or not (imported := _skipped_import(variables, missing.name)):
                        raise
                    names |= imported
        except (NameError, AttributeError, ImportError) as error:
            raise AppError(f"role `{self.name}`: cannot resolve the annotation {annotation!r}: {error}") from None


def _skipped_import(variables: Mapping[str, Any], name: str | None) -> dict[str, Any]:
    """Imports a name that a module imports only under a condition, such as `TYPE_CHECKING`. The module is unchanged."""
    imported: dict[str, Any] = {}
    module = ast.parse(source_files.text(variables.get("__file__") or ""))
    for node in (node for block in module.body if isinstance(block, ast.If) for node in block.body):
        if isinstance(node, ast.Import | ast.ImportFrom):
            node.names = [it for it in node.names if (it.asname or it.name.partition(".")[0]) == name]
            if node.names:
                exec(ast.unparse(node), dict(variables), imported)
    return imported
