"""The rules for the run that a session claims: its effects are live and in order, and the client has seen that run."""

from __future__ import annotations

from itertools import permutations, product

from ..plans import Plan, walk
from .case import Case
from .runs import ClaimedRun


def check_run(case: Case) -> None:
    """A failed session has compensated its run, so only the values are checked there."""
    if (run := case.run) is None:
        return
    case.violations += run.violations
    for receipt in run.receipts:
        case.require(receipt in case.effects, "missing", f"{receipt} is in the result, but never happened")
    if case.evidence.status == "completed" and run.receipts.keys() <= case.effects.keys():
        _check_live(case, run)
        _check_order(case, run)
        _check_shown(case, run)


def _check_live(case: Case, run: ClaimedRun) -> None:
    undone = case.original.receipts("undo") | case.undos
    repaired = case.original.receipts("repair") | case.evidence.receipts("repair")
    for receipt in run.receipts:
        if case.is_spent_draw_named(receipt):
            continue
        case.require(receipt not in undone, "undone", f"{receipt} is in the result, but was undone")
        if receipt in repaired:
            is_listed = case.is_named(receipt, case.evidence.orphans + case.original.orphans)
            is_told = receipt in case.evidence.receipts("tell")
            case.require(is_listed and not is_told, "repaired", f"{receipt} is in the result, but the operator undid it")


def _commuting(plan: Plan) -> set[tuple[str, str]]:
    """The pairs of actions that some variant runs concurrently, so that either order is that of a run."""
    branches = (pair for action in plan.actions() if action.kind != "try" for pair in permutations(action.branches, 2))
    return {(str(one.id), str(other.id)) for pair in branches for one, other in product(*map(walk, pair))}


def _check_order(case: Case, run: ClaimedRun) -> None:
    commuting = _commuting(case.plan)
    reports = case.evidence.orphans + case.original.orphans
    rewound = case.evidence.rewound + case.original.rewound
    for later, past in run.receipts.items():
        action = case.actions[later.id]
        # A call that raised an exception fixes no order.
        happened = case.effects[later][-1 if action.kind == "read" or action.trouble == "reset" else 0]
        for earlier in past:
            if case.actions[earlier.id].kind == "read" or (earlier.id, later.id) in commuting:
                continue
            if happened < case.effects[earlier][0]:
                is_reported = case.is_named(earlier, reports) or case.is_named(later, reports)
                # A rewind keeps the children that have completed, and the UUIDs of the effects that stay.
                is_reported |= (action.kind == "child" or action.drawn) and case.is_named(later, rewound)
                # It also keeps the key of a step that was running, so the provider answers with the earlier effect.
                is_reported |= case.is_named(later, (it for it in rewound if it.fate == "retried"))
                detail = f"{action.kind} {later} follows {earlier}, but happened before it"
                case.require(is_reported, "stale read" if action.kind == "read" else "order", detail)


def _check_shown(case: Case, run: ClaimedRun) -> None:
    evidence = case.evidence
    for kind, seen in (("publish", evidence.published), ("label", evidence.label)):
        last = run.shown[kind][-1] if run.shown[kind] else None
        case.require(seen == last, kind, f"the client sees {seen}, but the last `{kind}` was {last}")
    expected, outputs = run.shown["output"], evidence.outputs
    # Released outputs stay after a rewind, and stay with the original of a fork.
    if case.is_rewound:
        remaining = iter(outputs)
        is_right = all(it in remaining for it in expected)
    else:
        is_right = outputs == expected[len(expected) - len(outputs) if evidence.original else 0 :]
    case.require(is_right, "outputs", f"the outputs are {outputs}, not {expected}")
