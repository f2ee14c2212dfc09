"""Undoes the steps of a session that is stopping."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple

from ...codecs import Body, Encoded, exact
from ...errors import PayloadError, UsageError
from .. import undo
from ..replay.run import RoleRun
from ..transport import Header
from . import mutations
from .packing import Packed, pack


class Compensation(NamedTuple):
    """The function that undoes a step, and that step's arguments and recorded result."""

    key: str
    name: str
    function: Any
    """Until `unpacked`, it may be a `Packed` function with its arguments and keywords."""
    arguments: tuple[Any, ...]
    order: int
    content_type: str
    body: bytes
    keywords: dict[str, Any] = {}

    @classmethod
    def adopt(cls, header: Header, outcome: Body) -> Compensation:
        """Returns the compensation that the outcome in an `adopt` frame describes."""
        content_type, body, description = undo.detach(header["content_type"], outcome)
        if content_type == mutations.CONTENT_TYPE:
            content_type, body, *_ = mutations.unwrap(body)
        function, arguments, keywords = undo.decode(description)
        key = header["key"].rpartition("/")[0]
        return cls(key, header["name"], function, arguments, header["order"], content_type, bytes(body), keywords)

    @property
    def has_residents(self) -> bool:
        """Whether `unpacked` needs the role's `on_load` function to have run."""
        return isinstance(self.function, Packed) and self.function.has_residents

    def unpacked(self) -> Compensation:
        """Returns it in the form that can be called."""
        if not isinstance(self.function, Packed):
            return self
        function, arguments, keywords = self.function.unpack()
        return self._replace(function=function, arguments=arguments, keywords=keywords)

    def describe(self, run: RoleRun, outcome: Encoded) -> Encoded:
        """Returns the step's outcome in the form that `adopt` takes.

        Raises:
            PayloadError: Another process could not run the compensation.
        """
        arguments = self._needed_arguments()
        if not run.has_ledger:
            return undo.attach(outcome, self.function, arguments, self.keywords)
        packed = pack(run, self.function, arguments, self.keywords)
        if packed.has_residents:
            return undo.attach_encoded(outcome, exact.encode((packed, (), {})))
        return undo.attach_encoded(outcome, (packed.content_type, (packed.body,)))

    def recorded_arguments(self) -> tuple[Any, ...]:
        """Returns the positional arguments that undo the recorded result."""
        takes_result, takes_arguments = self._parameters()
        result = (exact.decode(self.content_type, self.body),) if takes_result else ()
        return result + (self.arguments if takes_arguments else ())

    def bind(self, result: Any) -> Callable[[], Any]:
        """Returns the call that undoes the step, given its result."""
        takes_result, takes_arguments = self._parameters()
        arguments = ((result,) if takes_result else ()) + (self.arguments if takes_arguments else ())
        return partial(self.function, *arguments, **self.keywords)

    def for_checkpoint(self, run: RoleRun) -> tuple[Any, ...]:
        """Returns the fields to save.

        Raises:
            PayloadError: Another process could not run the compensation.
        """
        arguments = self._needed_arguments()
        try:
            exact.encode((self.function, arguments, self.keywords))
            return tuple(self._replace(arguments=arguments))
        except PayloadError as error:
            problem = f"{error}; pass a top-level function, or a `functools.partial` of one"
        if run.has_ledger:
            try:
                packed = pack(run, self.function, arguments, self.keywords)
                return tuple(self._replace(function=packed, arguments=(), keywords={}))
            except PayloadError as error:
                problem = f"{error}; it may use encodable values, `ctx`, `ctx.loaded` and global variables"
        raise PayloadError(f"the compensation of step `{self.name}` cannot be saved in a checkpoint: {problem}")

    def _needed_arguments(self) -> tuple[Any, ...]:
        return self.arguments if self._parameters()[1] else (None,) * len(self.arguments)

    def _parameters(self) -> tuple[bool, bool]:
        return _parameters(self.function, len(self.arguments), self.keywords) or (True, False)


def needed_keywords(
    step: str, function: Callable[..., Any], arguments: tuple[Any, ...], keywords: Mapping[str, Any]
) -> dict[str, Any]:
    """Returns the step's keyword arguments without which `function` cannot be called.

    Raises:
        UsageError: It cannot undo the step. That would otherwise show only when the session is already failing.
    """
    name = getattr(function, "__name__", "compensate")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise UsageError(f"step `{step}`: `{name}` is a generator function, so calling it would undo nothing")
    if _parameters(function, len(arguments), ()) is not None:
        return {}
    signature = inspect.signature(function)
    needed = {key: value for key, value in keywords.items() if key in signature.parameters}
    if _parameters(function, len(arguments), needed) is not None:
        return needed
    # A decorator may supply the missing arguments.
    if inspect.signature(function, follow_wrapped=False) != signature:
        return {}
    raise UsageError(
        f"step `{step}`: the compensation `{name}{signature}` cannot be called as `{name}(result, *args)` with the "
        f"step's {len(arguments)} positional arguments; bind its other parameters with `functools.partial`"
    )


def _parameters(function: Callable[..., Any], count: int, keywords: Iterable[str]) -> tuple[bool, bool] | None:
    """Whether the function takes the step's result, and whether it takes its `count` arguments. None if nothing fits."""
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return True, False
    for takes_result, takes_arguments in ((True, False), (True, True), (False, False), (False, True)):
        try:
            signature.bind(*[None] * (takes_result + takes_arguments * count), **dict.fromkeys(keywords))
        except TypeError:
            continue
        return takes_result, takes_arguments
    return None
