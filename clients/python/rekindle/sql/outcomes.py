"""Decides whether an exception in a transactional step is retried, fails the step, or leaves it unknown whether the step has committed."""

from __future__ import annotations

from typing import TYPE_CHECKING
from weakref import WeakKeyDictionary, WeakSet

from ..errors import OutcomeUnknown, StepError, StepTimeout, summary, terminal_error
from ..retry import ON_REQUEST, Retry
from ..worker.steps.misses import Miss
from . import failures
from .execution import Phase

if TYPE_CHECKING:
    from ..worker.steps.attempt import Attempt

_TRANSIENT_ATTEMPTS = 30

_outages: WeakSet[OutcomeUnknown] = WeakSet()
"""The type of an error does not show its source: the function may raise a `ConnectionError` of its own."""
_histories: WeakKeyDictionary[object, dict[str, dict[int, bool]]] = WeakKeyDictionary()
"""By call, transaction and number of the attempt: whether that attempt or an earlier one may have committed."""


class Policy(Retry):
    """Retries what the app asks for, and always the errors after which only a repeat finds the outcome."""

    def __init__(self, own: Retry | int | None) -> None:
        if not isinstance(own, Retry):
            own = Retry() if own is True else Retry(attempts=own) if own else ON_REQUEST
        super().__init__(own.on, own.attempts, own.initial, own.max, own.factor, jitter=own.jitter, then=own.then)

    def allows(self, error: BaseException, attempt: int) -> bool:
        is_outage = isinstance(error, OutcomeUnknown) and error in _outages
        is_unsettled = is_outage or isinstance(error, StepTimeout) or failures.is_transient(error)
        return (is_unsettled and attempt < _TRANSIENT_ATTEMPTS) or super().allows(error, attempt)


class Outcome:
    """Of one transaction in one attempt."""

    def __init__(self, attempt: Attempt, name: str) -> None:
        self._attempt, self._name = attempt, name
        self._history = _histories.setdefault(attempt.call, {}).setdefault(name, {})
        # Nothing records that an earlier incarnation has begun an idempotent step.
        is_first = attempt.true_number == 1 and attempt.call.run.start["incarnation"] <= 1
        before = self._history.get(attempt.number - 1, not is_first)
        self._follows_doubt = self._history.get(attempt.number, before)
        self._history[attempt.number] = True

    def require_latest(self) -> None:
        """Stops a thread that gets the key after its timeout. The key's row fences only earlier incarnations."""
        if max(self._history) > self._attempt.number:
            raise StepError(f"transaction `{self._name}` did not run: a later attempt has replaced this one")

    def require_certain(self, error: Exception, phase: Phase) -> None:
        """Raises `OutcomeUnknown`, unless the error proves that the step has failed, or is retried anyway."""
        attempt, policy = self._attempt, self._attempt.call.retry
        may_have_committed = phase == "claimed" or (phase == "unread" and self._follows_doubt)
        self._history[attempt.number] = may_have_committed
        is_outage = phase != "failed" and failures.is_outage(error)
        if not (may_have_committed or is_outage):
            if isinstance(policy, Policy):
                # The step is this transaction, which has left nothing.
                attempt.finding = Miss(cause="raised" if terminal_error(error) is None else "terminal", refused=True)
            return
        unknown = OutcomeUnknown(f"transaction `{self._name}` may have committed: {summary(error)}")
        if is_outage:
            _outages.add(unknown)
        if policy is None or not policy.allows(error, attempt.number):
            raise unknown from error
        # The code of an enclosing step could take the error for a failure, so it sees it only if its retry needs that.
        if not isinstance(policy, Policy) and policy.allows(unknown, attempt.number):
            raise unknown from error
        if isinstance(policy, Policy):
            attempt.finding = Miss(cause="unsure") if may_have_committed else Miss(cause="raised", refused=True)
