"""Undoes the steps of a session that is stopping."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from ..codecs import Encoded, exact
from ..errors import PayloadError
from .steps import Step

if TYPE_CHECKING:
    from .instance import Instance


class Compensation(NamedTuple):
    """The function that undoes a step, and that step's arguments and recorded result."""

    key: str
    name: str
    function: Callable[..., Any]
    arguments: tuple[Any, ...]
    order: int
    content_type: str
    body: bytes

    async def run(self, instance: Instance) -> None:
        """Runs the function as an idempotent step."""
        takes_result, takes_arguments = self._parameters()
        result = (exact.decode(self.content_type, self.body),) if takes_result else ()
        arguments = result + (self.arguments if takes_arguments else ())
        step = _CompensatingStep(instance, f"undo/{self.key}", f"compensate {self.name}", self.function, arguments)
        step.compensates = self.order
        step.begin_attempt()
        await step.answer

    def for_checkpoint(self) -> tuple[Any, ...]:
        """Returns the fields to save.

        Raises:
            PayloadError: Another process could not run the compensation.
        """
        fields = tuple(self if self._parameters()[1] else self._replace(arguments=(None,) * len(self.arguments)))
        try:
            exact.encode(fields[2:4])
        except PayloadError as error:
            raise PayloadError(
                f"the compensation of step `{self.name}` cannot be saved in a checkpoint: {error}; "
                "pass a top-level function, or a `functools.partial` of one"
            ) from None
        return fields

    def _parameters(self) -> tuple[bool, bool]:
        """Whether the function takes the step's result, and whether it takes the step's arguments."""
        try:
            signature = inspect.signature(self.function)
        except (TypeError, ValueError):
            return True, False
        count = len(self.arguments)
        for choice, needed in (
            ((True, False), 1),
            ((True, True), 1 + count),
            ((False, False), 0),
            ((False, True), count),
        ):
            try:
                signature.bind(*[None] * needed)
            except TypeError:
                continue
            return choice
        return True, False


class _CompensatingStep(Step):
    """Makes one new attempt per incarnation, so the agent's restarts provide the backoff and the limit."""

    idempotent = True

    def failed(self, error: Exception, retry: bool) -> None:
        if self.has_run:
            super().failed(error, retry=False)
        else:
            self.begin_attempt()

    def encode_result(self, value: Any) -> Encoded:
        return super().encode_result(None)
