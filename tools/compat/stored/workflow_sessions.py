"""The sessions of feature level 6 in a release's data directory: how the release leaves them, and how a build must continue them.

Their workers run on the Python that runs the check, with its agent frameworks. One session's rollback needs a lambda that be91d4be
stored as bytecode. Under another minor version of Python, that session must pause and name the cause; all others must still finish.
"""

import json
import os
import site
import sys
import venv
from collections import Counter
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from tools.cluster import until

from ..scratch import Scratch, http
from . import sessions

# What these sessions add to an archive.
FILES = ["blobs", "steps"]
_PYTHON_VERSION = f"{sys.version_info.major}.{sys.version_info.minor}"
_ASSISTANTS = ["pydantic-ai", "openai-agents", "langgraph"]
_TEAMS = {
    "before-rollback": "plain",
    "during-rollback": "failing",
    "at-checkpoint": "checkpoint",
    "lambda-rollback": "lambda",
}


class _End(NamedTuple):
    # Under the release and the build together.
    steps: list[str]
    result: Any = None
    status: str = "completed"


def _receipts(session: str, steps: list[str]) -> list[str]:
    return [f"{session} {step}" for step in steps]


_BOOKED = ["reserve", "quote", "book"]
_PLANNED = ["search", "read", "open"]
_ASSISTED = ["model 0", "search", "model 1", "book", "model 2"]
_ENDS = {
    **{name: _End(_BOOKED, _receipts(name, _BOOKED)) for name in ("archived", "archived-too", "finished", "waiting")},
    **{name: _End(_ASSISTED, f"{name} search, {name} book") for name in _ASSISTANTS},
    "fork": _End(["quote", "book"], ["waiting reserve", "fork quote", "fork book"]),
    "archived-fork": _End(["book"], ["archived reserve", "archived quote", "archived-fork book"]),
    "finished-fork": _End(["book"], ["finished reserve", "finished quote", "finished-fork book"]),
    "rewound": _End(["reserve", "quote", "undo quote", "quote", "book"], _receipts("rewound", _BOOKED)),
    "set": _End([], [7, 33, 40, 50, 64]),
    "callbacks": _End(["bill"], [1, 2, 3]),
    "permit-held": _End(["charge", "look up charge"], "permit-held charge"),
    "permit-awaited": _End(["charge"], "permit-awaited charge"),
    "key-queued": _End(["charge"], "key-queued charge"),
    "changed-argument": _End(["fill"], ["bag", "changed-argument fill"]),
    "lambda-cancelled": _End(["open", "undo open"], status="cancelled"),
    "at-checkpoint": _End(_PLANNED, True),
    "before-rollback": _End([*_PLANNED, "undo open", "open"], True),
    "lambda-rollback": _End([*_PLANNED, "undo open", "open"], True),
    "during-rollback": _End([*_PLANNED, "undo open", "undo open", "open"], True),
}


def prepare(cluster: Scratch) -> None:
    """Puts a `python3` on PATH that has this one's packages, but not its editable SDK. Call it before a process starts.

    The interpreter that a stored revision names is deleted after the recording, so a later agent searches PATH.
    """
    environment = cluster.directory / "python"
    venv.create(environment, symlinks=True)
    (packages,) = environment.glob("lib/*/site-packages")
    (packages / "frameworks.pth").write_text("\n".join(site.getsitepackages()))
    cluster.environment["PATH"] = f"{environment / 'bin'}:{os.environ['PATH']}"


def blob_store(cluster: Scratch) -> str:
    """The flag that every agent needs."""
    return f"--blobs=file://{cluster.directory}/blobs"


def deploy(cluster: Scratch, app: str, *flags: str) -> None:
    """Deploys an app of `workload/front-desk` with the interpreter of `prepare`."""
    usual = cluster.environment
    cluster.environment = usual | {"REKINDLE_PYTHON": str(cluster.directory / "python/bin/python3")}
    sessions.deploy(cluster, f"front-desk/{app}.py", *flags)
    cluster.environment = usual


def deploy_edited(cluster: Scratch, app: str, old: str, new: str) -> None:
    """Replaces text in the copy of an app that `deploy` has made, and deploys that copy."""
    source = cluster.directory / f"front-desk/{app}.py"
    source.write_text(source.read_text().replace(old, new))
    deploy_copy(cluster, app)


def deploy_copy(cluster: Scratch, app: str) -> None:
    """Deploys the copy of an app as it is now."""
    usual = cluster.environment
    cluster.environment = usual | {"REKINDLE_PYTHON": str(cluster.directory / "python/bin/python3")}
    cluster.query("deploy", f"front-desk/{app}.py")
    cluster.environment = usual


def create_finished(cluster: Scratch, session: str) -> None:
    """Runs a workflow of `desk` to its end."""
    sessions.start(cluster, "desk.booking", session)
    sessions.approve(cluster, session)
    sessions.wait_for_status(cluster, session, "completed")


def create(cluster: Scratch, web: str) -> None:
    """Leaves sessions of `desk` in flight. The file `hold` must exist, and `web` is the address of the HTTP API."""
    create_finished(cluster, "finished")
    asking = {"waiting": "booking", "rewound": "booking", "changed-argument": "basket", "set": "cart"}
    for session, workflow in (asking | {"callbacks": "invoice", "lambda-cancelled": "saga"}).items():
        sessions.start(cluster, f"desk.{workflow}", session)
    for session, variant in _TEAMS.items():
        sessions.start(cluster, "desk.team", session, "--input", json.dumps(variant))
    sessions.start(cluster, "desk.payment", "permit-held", "--key=ada")
    sessions.wait_for_step(cluster, "permit-held", "charge")
    sessions.start(cluster, "desk.payment", "permit-awaited", "--key=bob", "--priority=-1")
    sessions.start(cluster, "desk.payment", "key-queued", "--key=ada", "--priority=2")

    for session in [*asking, "before-rollback", "lambda-rollback"]:
        sessions.wait_for_question(cluster, session)
    cluster.query("session", "fork", "waiting", "--as=fork", "--step=quote")
    sessions.confirm(cluster, "session", "rewind", "rewound", "--step=quote")
    _add(cluster, 40)
    sessions.wait_for_status(cluster, "callbacks", "waiting")
    _call_back(cluster, web, 2)

    sessions.wait_for_step(cluster, "rewound", "undo quote")
    sessions.wait_for_step(cluster, "during-rollback", "undo open")
    until(lambda: sessions.outputs(cluster, "at-checkpoint"), "the planner's checkpoint to be stable")
    for session in [*asking, "fork", "at-checkpoint"]:
        sessions.wait_for_question(cluster, session)
    for session in [*asking, "fork", "callbacks", "lambda-cancelled", "permit-awaited"]:
        sessions.wait_for_status(cluster, session, "waiting")


def create_assistants(cluster: Scratch) -> None:
    """Leaves an agent of each framework waiting for an approval."""
    deploy(cluster, "assistants")
    for session in _ASSISTANTS:
        sessions.start(cluster, f"assistants.with_{session.replace('-', '_')}", session)
        sessions.wait_for_question(cluster, session)
        sessions.wait_for_status(cluster, session, "waiting")


def complete(cluster: Scratch, web: str) -> dict[str, bool]:
    """Runs every stored session to its end. Returns each expectation with whether it holds."""
    expectations = _resume(cluster, web)
    for session in _ENDS:
        sessions.wait_for_status(cluster, session, "completed", "failed", "cancelled", "paused")

    ends = dict(_ENDS)
    # Only an archive with bytecode has this file.
    version = cluster.directory / "python-version"
    if version.exists() and (recorded := version.read_text()) != _PYTHON_VERSION:
        print(f"note: `lambda-rollback` has bytecode of Python {recorded}, so it must pause under {_PYTHON_VERSION}")
        ends["lambda-rollback"] = _End(_PLANNED, status="paused")
        reason = sessions.show(cluster, "lambda-rollback").get("reason") or ""
        expectations[f"the pause names its cause, not `{reason}`"] = "another version of Python" in reason
    for session, end in ends.items():
        shown = sessions.show(cluster, session)
        actual = _End(sessions.steps(cluster.directory / "steps", session), shown.get("result"), shown["status"])
        expectations[f"`{session}` ends as {tuple(end)}, not {tuple(actual)} ({shown.get('reason')})"] = actual == end
        if session in _TEAMS and end.status == "completed":
            expectations[f"`{session}` has its output once"] = sessions.outputs(cluster, session) == ["planned"]

    effects = sessions.effects(cluster.directory / "steps")
    uses = Counter(key for _, _, key in effects)
    repeating = sorted({session for session, _, key in effects if uses[key] > 1 and session in ends})
    interrupted = ["during-rollback", "permit-held"]
    expectations[f"an idempotency key recurs in {interrupted}, not {repeating}"] = repeating == interrupted
    return expectations


def _resume(cluster: Scratch, web: str) -> dict[str, bool]:
    """Gives each session what it waits for. Returns the expectations about the state in which the build found them."""
    labelled = cluster.query("session", "list", "--label=desk=front", "--status=completed")[0]["sessions"]
    found = sorted(entry["id"] for entry in labelled)
    expectations = {
        f"a search finds the finished bookings, not {found}": found == ["archived", "archived-too", "finished"],
        "a published value is kept": _published(cluster, "waiting") == "waiting quote",
        "a repeated request gets its stored reply": _add(cluster, 40) == 4,
        "a new request gets a new reply": _add(cluster, 50) == 5,
        "a used callback stays closed": _call_back(cluster, web, 2) == 404,
        "open callbacks accept their values": max(_call_back(cluster, web, number) for number in (3, 1)) < 300,
    }
    for session in [*_ASSISTANTS, "waiting", "rewound", "fork", "changed-argument"]:
        sessions.approve(cluster, session)
    # A rollback withdraws the question, so these signals name none.
    for session in _TEAMS:
        cluster.query("session", "signal", session, "approve")
    for session in ("archived", "finished"):
        # The history has this id, so the start must run no step.
        sessions.start(cluster, "desk.booking", session)
        cluster.query("session", "fork", session, f"--as={session}-fork", "--step=book")
    cluster.query("session", "cancel", "lambda-cancelled")
    return expectations


def _add(cluster: Scratch, item: int) -> Any:
    return cluster.query("session", "request", "set", "add", str(item), f"--idempotency-key=add-{item}")[0]["payload"]


def _published(cluster: Scratch, session: str) -> Any:
    return cluster.query("session", "query", session)[0]["payload"]


def _call_back(cluster: Scratch, web: str, number: int) -> int:
    url = _published(cluster, "callbacks")[number - 1]
    return http(web, urlsplit(url).path, "POST", number)[0]
