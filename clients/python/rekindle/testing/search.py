"""Lets the `rekindle` binary try a crash at each point of a session, and hosts the roles of each of those runs."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
from collections.abc import Callable
from dataclasses import dataclass, field

from .. import protocol_sources
from ..errors import AppError, RekindleError
from ..worker.transport import Header
from ..worker.transport.selector import SelectorLoop
from . import errors, outcomes
from .cluster import Cluster
from .outcomes import Outcome
from .plan import Crash, Payload, Plan
from .playing import Inbox
from .session import Session, background_polls

Progress = Callable[[int, int], None] | None
"""Receives the number of crash points that are done, and of all."""

_PLAYING_OPTIONS = {
    "role": '`play={"{role}": {LABEL: PAYLOAD}}`',
    "payload": '`play={"{role}": {"{label}": PAYLOAD}}`',
    "services": "pass their apps as `services=[...]`",
}
_PLAYING_FLAGS = {
    "role": "`--play {role}`",
    "payload": "`--play {role}:{label}:JSON`",
    "services": "name all their files, as in `rekindle test a.py b.py`",
}


@dataclass
class Findings:
    """The binary's report, with the values of the first run."""

    report: Header = field(default_factory=dict)
    values: dict[str, dict[str, list[Payload]]] = field(default_factory=dict)
    """By kind and role. The values of the session itself have an empty role."""
    error: RekindleError | None = None
    outcomes: list[Outcome] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    @property
    def result(self) -> Payload:
        """The session's result."""
        return self.values["result"][""][0]


def search(
    plan: Plan,
    *,
    inject: Crash | None = None,
    crash: Header | None = None,
    max_crashes: int = 0,
    progress: Progress = None,
    create_session: Callable[[Plan, Cluster, asyncio.AbstractEventLoop], Session] = Session,
) -> Findings:
    """Runs the session with the crash `inject`, or without one and then once for each point that `crash` selects."""
    findings = Findings()
    first_and_last: list[Session] = []
    inbox = Inbox()
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(contextlib.closing(Cluster()))
        loop = SelectorLoop()
        stack.callback(_close, loop)
        _begin(cluster, plan, inject=inject and inject._asdict(), crash=crash, max_crashes=max_crashes)
        while not findings.report:
            _, header, body = cluster.read()
            if header["type"] == "begin":
                first_and_last[1:] = [create_session(plan, cluster, loop)]
                loop.run_until_complete(first_and_last[-1].run())
            elif header["type"] == "progress" and progress is not None:
                progress(header["done"], header["total"])
            elif header["type"] == "value":
                by_role = findings.values.setdefault(header["kind"], {})
                by_role.setdefault(header["role"], []).append((header["content_type"], body))
            elif header["type"] == "received":
                inbox.add(header, body)
            elif header["type"] == "outcome":
                findings.outcomes.append(outcomes.decode(plan, header, body, inbox.take()))
                if plan.check is not None:
                    outcomes.judge(plan.check, findings.outcomes[-1], loop)
            elif header["type"] == "report":
                findings.report = json.loads(body)
    if first_and_last:
        findings.warnings = list(dict.fromkeys(first_and_last[0].warnings))
    if (plan.cast or plan.services) and "runs" not in findings.report:
        raise AppError("`play`, `choices`, `explore` and `services` need the `rekindle` binary of release 0.8 or later")
    plan.mocks.check_children()
    if (fault := findings.report["error"]) is None:
        if (plan.cancels or plan.check) and not findings.outcomes:
            raise AppError("`cancel` and `check` need a newer `rekindle`; use the binary of the same release as this package")
        findings.error = plan.mocks.refusal
        return findings
    findings.error = errors.from_fault(fault)
    if isinstance(findings.error, AppError) and not (plan.cast or plan.services or first_and_last or _is_contained()):
        app = next((app for app in plan.deployed if app.name == fault["culprit"]), None)
        if app is not None and app.has_protocol and not app.inline_protocol:
            findings.error = errors.of_protocol_file(app, fault) or findings.error
    if first_and_last:
        findings.error.__cause__ = first_and_last[0 if fault["in_first_run"] else -1].exceptions.get(fault["culprit"])
    return findings


def _begin(cluster: Cluster, plan: Plan, **crashes: object) -> None:
    for app in plan.deployed:
        manifest = app.manifest(app.protocol)
        sources = protocol_sources.collect(manifest, os.path.dirname(app.protocol)) if _is_contained() else {}
        is_service = app in plan.services
        cluster.request("deploy", json.dumps(manifest).encode(), protocol=app.protocol, sources=sources, is_service=is_service)
    for role, name, (content_type, body), after_ms in plan.signals:
        cluster.request("signal", body, role=role or None, name=name, after_ms=after_ms, content_type=content_type)
    terms = {"apps": "`--app FILE`"} if plan.command_line else {"apps": "`apps=[...]`", "signals": "`signals=`"}
    cluster.request(
        "search",
        plan.input[1],
        content_type=plan.input[0],
        app=plan.app.name,
        session=plan.session,
        seed=plan.seed,
        start_ms=plan.start_ms,
        scheduled_at_ms=plan.scheduled_at_ms,
        sizes=plan.sizes,
        labels=plan.labels,
        cancel_after_ms=plan.cancel_after_ms,
        cancel=plan.cancels,
        outcomes=plan.cancels or plan.check is not None or bool(plan.cast),
        has_check=plan.check is not None,
        replay=plan.replay,
        strict=bool(plan.strict),
        background=background_polls(),
        counts_notices=True,
        terms=terms | {"cancel_after": "`cancel_after`", "playing": _PLAYING_FLAGS if plan.command_line else _PLAYING_OPTIONS},
        **plan.cast.send(cluster),
        **crashes | ({} if plan.patches_off is None else {"patches_off": plan.patches_off}),
    )


def _is_contained() -> bool:
    return bool(os.environ.get("REKINDLE_TEST_IMAGE"))


def _close(loop: asyncio.AbstractEventLoop) -> None:
    """Ends the tasks that steps left behind, as `asyncio.run` does."""
    if tasks := [task for task in asyncio.all_tasks(loop) if task.cancel()]:
        loop.run_until_complete(asyncio.wait(tasks, timeout=5))
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()
