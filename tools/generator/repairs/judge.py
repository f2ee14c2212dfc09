"""Compares a repaired session with the corrected program's plain run.

Some children mail a link and pay after the click, which arrives before the repair, right after it, during its pause or
later. The operator passes only the flags that a refusal asks for. The rules require:

* `unseen question`: a click pays only the amount that its mail has shown.
* `stale answer`: after the repair, a click counts only for a child that the corrected program calls too.
* `unconfirmed repeat`: a mail or a child that stays beside its replacement was named in `confirm`.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass

from ..history import Violation
from .programs import SUSPECT, Program, Values
from .provider import FIRST_RECEIPT, Provider
from .reference import STEPS, Reference

_DOUBT = "(it may have taken effect)"
_STEP_NAMES = {"mail", "book", "hold", SUSPECT}
_NAMES = {"mail": "step `mail(", "child": "child `", "signoff": "child `", "hold": "`ctx.uuid()`"}
"""How a pause names each kind of call that a repair cannot safely redo."""


@dataclass
class Ending:
    """What the client sees of a completed session."""

    values: Values
    labels: dict[str, str]
    listed: list[str]


@dataclass
class Link:
    """The link of a `signoff`.

    Attributes:
        shown: The argument in its mail, which a click posts as its answer.
        clicked: Whether the cluster has accepted a click "before" or "after" the repair.
        payment: The receipt, the argument and the answer of the payment that has followed.
    """

    shown: int
    clicked: str | None = None
    payment: tuple[int, int, int] | None = None


class Judge:
    """The rules for one program.

    Attributes:
        is_late: The operator has repaired the session after its last call.
        known_keys: How many keys the provider had seen at the repair.
        confirmed: The names of the steps and children that the operator has accepted as repeats.
        links: By their URLs.
    """

    def __init__(self, program: Program, provider: Provider) -> None:
        self._program, self._provider = program, provider
        self.first, self.corrected = Reference(program, is_corrected=False), Reference(program, is_corrected=True)
        self.is_late, self.known_keys = False, 0
        self.confirmed: set[str] = set()
        self.links: dict[str, Link] = {}
        self._named_doubts = 0

    def _first_redone_block(self) -> int:
        """A repair keeps all calls of the blocks before this one."""
        if not (self.is_late and self._program.is_supplied):
            return self._program.wrong_block
        pairs = zip(self.first.requests, self.corrected.requests, strict=True)
        return next((at for at, (old, new) in enumerate(pairs) if old != new), len(self._program.blocks))

    def _redone_kinds(self, reference: Reference) -> list[str]:
        return [request.kind for block in reference.requests[self._first_redone_block() :] for _, request in block]

    def check_pause(self, reason: str, has_lost_worker: bool) -> list[Violation]:
        """A repair pauses before it has compensated anything, and names a call that it would have to redo."""
        kinds = set(self._redone_kinds(self.first))
        names = [_NAMES[kind] for kind in kinds & _NAMES.keys()]
        # A step that was running at the repair has no result to compensate if its worker dies.
        if has_lost_worker and not self.is_late:
            names.append(_DOUBT)
            self._named_doubts = reason.count(_DOUBT)
        if not reason.startswith("the repair would ") or not any(name in reason for name in names):
            return [Violation("needless pause", reason)]
        return [Violation("late pause", reason)] if self._provider.compensations else []

    def check_provider(self) -> list[Violation]:
        """These rules also hold after the operator has accepted a pause."""
        provider, faults = self._provider, list(self._provider.faults)
        # An effect whose result was lost cannot be compensated, so it stays if the pause has named it.
        in_the_way = {receipt for _, later in provider.overtaken for receipt in later}
        if len(in_the_way) > self._named_doubts or not in_the_way <= provider.standing.keys():
            faults += [f"{request} is compensated before a later effect" for request, _ in provider.overtaken]
        return [Violation("provider", fault) for fault in faults]

    def check_answers(self, values: Values) -> list[Violation]:
        """A click pays only what its mail has shown. After the repair, it counts only for a child that the corrected program calls."""
        violations = []
        for url, link in self.links.items():
            if link.payment is None:
                continue
            receipt, argument, answer = link.payment
            if not link.shown == argument == answer:
                violations.append(Violation("unseen question", f"the answer {answer} to an offer of {link.shown} has paid {argument}"))
            elif link.clicked != "before" and receipt not in values:
                violations.append(Violation("stale answer", f"{url} has paid {argument} after the repair had dropped its child"))
        return violations

    def check_repeats(self, values: Values) -> list[Violation]:
        """An effect that stays although the result does not use it has needed the operator's `confirm`."""
        standing = self._provider.standing.items()
        unused = Counter(effect.request.kind for receipt, effect in standing if receipt not in values)
        used_offers = sum(effect.request.kind == "payment" and receipt in values for receipt, effect in standing)
        children, confirmed_children = unused["child"] + unused["offer"] - used_offers, len(self.confirmed - _STEP_NAMES)
        faults = [f"{unused['mail']} mails stay"] if unused["mail"] and "mail" not in self.confirmed else []
        faults += [f"{children} children stay, and {confirmed_children} are confirmed"] if children > confirmed_children else []
        return [Violation("unconfirmed repeat", fault) for fault in faults]

    def check_ending(self, ending: Ending) -> list[Violation]:
        """A session that has not paused ends like the corrected program, and has kept what precedes its first change."""
        provider, expected = self._provider, self.corrected

        def resolved(values: Values, its: Provider) -> list[object]:
            return [its.standing.get(value, "void") if value and value >= FIRST_RECEIPT else value for value in values]

        comparisons = {
            "ledger": (provider.ledger(), expected.provider.ledger()),
            "result": (resolved(ending.values, provider), resolved(expected.values, expected.provider)),
            "label": (ending.labels, expected.labels),
            "needless report": (ending.listed, []),
        }
        violations = [Violation(rule, f"{own}, and not {its}") for rule, (own, its) in comparisons.items() if own != its]
        calls, most = len(provider.results) - self.known_keys, sum(STEPS.get(kind, 0) for kind in self._redone_kinds(expected))
        if self.is_late and calls > most:
            violations.append(Violation("repeat", f"{calls} calls have run after the repair, and at most {most} had to"))
        return violations
