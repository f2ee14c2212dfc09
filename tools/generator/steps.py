"""The rules for one step: its keys, attempts, effects, values and compensations."""

from __future__ import annotations

from .history import Event, Session, Violation
from .programs import Step

FAILURES = ("error", "timeout", "unknown")
PENDING = "late"
"""A rule that the history may yet satisfy, because the code of a step can outlive its session."""
_SETTLING_ATTEMPTS = 3
_TIMEOUT = 0.09
"""That of the interpreters in seconds, less the error of their timers."""


def token(receipt: str) -> int:
    """The argument with which the step ran."""
    return int(receipt.split("/")[1])


class Executions:
    """All that one step did in one session.

    Args:
        in_lost_round: The runtime may have ended a round of the step's role while the step ran.
    """

    def __init__(self, session: Session, step: Step, in_lost_round: bool) -> None:
        self._session, self._step, self._in_lost_round = session, step, in_lost_round
        self._calls, self._lookups, self._effects, self._undos, self._begins = (
            session.of(event, step.id) for event in ("call", "lookup", "effect", "undo", "begin")
        )
        self._values = session.of("value", step.id)
        self._receipts = list(dict.fromkeys(event.value for event in sorted(self._calls + self._lookups)))
        self._effective = list(dict.fromkeys(event.value for event in self._effects))
        self._interruptions = self._count_interruptions()

    def keys(self) -> list[str]:
        """The idempotency keys of the step and of its compensations."""
        return [it.split("/")[2] for it in self._receipts] + [undo.value[1] for undo in self._undos]

    def check_single(self, reruns: int) -> None:
        """Checks a step that no rollback can reach. Restarts and resumptions may have added `reruns` attempts."""
        step = self._step
        self._check_values()
        self._check_undos()
        for earlier in self._receipts[:-1]:
            self._require(self._undone(earlier), "key", "changed its idempotency key")
        if step.recovery != "idempotent":
            for first, second in zip(self._effects, self._effects[1:]):
                # An operator who resumes after a timeout accepts a second effect.
                self._require(step.timeout and self._is_resumed(first, second), "effect", "had its effect twice")
        most = step.attempts + reruns + self._interruptions
        if step.compensate and self._session.is_stopped and not any(map(self._was_seen, self._receipts)):
            most += _SETTLING_ATTEMPTS
        self._require(len(self._calls) <= most, "attempts", f"ran {len(self._calls)} times, of at most {most}")
        if not step.compensate and self._effective and self._session.value(step.id) in ("timeout", "unknown"):
            self._require_report(self._effective[-1], "effect", "is in doubt without a report")
        for receipt in self._effective if step.compensate else ():
            is_failed = bool(self._values) and self._values[-1].value != receipt
            if self._session.is_stopped or is_failed or (self._in_lost_round and not self._values):
                self._require_undone(receipt)
            elif self._undone(receipt):
                # A step without any value was abandoned by a race.
                is_late = (bool(step.timeout) or not self._values) and not self._was_seen(receipt)
                self._require(is_late or self._lost_its_new_key(receipt), "undo", "was undone, but nothing failed")

    def check_repeated(self, surviving: str | None) -> None:
        """Checks a step that rollbacks may have displaced. `surviving` is its value in the result, if it is there."""
        step = self._step
        self._check_values()
        self._check_undos()
        for value in self._values:
            asked = self._token_at(value)
            is_own = value.value in FAILURES or token(value.value) == asked
            self._require(is_own, "arguments", f"was called with {asked}, and returned {value.value}")
        if step.recovery != "idempotent":
            self._require(len(self._effects) == len(self._effective), "effect", "had its effect twice under one key")
        for first, second in zip(self._effective, self._effective[1:]):
            self._check_succession(first, next(call for call in self._calls if call.value == second))
        if not step.compensate:
            return
        live = [it for it in self._effective if not self._undone(it)]
        if self._session.is_stopped or surviving is not None:
            for receipt in set(live) - {surviving}:
                self._require_undone(receipt)
        else:
            for receipt in live[:-1]:
                self._require_undone(receipt)
        if surviving is not None and self._undone(surviving):
            self._require(self._lost_its_new_key(surviving), "undo", "is in the result, but was undone")

    def first_undo(self) -> int | None:
        """The position of its compensation, unless that may be one of a late success, which follows no order."""
        return self._undos[0].at if self._undos and not self._step.timeout else None

    def _check_succession(self, first: str, second: Event) -> None:
        """The step had an effect, and then ran again under another key."""
        if self._step.compensate:
            if not any(undo.at < second.at for undo in self._undone(first)):
                self._require_report(first, "undo", "ran again before it was undone")
            return
        self._require(token(first) != token(second.value), "effect", "had its effect twice with the same arguments")
        self._require_report(first, "effect", "ran with other arguments without a report")

    def _check_values(self) -> None:
        """Each value needs its cause among the earlier events."""
        step = self._step
        for event in self._values:
            is_overdue = bool(step.timeout) and event.time - self._begins[0].time >= step.attempts * _TIMEOUT
            if event.value == "error":
                has_cause = self._count("refusal", event) >= step.attempts
                has_cause &= not any(token(it.value) == self._token_at(event) for it in self._effects if it < event)
            elif event.value == "timeout":
                has_cause = is_overdue
            elif event.value == "unknown" and step.recovery == "lookup":
                has_cause = is_overdue or self._count("lookup error", event) >= step.attempts
            elif event.value == "unknown":
                has_cause = step.recovery == "none" and self._interruptions > 0
            else:
                has_cause = any(effect.value == event.value and effect < event for effect in self._effects)
            self._require(has_cause, "result", f"gave {event.value} without a cause")

    def _check_undos(self) -> None:
        for receipt in {undo.value[0] for undo in self._undos}:
            undos = self._undone(receipt)
            self._require(self._step.compensate and receipt in self._effective, "undo", "had nothing to undo")
            # The outcome of a lost round may be recorded although the role does not get it.
            may_repeat = self._step.timeout or (self._in_lost_round and not self._was_seen(receipt))
            repeats = sum(not self._session.was_killed(undo) for undo in undos[:-1])
            self._require(repeats <= bool(may_repeat), "undo", "was undone twice")
            is_same = len({undo.value[1] for undo in undos}) == 1
            self._require(is_same or self._step.timeout, "key", "was undone under two idempotency keys")
        if self._step.compensate:
            for late in self._session.of("late", self._step.id):
                has_ended = any(effect > late for effect in self._effects) or late.process in self._session.history.gone
                self._require(has_ended, PENDING, "still runs")

    def _require_undone(self, receipt: str) -> None:
        is_late = self._step.timeout or self._in_lost_round
        if self._was_seen(receipt):
            self._require(self._undone(receipt), "undo", "was not undone")
        elif not self._undone(receipt):
            self._require_report(receipt, PENDING if is_late else "undo", "was neither undone nor reported")

    def _require_report(self, receipt: str, rule: str, detail: str) -> None:
        effect = next(effect for effect in self._effects if effect.value == receipt)
        self._session.require_report(effect, self._step.name, Violation(rule, f"step {self._step.id} {detail}"))

    def _lost_its_new_key(self, receipt: str) -> bool:
        """Whether a kill came between the compensation of a late success and the report of it."""
        undo = self._undone(receipt)[0]
        is_last = not any(it.process == undo.process and it.event == "start" for it in self._session.events if it > undo)
        return bool(self._step.timeout) and self._session.was_killed(undo) and is_last

    def _count_interruptions(self) -> int:
        """The incarnations that had called the step and had not got its value when they were killed."""
        ends = self._values + self._session.of("raise", self._step.id)
        last = {begin.process: begin for begin in self._begins if self._session.was_killed(begin)}
        return sum(not any(end.process == it.process and end > it for end in ends) for it in last.values())

    def _token_at(self, event: Event) -> int:
        return int(max(begin for begin in self._begins if begin < event).value)

    def _count(self, event: str, before: Event) -> int:
        return sum(it < before for it in self._session.of(event, self._step.id))

    def _was_seen(self, receipt: str) -> bool:
        return any(event.value == receipt for event in self._values)

    def _undone(self, receipt: str) -> list[Event]:
        return [undo for undo in self._undos if undo.value[0] == receipt]

    def _is_resumed(self, first: Event, second: Event) -> bool:
        return any(first < resume < second for resume in self._session.resumes)

    def _require(self, condition: object, rule: str, detail: str) -> None:
        self._session.require(condition, rule, f"step {self._step.id} {detail}")
