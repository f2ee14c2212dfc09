"""Plays an operator who gives a step its result, or does what the hint of a pause says."""

from __future__ import annotations

import contextlib
import re
from random import Random

import rekindle

from .evidence import Receipt
from .plans import FAILURES, Action, Plan
from .sessions import Session

_REWIND = re.compile(r"(?:rewind the session to|run `session repair` for) step `([^`]*)`(?: of role `([^`]*)`)?")
_CHECK = re.compile(r"hint: .*(check that first|first check)")
_LATER_EFFECTS = "these effects have followed"


class Repairer:
    """Repairs the step that the plan names. It knows the ledger, as a person with access to the external system would."""

    def __init__(self, session: Session, plan: Plan, random: Random) -> None:
        self._session, self._plan, self._random = session, plan, random
        self._evidence = session.evidence
        self._step: Action = next(it for it in plan.actions() if it.id == plan.repaired)

    async def follow_hint(self, reason: str) -> str:
        """Returns "resume" or "cancel" if that remains to be done, and otherwise "rewind"."""
        self._session.read()
        effect = self._effect()
        # A result is the only way to continue after a check that has found an effect.
        must_not_run = bool(effect and _CHECK.search(reason))
        if must_not_run or self._random.random() < 0.2:
            with contextlib.suppress(rekindle.InvalidRequest):
                await self.supply(effect if self._random.random() < 0.5 else None)
                return self._follow("result")
            if must_not_run:
                return "cancel"
        if _LATER_EFFECTS in reason:
            if self._evidence.hints.count("lock") or self._random.random() < 0.3:
                return "cancel"
            await self._session.rewind(role=self._plan.main, step="lock")
            return self._follow("lock")
        if not (hint := _REWIND.search(reason)):
            return "resume"
        plan = await self._session.rewind(step=hint[1], role=hint[2])
        self._evidence.unsafe += [it.name for it in plan.steps if it.fate not in ("repeated", "answered") and it.name != self._step.name]
        return self._follow("retry")

    def _follow(self, hint: str) -> str:
        self._evidence.hints.append(hint)
        return "rewind"

    async def supply(self, receipt: Receipt | None = None) -> None:
        """Gives the step this receipt, or one that the provider has issued outside the session."""
        self._session.read()
        value = "|".join(receipt or self._request()._replace(key="supplied"))
        self._session.note("supply", value, self._step.id)
        outcome = self._outcome()
        await self._session.rewind(step=self._step.name, result=value)
        self._session.note("supplied", value, self._step.id)
        self._evidence.supplied = outcome

    def _own(self, *kinds: str) -> list[Receipt]:
        return [Receipt.parse(it.value) for it in self._evidence.of(*kinds) if it.id == self._step.id]

    def _request(self) -> Receipt:
        """That of the step's last call."""
        step = self._step
        if known := self._own("effect", "seen", *FAILURES):
            return known[-1].request
        if step.dependent or step.drawn:
            raise rekindle.InvalidRequest("the operator does not know the request")
        return Receipt(str(step.id), str(step.argument), "", "", step.function, "")

    def _effect(self) -> Receipt | None:
        """What the step's last call has left at the provider."""
        live = [it for it in self._own("effect") if it not in self._own("undo") and it.request == self._request()]
        return live[-1] if live else None

    def _outcome(self) -> str:
        if self._own("seen"):
            return "succeeded"
        is_doubtful = self._own("timeout", "unknown", "unstorable") or not self._own("error")
        return "in doubt" if is_doubtful else "failed"
