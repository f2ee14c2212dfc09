"""Implements `testing.replay`, which replays exported sessions against the code under test, and reports those that it does not repeat."""

from __future__ import annotations

from dataclasses import dataclass
from os import PathLike
from pathlib import Path
from typing import Any, Literal

from ..app import App
from ..errors import AppError, RekindleError, UsageError
from .relay import stand_in_socket

Verdict = Literal["same", "changed", "unchecked", "differs"]


@dataclass(frozen=True)
class ReplayedSession:
    """The verdict on one session."""

    session: str
    verdict: Verdict
    """With "changed", a request would get the outcome of another. With "differs", the replay would stop."""
    reason: str


@dataclass(frozen=True)
class ReplayReport:
    """The result of `replay`."""

    verdicts: dict[Verdict, int]
    """The number of sessions with each verdict."""
    sessions: list[ReplayedSession]


class ReplayMismatch(RekindleError, AssertionError):
    """The code does not repeat the past of an exported session."""

    code = "INCOMPATIBLE"
    report: ReplayReport


def replay(app: App, sessions: str | PathLike[str], *, state: Any = None, check: bool = True) -> ReplayReport:
    """Replays recorded sessions against the app's code. No step runs.

    Args:
        app: The app to which the sessions belong.
        sessions: A file of `rekindle session export` or `session snapshot`, or a directory of such `.json` files.
        state: Becomes `ctx.loaded`, as in `App.serve`.
        check: With False, the report is returned whatever its verdicts.

    Raises:
        ReplayMismatch: A session differs or has changed.
        UsageError: There is no such file, or one is damaged or belongs to another app.
    """
    from ..serving import trial

    path = Path(sessions)
    files = [file for file in (sorted(path.rglob("*.json")) if path.is_dir() else [path]) if file.is_file()]
    if not files:
        raise UsageError(f"{path} has no exported sessions\nhint: `rekindle session export` writes them")
    with stand_in_socket("replay") as stream:
        try:
            farewell = trial.serve(app.parent or app, stream, files=files, state=state)
        except ConnectionError:
            farewell = {}
    if "type" not in farewell:
        raise AppError("`rekindle` exited during the replay; use the binary of the same release as this package")
    if "report" not in farewell:
        raise UsageError(farewell["message"])
    listed = [ReplayedSession(each["session"], each["verdict"], each["reason"]) for each in farewell["report"]["sessions"]]
    report = ReplayReport(farewell["report"]["verdicts"], listed)
    if check and (report.verdicts["differs"] or report.verdicts["changed"]):
        mismatch = ReplayMismatch(farewell["message"])
        mismatch.report = report
        raise mismatch
    return report
