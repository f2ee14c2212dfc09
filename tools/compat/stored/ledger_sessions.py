"""The sessions of feature level 7, with ledgers, draws and timestamps: how a release leaves them, and how a build must continue them.

The session `APP.WORKFLOW` runs that workflow.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ..scratch import Scratch, http
from . import sessions


class End(NamedTuple):
    """A completed session.

    Attributes:
        verbs: The first word of each step, under the release and the build together.
        result: The steps whose receipts it returns, unless those are all of them in order.
        orphans: The names in its `orphaned_steps`.
    """

    verbs: str
    result: list[str] | None = None
    orphans: Sequence[str] = ()


_COMMON = {
    "draws": End("draw draw"),
    "saves_first": End("draw draw draw draw draw"),
    "saves_last": End("draw draw draw draw draw"),
    "timestamps": End("open mail mail close", ["open", "mail ada", "mail bob", "close"]),
    "claims": End("quote charge reserve undo reserve", ["quote", "charge", "reserve"]),
}
TYPESCRIPT = {f"renewals.{workflow}": end for workflow, end in _COMMON.items()}
PYTHON = {f"billing.{workflow}": end for workflow, end in _COMMON.items()} | {
    "billing.leftover": End("charge"),
    "billing.orphan": End("charge waive", ["waive"], ["charge"]),
    "billing.discrepancy": End("charge waive", ["waive"], ["charge"]),
    "billing.unsettled": End("reserve reserve undo", []),
    "billing.webhook": End("link charge"),
}
# A rollback may withdraw the questions of these, so their signals name none.
_ROLLED_BACK = (".claims", ".leftover")


def create(cluster: Scratch, ends: dict[str, End]) -> None:
    """Leaves these sessions in flight. The file `hold` must exist."""
    for session in ends:
        sessions.start(cluster, session, session)
    for session in ends:
        if session == "billing.discrepancy":
            sessions.wait_for_status(cluster, session, "paused")
        elif session == "billing.unsettled":
            sessions.wait_for_step(cluster, session, "reserve")
        else:
            sessions.wait_for_question(cluster, session)
            if not session.endswith(_ROLLED_BACK):
                sessions.wait_for_status(cluster, session, "waiting")


def resume(cluster: Scratch, ends: dict[str, End], web: str) -> None:
    """Gives each session what it waits for."""
    for session in ends:
        if session == "billing.discrepancy":
            cluster.query("session", "resume", session)
        if session == "billing.webhook":
            (link,) = sessions.steps(cluster.directory / "steps", session)
            http(web, link.removeprefix("link "), "POST", 900)
        elif session.endswith(_ROLLED_BACK):
            cluster.query("session", "signal", session, "approve")
        elif session != "billing.unsettled":
            sessions.approve(cluster, session)


def judge(cluster: Scratch, ends: dict[str, End]) -> dict[str, bool]:
    """Waits for the end of each session. Returns each expectation with whether it holds."""
    expectations = {}
    for session, end in ends.items():
        sessions.wait_for_status(cluster, session, "completed", "failed", "cancelled", "paused")
        shown = sessions.show(cluster, session)
        effects = [effect for effect in sessions.effects(cluster.directory / "steps") if effect[0] == session]
        steps = [step for _, step, _ in effects]
        draws = [value for step in steps if step.startswith("draw") for value in step.split()[1:3]]
        receipts = [f"{session} {step}" for step in (steps if end.result is None else end.result)]
        comparisons = {
            "status": ("completed", shown["status"]),
            "steps": (end.verbs, " ".join(step.split()[0] for step in steps)),
            "result": (receipts, shown.get("result")),
            "orphans": (list(end.orphans), [orphan["name"] for orphan in shown.get("orphaned_steps", [])]),
            "repeated draws": (0, len(draws) - len(set(draws))),
            "repeated keys": (int(session == "billing.unsettled"), len(effects) - len({key for *_, key in effects})),
        }
        for what, (wanted, actual) in comparisons.items():
            expectations[f"`{session}` has {what} {wanted}, not {actual} ({shown.get('reason')})"] = wanted == actual
    return expectations
