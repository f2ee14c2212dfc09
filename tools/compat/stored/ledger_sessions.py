"""The sessions of feature levels 7 and 8, with ledgers, draws and signatures: how a release leaves them, and how a build must continue them.

The session `APP.WORKFLOW` runs that workflow.
"""

from collections.abc import Sequence
from typing import NamedTuple

from ..scratch import Scratch, http
from . import sessions


class End(NamedTuple):
    """A finished session.

    Attributes:
        verbs: The first word of each step, under the release and the build together.
        result: The steps whose receipts it returns, unless those are all of them in order.
        orphans: The names in its `orphaned_steps`.
        repeats: The number of steps that run again under their idempotency key.
        status: Only a completed session has a result.
    """

    verbs: str
    result: list[str] | None = None
    orphans: Sequence[str] = ()
    repeats: int = 0
    status: str = "completed"


_COMMON = {
    "draws": End("draw draw"),
    "saves_first": End("draw draw draw draw draw"),
    "saves_last": End("draw draw draw draw draw"),
    "timestamps": End("open mail mail close", ["open", "mail ada", "mail bob", "close"]),
    "claims": End("quote charge reserve undo reserve", ["quote", "charge", "reserve"]),
}
_PYTHON = {
    "leftover": End("charge"),
    "orphan": End("charge waive", ["waive"], ["charge"]),
    "discrepancy": End("charge waive", ["waive"], ["charge"]),
    "unsettled": End("reserve reserve undo", [], repeats=1),
    "webhook": End("link charge"),
}
_COMMON_MATCHING = {
    "signed": End("open mail mail close", ["open", "mail ada", "mail bob", "close"]),
    "repriced": End("charge", orphans=["charge"]),
    "patches": End("open stored late"),
    "doubted": End("reserve reserve undo", repeats=1, status="failed"),
}
_PYTHON_MATCHING = {
    "disputed": End("charge", orphans=["charge"]),
    "reordered": End("open mail", ["mail", "open"]),
    "undone": End("charge waive", ["waive"], ["charge"]),
    "renewed": End("quote reserve undo quote reserve", ["reserve"]),
    "overdue": End("charge", [], ["charge"]),
    "granted": End("charge look", ["charge"], repeats=1),
}
# In the other releases, its compensations would see live values, or pause without `compensate_with`.
_ONLY_IN = {"acd68799": {"seats": End("aisle window cancel-window cancel-aisle", status="failed")}}
WITHOUT_MATCHING = {"fe7b329e"}
# These releases compare timestamps that their replays do not repeat.
_WITH_REAL_CLOCKS = {"acd68799", "4e215796", "cad44a49", "cf139602"}
# The sessions that are stored in a pause, with the flags that resume them.
_PAUSED = {
    "billing.discrepancy": [],
    "billing.disputed": ["--accept-changes"],
    "billing.reordered": ["--accept-changes"],
    "billing.undone": ["--undone=charge"],
}
# The sessions that are stored during a step.
_RUNNING = {"billing.unsettled": "reserve", "billing.granted": "charge"}
# A rollback may withdraw the questions of these, so their signals name none.
_ROLLED_BACK = (".claims", ".leftover")


def _common(commit: str) -> dict[str, End]:
    return _COMMON | {"timestamps": _COMMON["timestamps"]._replace(orphans=["stamp"] if commit in _WITH_REAL_CLOCKS else [])}


def python(commit: str) -> dict[str, End]:
    """The Python sessions that a release stores."""
    matching = {} if commit in WITHOUT_MATCHING else _COMMON_MATCHING | _PYTHON_MATCHING
    return {f"billing.{workflow}": end for workflow, end in (_common(commit) | _PYTHON | matching | _ONLY_IN.get(commit, {})).items()}


def typescript(commit: str) -> dict[str, End]:
    """The TypeScript sessions that a release stores."""
    matching = {} if commit in WITHOUT_MATCHING else _COMMON_MATCHING
    return {f"renewals.{workflow}": end for workflow, end in (_common(commit) | matching).items()}


def create(cluster: Scratch, ends: dict[str, End]) -> None:
    """Leaves these sessions in flight. The file `hold` must exist."""
    for session in ends:
        sessions.start(cluster, session, session)
    for session in ends:
        if session in _PAUSED:
            sessions.wait_for_status(cluster, session, "paused")
        elif session in _RUNNING:
            sessions.wait_for_step(cluster, session, _RUNNING[session])
        else:
            if session == "billing.renewed":
                sessions.rewind(cluster, session, "quote")
            sessions.wait_for_question(cluster, session)
            if not session.endswith(_ROLLED_BACK):
                sessions.wait_for_status(cluster, session, "waiting")


def resume(cluster: Scratch, ends: dict[str, End], web: str) -> None:
    """Gives each session what it waits for."""
    for session in ends:
        if session in _PAUSED:
            cluster.query("session", "resume", session, *_PAUSED[session])
        if session == "billing.webhook":
            (link,) = sessions.steps(cluster.directory / "steps", session)
            http(web, link.removeprefix("link "), "POST", 900)
        elif session.endswith(_ROLLED_BACK):
            cluster.query("session", "signal", session, "approve")
        elif session not in _RUNNING:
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
            "status": (end.status, shown["status"]),
            "steps": (end.verbs, " ".join(step.split()[0] for step in steps)),
            "result": (receipts if end.status == "completed" else None, shown.get("result")),
            "orphans": (list(end.orphans), [orphan["name"] for orphan in shown.get("orphaned_steps", [])]),
            "repeated draws": (0, len(draws) - len(set(draws))),
            "repeated keys": (end.repeats, len(effects) - len({key for *_, key in effects})),
        }
        for what, (wanted, actual) in comparisons.items():
            expectations[f"`{session}` has {what} {wanted}, not {actual} ({shown.get('reason')})"] = wanted == actual
    return expectations
