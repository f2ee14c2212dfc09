"""The sessions of feature level 12, with a client's schedule, an overridden limit and a canary: how a release leaves them, and how a
build must continue them.
"""

from tools.cluster import until

from ..scratch import Scratch
from . import ledger_sessions, sessions, stop_sessions, workflow_sessions
from .ledger_sessions import End

APP = "tenants"
_RELEASES_WITHOUT = {"4e215796", "cad44a49", "cf139602"}
_FETCH = "fetch-ten-7-True"
_ASKING = {
    "tenants.clocked": End("open mail"),
    "tenants.tabled": End("file read equal undo", status="failed"),
    "tenants.metered": End("ask-ada ask-ada"),
    "tenants.doubted": End("pay pay", ["pay"], repeats=1),
    "tenants.keywords": End(f"{_FETCH} {_FETCH}"),
}
_PAUSED = {
    "tenants.family": End("ask-ada"),
    "tenants.untaken": End("book undo", []),
    "tenants.widened": End("open"),
}


def are_stored_by(commit: str) -> bool:
    """Whether a release has feature level 12."""
    return stop_sessions.are_stored_by(commit) and commit not in _RELEASES_WITHOUT


def create(cluster: Scratch) -> None:
    """Deploys the app, and leaves each session at its question or paused. The file `hold` must exist."""
    workflow_sessions.deploy(cluster, APP, "--version=1")
    cluster.query("app", "limit", APP, "tenant", "--key=ada", "--concurrent=2")
    settings = ('--input="ada"', "--label=tenant=ada", "--key=ada", "--timezone=Europe/Berlin", "--max-late=2h")
    cluster.query("schedule", "set", f"{APP}.digest", "digest-ada", "0 3 29 2 *", *settings)
    cluster.query("schedule", "pause", APP, "digest-ada")
    for session in _ASKING | _PAUSED:
        sessions.start(cluster, session, session, "--label=tenant=ada", "--version=1")
    for session in [*_ASKING, _child(cluster)]:
        sessions.wait_for_question(cluster, session)
        sessions.wait_for_status(cluster, session, "waiting")
    sessions.wait_for_step(cluster, "tenants.untaken", "book")
    cluster.query("session", "signal", "tenants.untaken", "refuse")
    cluster.query("session", "pause", "tenants.family")
    for session in [*_PAUSED, _child(cluster)]:
        sessions.wait_for_status(cluster, session, "paused")
    cluster.query("app", "release", APP, "2", "--share=0")
    workflow_sessions.deploy(cluster, APP, "--version=2", "--env=EDITED=1")


def complete(cluster: Scratch) -> dict[str, bool]:
    """Resumes the sessions and answers their questions. Returns each expectation with whether it holds."""
    child = _child(cluster)
    is_child_held = sessions.show(cluster, child)["status"] == "paused"
    for session in _PAUSED:
        cluster.query("session", "resume", session, *["--undo=book"] * (session == "tenants.untaken"))
    for session in [*_ASKING, child]:
        sessions.approve(cluster, session)
    expectations = ledger_sessions.judge(cluster, _ASKING | _PAUSED)
    return expectations | _judge_settings(cluster) | {"a parent's pause still holds its child": is_child_held}


def _judge_settings(cluster: Scratch) -> dict[str, bool]:
    limits = cluster.cli("app", "limit", APP).stdout
    cluster.query("schedule", "trigger", APP, "digest-ada")
    (listed,) = cluster.query("session", "list", f"--app={APP}.digest", "--version=1")[0]["sessions"]
    result = cluster.json("session", "result", listed["id"])
    return {
        f"the override of a limit is kept, in {limits}": "ada" in limits,
        f"a client's schedule keeps its input and label, in {result}": "ada ada True" in str(result),
    }


def _child(cluster: Scratch) -> str:
    def find() -> list[str]:
        listed = cluster.query("session", "list", f"--app={APP}.metered", "--label=tenant=ada")[0]["sessions"]
        return [entry["id"] for entry in listed if entry["id"] not in _ASKING]

    (child,) = until(find, "the child that has inherited its label")
    return child
