"""The rules for effects: each one that stays belongs to the surviving run, or the cluster has named it."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import product

from ...accounting import unaccounted
from ..evidence import Receipt, Report
from ..plans import FAILURES, REFUSALS, Action, walk
from .case import Case

Account = Callable[[Receipt], bool]
_UNDONE = ("compensated", "unsettled")
"""The fates that promise a compensation, and so account for no live effect."""


def check_keys(case: Case) -> None:
    """An external system takes a second request with one key for a retry, if it supports keys at all."""
    used = {*case.evidence.used_keys, *(it.key for it in case.original.receipts("effect"))}
    for receipt, events in case.own.items():
        action = case.actions[receipt.id]
        if action.kind != "read":
            case.require(receipt.key not in used, _key_rule(action), f"{receipt} has the key of another request or session")
            # A rewind that names a step without a success runs it again under its key.
            is_retried = case.is_named(receipt, case.evidence.rewound)
            calls = 1 + is_retried + _calls_after_doubt(case, action)
            is_allowed = action.recovery == "idempotent" or len(events) <= calls * (1 + _requested_retries(action))
            case.require(is_allowed, "twice", f"{receipt} ran {len(events)} times")
            used.add(receipt.key)


def _calls_after_doubt(case: Case, action: Action) -> int:
    """A program that has a step twice makes the second call under the key of the first, if that has ended in doubt."""
    copies = max(sum(it.id == action.id for it in walk(variant)) for round in case.plan.rounds for variant in round.variants)
    doubts = [it for it in case.evidence.of(*FAILURES) if it.id == action.id and (it.event != "error" or action.trouble == "lost")]
    return min(max(copies - 1, 0), len(doubts))


def _key_rule(action: Action) -> str:
    return "draw" if action.drawn else "key"


def _requested_retries(action: Action) -> int:
    """A program asks for another call after an exception and, if it has retries but no lookup, after a timeout or a lost reply."""
    if action.trouble == "reset":
        return action.troubles
    if action.trouble == "lost" and action.recovery == "none":
        return action.troubles
    return action.calls - 1 if action.may_time_out and action.recovery == "none" else 0


def check_undos(case: Case) -> None:
    """A compensation is the last use of its key, and follows those of the dependent effects."""
    for receipt, undos in case.undos.items():
        if receipt not in case.own:
            case.require(False, "foreign", f"{receipt} is undone, but is not an effect of this session")
            continue
        rule = _key_rule(case.actions[receipt.id])
        is_last = case.own[receipt][-1] < undos[-1]
        case.require(is_last or case.is_spent_draw_named(receipt), rule, f"{receipt} ran again after its compensation")
        for dependent in (it for it in case.undos if it.basis == receipt.key):
            # A spent UUID gives two effects one key, and the dependent rests on the last one before it.
            began, ended = case.effects.get(dependent, undos)[0], case.undos[dependent][0]
            basis = max((it for it in case.own[receipt] if it < began), default=case.own[receipt][0])
            case.require(not any(basis < it < ended for it in undos), "undo order", f"{receipt} is undone before {dependent}")


def check_suspicions(case: Case) -> None:
    """Without a lost reply, nothing may settle a step. Any fault can lose one, so this holds for sessions without faults."""
    evidence = case.evidence
    processes = {event.process for event in evidence.of("variant", "raised", "effect", "undo")}
    has_faults = evidence.rollbacks or evidence.operations or evidence.original or evidence.has_lost_agent or evidence.of("crash", "raise", "detour")
    if has_faults or evidence.may_be_taken_over or len(processes) > 1:
        return
    for receipt in evidence.receipts("raised").keys() - evidence.receipts("seen").keys():
        is_settled = receipt in evidence.receipts("return") or receipt in case.undos
        case.require(not is_settled, "suspicion", f"{receipt} is repeated, looked up or undone after a plain error")


def check_repeats(case: Case) -> None:
    """Only a rewind may repeat an equal step, once for each time that it names the step. After an error, an equal call is a new one."""
    sequences = [variant for round in case.plan.rounds for variant in round.variants]
    sequences += [action.detour for action in case.plan.actions()]
    for request, count in Counter(it.request for it in case.live if it not in case.unanswered).items():
        action = case.actions[request.id]
        if count > 1 and action.kind != "child":
            effect = next(it for it in case.live if it.request == request)
            most = max(sum(it.id == action.id for it in walk(sequence)) for sequence in sequences)
            most += sum(case.names(report, effect) for report in case.evidence.rewound)
            # A step in doubt that the rewind could not settle is both in its plan and listed afterwards.
            if effect not in case.evidence.receipts("seen") and case.is_named(effect, case.evidence.orphans):
                most += sum(case.names(report, effect) for report in case.evidence.to_undo)
            case.require(count <= most, "repeat", f"{request} has {count} effects")


def check_remains(case: Case) -> None:
    """Each call of the surviving run, and each report, accounts for one live effect."""
    evidence, returned = case.evidence, case.evidence.receipts("return")
    reports = evidence.orphans + evidence.of_children
    named: list[Account] = [partial(case.names, report) for report in reports if report.fate not in _UNDONE]
    named += [partial(_is_unclear, case, report) for report in evidence.unclear for _ in range(report.steps)]
    named += [it.__eq__ for it in case.unanswered if case.actions[it.id].error in REFUSALS]
    if case.run:
        remains = unaccounted([it for it in case.live if it not in case.run.receipts or _is_due(case, it)], named)
    else:
        runs = ([partial(_is_result, case, call) for call in calls] for calls in _interrupted_runs(case))
        remains = min((unaccounted(case.live, [*named, *run]) for run in runs), key=len)
    for receipt in remains:
        rules = {"doubt": receipt not in returned, "uncompensated": _is_due(case, receipt)}
        rules |= {"cleanup": _lacks_cleanup(case, receipt), "surplus": True}
        detail = f"{case.actions[receipt.id].kind} {receipt} stays in a {evidence.status} session, and is not reported"
        case.require(False, next(rule for rule, applies in rules.items() if applies), detail)


def _is_unclear(case: Case, report: Report, effect: Receipt) -> bool:
    """A counted entry shows the arguments of only one of its steps."""
    return case.actions[effect.id].is_suspect and effect in case.unanswered and case.names(report._replace(arguments=""), effect)


def _is_due(case: Case, effect: Receipt) -> bool:
    return case.actions[effect.id].reversible and case.evidence.status in ("failed", "cancelled")


def _interrupted_variants(case: Case) -> Iterator[Sequence[list[Action]]]:
    """Yields the variants that `main` was in at some time since the request to stop."""
    rounds = case.plan.rounds
    if case.plan.mode in ("replay", "divergent"):
        # A replay takes nothing back until it differs.
        yield from product(*(round.variants for round in rounds))
        return
    stop = min((event.at for event in case.evidence.of("cancel", "terminate")), default=math.inf)
    begun: list[list[Action]] = []
    for event in case.original.of("variant") + case.evidence.of("variant"):
        if event.at > stop:
            yield begun
        begun = [*begun[: event.id], rounds[event.id].variants[event.value]]
    yield begun


def _interrupted_runs(case: Case) -> Iterator[list[Action]]:
    """Yields the actions of each run that the client may have stopped."""
    for variants in _interrupted_variants(case):
        actions = [it for variant in variants for it in walk(variant)]
        yield actions
        for exchange in (it for it in actions if it.detour):
            yield [it for it in actions if it not in exchange.branches[0]] + exchange.detour


def _is_result(case: Case, call: Action, effect: Receipt) -> bool:
    is_asked = (str(call.id), str(call.argument), call.function) == (effect.id, effect.argument, effect.function)
    if not is_asked or _is_due(case, effect) or _lacks_cleanup(case, effect):
        return False
    return effect in case.evidence.receipts("return")


def _lacks_cleanup(case: Case, effect: Receipt) -> bool:
    """Whether the effect is in a `try` block whose cleanup a cancellation has skipped.

    The cleanup's step must reach the provider or get its outcome.
    """
    blocks = [it for it in case.plan.actions() if it.kind == "try" and any(str(op.id) == effect.id for op in it.branches[0])]
    around = {block.id for block in blocks}
    events = [it for it in case.evidence.of("try", "finally") if it.id in around]
    entry = max((it.at for it in events if it.event == "try" and it < case.own[effect][0]), default=0)
    steps = {step.id for block in blocks for step in block.branches[1]}
    cleanups = [it for it in case.evidence.of("effect", "trouble", "seen", *FAILURES) if it.id in steps]
    is_cleaned = any(it.at > entry for it in cleanups)
    return case.evidence.status == "cancelled" and bool(events) and not is_cleaned
