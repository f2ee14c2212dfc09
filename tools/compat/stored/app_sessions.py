"""The app sessions in a release's data directory: how the release leaves them, and how a build must continue them."""

import json
from collections import Counter
from typing import Any

from tools.cluster import until

from ..scratch import Scratch
from . import sessions

# A stored revision names its interpreter, so this one has to exist on every machine. It has no SDK, so each binary supplies its own.
_PYTHON = "/usr/bin/python3"
_CHARGES = ["charge 0", "charge 1", "charge 2"]
_SHIPPED = [*_CHARGES, "ship"]
_REFUNDED = [*_SHIPPED, "refund charge 2", "refund charge 1", "refund charge 0"]
_INPUTS: dict[str, dict[str, Any]] = {
    "app-completed": {},
    "app-failed": {},
    "app-waiting": {},
    "app-waiting-to-fail": {},
    "app-paused": {},
    "app-parent": {"child": True},
    "app-running": {"held": "charge 1"},
    "app-running-idempotent": {"held": "ship"},
}
_TYPESCRIPT = "app-typescript"
# The steps that run in each session, under the release and the build together.
_EFFECTS = {
    **dict.fromkeys(_INPUTS, _SHIPPED),
    "app-failed": _REFUNDED,
    "app-waiting-to-fail": _REFUNDED,
    "app-running": ["charge 0", "charge 1", "look up charge 1", "charge 2", "ship"],
    "app-running-idempotent": [*_SHIPPED, "ship"],
    _TYPESCRIPT: ["open", "close"],
}


def prepare(cluster: Scratch) -> None:
    """Makes the binary under test the only source of the Python SDK. Call it before a process starts."""
    cluster.environment.pop("PYTHONPATH", None)
    # Otherwise each worker compiles the unpacked SDK again.
    cluster.environment.pop("PYTHONDONTWRITEBYTECODE", None)
    cluster.environment["REKINDLE_PYTHON"] = _PYTHON


def create(cluster: Scratch) -> None:
    """Leaves sessions that are running, waiting, paused and finished. The file `hold` must exist."""
    sessions.deploy(cluster, "orders/orders.py")
    sessions.deploy(cluster, "tally/tally.ts")
    cluster.query("session", "start", "--app=tally", "--session", _TYPESCRIPT)
    for session, order in _INPUTS.items():
        cluster.query("session", "start", "--app=orders", "--session", session, "--input", json.dumps(order))
    _answer(cluster, "app-completed", "approve")
    _answer(cluster, "app-failed", "reject")
    until(lambda: _statuses(cluster)["app-paused"] == "waiting" and _asks(cluster, "app-paused"), "the question")
    cluster.query("session", "pause", "app-paused")
    stored = {session: session.split("-")[1] for session in _INPUTS} | {"app-parent": "waiting", _TYPESCRIPT: "waiting"}

    def is_stored() -> bool:
        statuses, steps = _statuses(cluster), _steps(cluster)
        children = statuses.keys() - stored.keys()
        return (
            statuses == stored | dict.fromkeys(children, "waiting")
            and [_asks(cluster, child) for child in children] == [True]
            and all(_asks(cluster, session) for session in ("app-waiting", "app-waiting-to-fail", _TYPESCRIPT))
            and all(order["held"] in steps.get(session, []) for session, order in _INPUTS.items() if "held" in order)
        )

    until(is_stored, "the app sessions to stand still")


def complete(cluster: Scratch) -> dict[str, bool]:
    """Runs every stored session to its end. Returns each expectation with whether it holds."""
    before = _statuses(cluster)
    (child,) = before.keys() - _EFFECTS.keys()
    cluster.query("session", "resume", "app-paused")
    for session in sorted(before.keys() - {"app-completed", "app-failed"}):
        _answer(cluster, session, "reject" if session == "app-waiting-to-fail" else "approve")
    until(lambda: set(_statuses(cluster).values()) <= {"completed", "failed", "paused"}, "the app sessions to end")

    after, steps = _statuses(cluster), _steps(cluster)
    performed = sessions.effects(cluster.directory / "effects")
    keys = Counter(key for _, step, key in performed if not step.startswith("look up"))
    expectations = {
        "a paused app session is still paused": before["app-paused"] == "paused",
        "only the interrupted step repeats an idempotency key": sorted(keys.values())[-2:] == [1, 2],
        "a finished app session keeps its log": "shipped" in cluster.run("session", "logs", "app-completed").stdout,
    }
    for session, effects in (_EFFECTS | {child: _SHIPPED}).items():
        shown = sessions.show(cluster, session)
        status = "failed" if effects == _REFUNDED else "completed"
        expectations[f"`{session}` is {status}, not {after[session]} ({shown.get('reason')})"] = (
            after[session] == status
        )
        expectations[f"`{session}` runs {effects}, not {steps[session]}"] = steps[session] == effects
        receipts = [] if session == _TYPESCRIPT else [f"{session} {charge}" for charge in _CHARGES]
        expectations[f"`{session}` has each output once"] = sessions.outputs(cluster, session) == receipts
        if status == "completed":
            expectations[f"`{session}` has its result"] = shown.get("result") == (receipts or effects)
    return expectations


def _answer(cluster: Scratch, session: str, label: str) -> None:
    cluster.query("session", "signal", session, "--role=clerk", label)


def _asks(cluster: Scratch, session: str) -> bool:
    return '"review"' in cluster.run("session", "show", session, "-o", "json").stdout


def _statuses(cluster: Scratch) -> dict[str, str]:
    listed = cluster.query("session", "list")[0]["sessions"]
    return {entry["id"]: entry["status"] for entry in listed if entry.get("app") in ("orders", "tally")}


def _steps(cluster: Scratch) -> dict[str, list[str]]:
    steps: dict[str, list[str]] = {}
    for session, step, _ in sessions.effects(cluster.directory / "effects"):
        steps.setdefault(session, []).append(step)
    return steps
