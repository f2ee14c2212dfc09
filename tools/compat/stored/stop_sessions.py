"""The sessions of feature level 9, which follow edition 3: how a release leaves them, and how a build must continue them."""

import json

from tools.cluster import until

from ..scratch import Scratch
from . import ledger_sessions, sessions
from .ledger_sessions import End

APP = "stays"
_RELEASES_WITHOUT = {"2a9648d", "ad7c4eb", "9339f13e", "be91d4be", "fe7b329e", "acd68799"}
_ENDS = {
    "stays.signed": End("welcome open"),
    "stays.stopped": End("reserve notify unlock undo", status="cancelled"),
    "stays.abandoned": End("reserve apologise undo", ["apologise"]),
    "stays.withdrawn": End("open mail"),
    "stays.supplied": End("quote", ["corrected"]),
}


def are_stored_by(commit: str) -> bool:
    """Whether a release has edition 3."""
    return commit not in _RELEASES_WITHOUT


def create(cluster: Scratch) -> None:
    """Leaves each session at its last question. The app must be deployed or served."""
    for session in _ENDS:
        sessions.start(cluster, session, session)
    sessions.wait_for_status(cluster, "stays.stopped", "waiting")
    cluster.query("session", "cancel", "stays.stopped", "--reason=the guest has left")
    sessions.wait_for_step(cluster, "stays.stopped", "notify")
    sessions.wait_for_step(cluster, "stays.abandoned", "apologise")
    sessions.wait_for_step(cluster, "stays.withdrawn", "mail")
    first = sessions.wait_for_question(cluster, "stays.supplied")
    result = json.dumps("stays.supplied corrected")
    cluster.query("session", "rewind", "stays.supplied", "--step=quote", "--result", result, "--reason=a wrong rate")
    until(lambda: sessions.wait_for_question(cluster, "stays.supplied") > first, "the question after the rewind")
    for session in _ENDS:
        sessions.wait_for_question(cluster, session)
        if session != "stays.stopped":
            sessions.wait_for_status(cluster, session, "waiting")


def complete(cluster: Scratch) -> dict[str, bool]:
    """Answers the questions. Returns each expectation with whether it holds."""
    for session in _ENDS:
        sessions.approve(cluster, session)
    return ledger_sessions.judge(cluster, _ENDS)
