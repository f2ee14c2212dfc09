"""Defines `Call`, which holds the function, the arguments and the options of one call of `ctx.step`."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import copy_context
from typing import TYPE_CHECKING, Any

from ...errors import OutcomeUnknown, StepTimeout
from ...retry import Retry
from ...roles import Reading
from ..transport.introspection import Answer
from .compensations import Compensation
from .holds import Hold

if TYPE_CHECKING:
    from ..replay.run import RoleRun


class Call:
    """The function, arguments and options that all attempts of a step share."""

    # Without slots, an object with more than 30 attributes keeps them in a dict of its own, which is slower.
    __slots__ = (
        "__dict__", "__weakref__", "_is_partial", "answer", "answers_before", "arguments", "compensates", "compensation", "context",
        "execution", "follows_crash", "function", "grace", "has_read_key", "has_small_arguments", "idempotent",
        "counts_for_limits",
        "is_abandoned", "is_declared", "is_marker", "is_optional", "is_untracked", "key", "keywords", "limit_field", "name",
        "origin", "place", "reading", "readonly", "retry", "run", "settles", "shares_objects", "timeout", "unknown",
        "varies", "was_interrupted",
    )

    # Few calls have these.
    post: tuple[str, bytes] | None = None
    """If the cluster performs it, the field that says so and the signal's payload."""
    heartbeat_timeout: float | None = None
    hedge = False
    replacements = 0
    """The number of its attempts that were interrupted because the role kept retrying it."""
    hold: Hold | None = None
    refusals: tuple[type[BaseException], ...] = ()

    def __init__(self, run: RoleRun, key: str, name: str, function: Callable[..., Any], args: tuple[Any, ...] = ()):
        self.run = run
        self.key = key
        self.name = name
        self.function = function
        self.arguments = args
        self.has_small_arguments = False
        """When it was requested, `leaves.are_small` held for them."""
        self.keywords: dict[str, Any] = {}
        self.answer = Answer(loop=run.loop)
        self.answers_before = run.delivered
        """The number of the role's answers when it made this call."""
        self.context = copy_context()
        self.retry: Retry | None = None
        self.timeout: float | None = None
        self.idempotent = False
        self.readonly = False
        self.is_untracked = False
        """Its arguments are not watched for changes."""
        self.is_declared = False
        """Its function has `@rekindle.step`, so its name identifies it."""
        self.varies: tuple[str, ...] = ()
        self.is_marker = False
        """It does nothing, and only marks a place in the journal."""
        self.is_optional = False
        """An earlier release did not record it, so a replay may skip it."""
        self.origin: str | None = None
        """The key of the call before a rollback that this one continues."""
        self.has_read_key = False
        self.was_interrupted = False
        """A crash has interrupted the current attempt."""
        self.follows_crash = False
        """An earlier instance may have begun it. If it is idempotent, nothing has recorded that."""
        self.settles = 0
        """The number of an interrupted attempt whose outcome it only has to learn, in an instance without the role."""
        self.unknown: Callable[..., Any] | None = None
        self.compensation: Compensation | None = None
        """Lacks the step's outcome."""
        self.reading: Reading | None = None
        """Its `compensate_with`."""
        self.place: str | None = None
        """The line of the app that calls the step. None for a step of the runtime."""
        self.compensates: int | None = None
        self.shares_objects = False
        """It is a compensation with the role's own objects, so the next compensation sees its changes."""
        self.execution = ""
        """Tells this call from one with the same key that a rollback has displaced."""
        self.counts_for_limits = False
        """The role has requested it, unlike a compensation."""
        self.limit_field = ""
        """The part of the `step` frame that names its limit."""
        self.grace: float | None = None
        """No caller waits for it, and its code is interrupted after so many seconds."""
        self.is_abandoned = False
        self._is_partial = False

    def assign(self, key: str) -> None:
        """Takes the key that the agent has given it in the journal."""
        self.key = key
        if self.compensation is not None:
            self.compensation = self.compensation._replace(key=key)

    @property
    def is_unkeyed(self) -> bool:
        """Whether it is reversible, and its provider recognises it by something other than its idempotency key."""
        return self.compensation is not None and bool(self.idempotent or self.unknown) and not self.has_read_key

    @property
    def may_pause(self) -> bool:
        """Whether its caller is waiting, in a session that is not stopping."""
        link = self.run.link
        return not (self.answer.done() or link.is_stopped or link.is_cancelled or link.is_aborted or self.run.start.get("stopping"))

    def roots(self) -> tuple[Any, ...]:
        """The objects that the step is given."""
        return (self.function, self.unknown, *self.arguments, *self.keywords.values())

    def timeout_error(self) -> StepTimeout:
        return StepTimeout(f"step `{self.name}` did not finish within {self.timeout or 0:g} s")

    def note_partial_result(self) -> None:
        """Its code has returned after it had learned of a stop, so no equal call may get the result."""
        self._is_partial = True
        self.run.memos.put(f"partial/{self.key}", "")

    def has_partial_result(self) -> bool:
        """Is the same in a replay."""
        return self._is_partial or self.run.memos.get(f"partial/{self.key}") is not None

    def interruption_error(self) -> OutcomeUnknown:
        is_stopping = self.run.link.is_stopped or not self.run.rules.settles_calls
        cause = "the session is stopping" if is_stopping else "its caller has stopped waiting"
        return OutcomeUnknown(f"step `{self.name}` was interrupted because {cause}")

    def unknown_error(self) -> OutcomeUnknown:
        text = f"a crash interrupted step `{self.name}`, and its effect may have happened"
        if self.idempotent or self.unknown is not None:
            return OutcomeUnknown(text)
        return OutcomeUnknown(f"{text}; pass `idempotent=True` to run it again, or `unknown=` to look up its result")
