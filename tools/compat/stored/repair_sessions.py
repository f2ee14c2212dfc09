"""The sessions of feature level 10, with timers, repairs, links and erasure: how a release leaves them, and how a build must continue them."""

import json
import re

from tools.cluster import until

from ..scratch import Scratch, http
from . import ledger_sessions, sessions, workflow_sessions
from .ledger_sessions import End

RECEIPT = "receipt.json"
_ENDS = {
    "tours.timed": End("quiet withdrawn"),
    "tours.beating": End("page-7"),
    "tours.repaired": End("quote mail charge charge", ["mail", "charge"]),
    "tours.listening": End("heard"),
    "tours.signalling": End("sent"),
}
_PATCH = 'PATCH = "patch vetting { vet() from clerk to office; }"'


def create(cluster: Scratch) -> None:
    """Deploys the apps, erases one session, and leaves the others at their last questions or paused."""
    workflow_sessions.deploy(cluster, "tours")
    for session in _ENDS:
        sessions.start(cluster, session, session)
    _repair(cluster)
    _move(cluster)
    sessions.start(cluster, "tours.erased", "erased", '--input="Ada"', "--wait")
    cluster.query("session", "erase", "erased", "--receipt", RECEIPT)
    sessions.wait_for_step(cluster, "tours.timed", "withdrawn")
    sessions.wait_for_step(cluster, "tours.listening", "heard")
    sessions.wait_for_step(cluster, "tours.signalling", "sent")
    for session in _ENDS:
        sessions.wait_for_status(cluster, session, "paused" if session == "tours.beating" else "waiting")


def complete(cluster: Scratch, web: str) -> dict[str, bool]:
    """Answers the questions. Returns each expectation with whether it holds."""
    cluster.query("session", "resume", "tours.beating")
    for session in _ENDS:
        sessions.approve(cluster, session)
    permit = sessions.show(cluster, "permit")
    (route,) = re.findall(r"/api/v1/callbacks/permit/\w+", json.dumps(permit["published"]))
    status, _ = http(web, route)
    cluster.query("session", "signal", "permit", "--role=guest", "approve")
    expectations = ledger_sessions.judge(cluster, _ENDS | {"permit": End("issue")})
    resolved = sessions.show(cluster, "tours.repaired").get("resolved_steps", [])
    return expectations | {
        "the link shows its question": status == 200,
        "the session keeps its patch off": permit.get("patches_off") == ["vetting"],
        "the resolution is kept": len(resolved) == 1,
        "the erased session has no result": cluster.run("session", "result", "erased").returncode != 0,
        "the receipt is accepted": cluster.run("session", "erase", "--from", RECEIPT).returncode == 0,
    }


def _repair(cluster: Scratch) -> None:
    session = "tours.repaired"
    first = sessions.wait_for_question(cluster, session)
    cluster.query("session", "repair", session, "--step=quote", "--result", json.dumps("less"), "--reason=a wrong rate")
    sessions.wait_for_status(cluster, session, "paused")
    sessions.confirm(cluster, "session", "resume", session)
    until(lambda: sessions.wait_for_question(cluster, session) > first, "the question after the repair")
    until(lambda: sessions.show(cluster, session).get("orphaned_steps"), "the first charge to be listed")
    cluster.query("session", "resolve", session, "--reason=refunded")


def _move(cluster: Scratch) -> None:
    workflow_sessions.deploy(cluster, "permits")
    sessions.start(cluster, "permits", "permit")
    sessions.wait_for_question(cluster, "permit")
    sessions.wait_for_status(cluster, "permit", "waiting")
    workflow_sessions.deploy_edited(cluster, "permits", 'PATCH = ""', _PATCH)
    cluster.query("session", "upgrade", "permit")
    until(lambda: sessions.show(cluster, "permit").get("patches_off"), "the session to move")
