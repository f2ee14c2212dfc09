"""Runs a session once without a crash and once for each crash point, and compares the outcomes."""

from __future__ import annotations

import asyncio
import contextvars
import os
import time
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from .. import codecs
from ..app import App
from ..codecs.references import local_objects
from ..durations import Duration, milliseconds
from ..errors import AppError, RekindleError, UsageError
from .agent import Agent
from .errors import Nondeterminism, unknown_role
from ..machines import Machine, project
from .plan import Crash, Outcome, Payload, Plan, Signal

Signals = Iterable[Signal | tuple[Any, ...]] | Mapping[str, Any]
CrashPoints = str | tuple[str, int] | None

_MAX_CRASHES = 200


@dataclass(frozen=True)
class Report:
    """The run without a crash, which all other runs matched."""

    result: Any
    outputs: dict[str, list[Any]]
    """By role."""
    streams: dict[str, list[Any]]
    """By role."""
    messages: list[tuple[str, str, str]]
    """The sender, receiver and label of each message."""
    elapsed: timedelta
    """Simulated time."""
    crashes: int
    """The number of runs with a crash."""


def run(
    app: App,
    input: Any = None,
    *,
    crash: CrashPoints = None,
    signals: Signals = (),
    cancel_after: Duration | None = None,
    strict: bool = False,
    max_crashes: int = _MAX_CRASHES,
    id: str = "test",
) -> Any:
    """Runs a session and returns its result, decoded by the first role's return annotation.

    Steps run for real once. The runs with a crash reuse their outcomes, except for the step that the crash interrupts.

    Args:
        app: The app.
        input: The session's input.
        crash: "everywhere" crashes each role after each event and during each step, one crash per run. A role's name
            limits that to the role, and `(role, n)` to its n-th event.
        signals: The messages of external roles, as `Signal`s or `(role, label, payload)` tuples, or a dict from role to
            a label, a `(label, payload)` tuple, or a list of these.
        cancel_after: Cancels the session when it waits at this simulated time.
        strict: Also interrupt the steps that have neither `idempotent=True` nor `unknown=`.
        max_crashes: The most crash points per role; a longer run is sampled evenly.
        id: The session's id.

    Raises:
        SessionError: The session failed, paused, timed out or was cancelled. The cause is the role's exception.
        ProtocolViolation: A role broke the protocol.
        Nondeterminism: A replay differed, or a crash changed the outcome.
        Deadlock: No role could continue.
        UsageError: The protocol does not have the role or the label of a signal.
    """
    return simulate(
        app,
        input,
        crash=crash,
        signals=signals,
        cancel_after=cancel_after,
        strict=strict,
        max_crashes=max_crashes,
        id=id,
    ).result


def simulate(
    app: App,
    input: Any = None,
    *,
    crash: CrashPoints = None,
    signals: Signals = (),
    cancel_after: Duration | None = None,
    strict: bool = False,
    max_crashes: int = _MAX_CRASHES,
    id: str = "test",
) -> Report:
    """Like `run`, but returns a report that also has the outputs and messages."""
    plan = prepare(app, input, signals=signals, cancel_after=cancel_after, strict=strict, id=id)
    return execute(plan, crash, max_crashes)


def prepare(
    app: App,
    input: Any,
    *,
    signals: Signals,
    cancel_after: Duration | None = None,
    strict: bool = False,
    id: str = "test",
    command_line: bool = False,
) -> Plan:
    """Checks the app and the signals against the protocol."""
    machines = project(app.protocol, app.settings.get("global_protocol"))
    declared = {*app.roles, *app.externals}
    if declared != set(machines):
        raise AppError(
            f"app `{app.name}` declares the roles {sorted(declared)}, but its protocol has {sorted(machines)}"
        )
    return Plan(
        app=app,
        machines=machines,
        input=codecs.join(codecs.check_size(codecs.encode(input), "the input")),
        signals=_signals(app, machines, signals),
        cancel_after_ms=None if cancel_after is None else milliseconds(cancel_after, "cancel_after"),
        strict=strict,
        session=id,
        seed=os.urandom(16).hex(),
        start_ms=int(time.time() * 1000),
        command_line=command_line,
    )


def execute(plan: Plan, crash: CrashPoints, max_crashes: int = _MAX_CRASHES) -> Report:
    """Runs the session without a crash, and then once for each crash point."""
    context = contextvars.copy_context()
    if "<locals>" in plan.app.first_role.function.__qualname__:
        context.run(local_objects.set, {})
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        # An async test already runs a loop in this thread.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(context.run, _explore, plan, crash, max_crashes).result()
    return context.run(_explore, plan, crash, max_crashes)


def _explore(plan: Plan, crash: CrashPoints, max_crashes: int) -> Report:
    loop = asyncio.SelectorEventLoop()
    try:
        baseline = loop.run_until_complete(Agent(plan, loop, None, None).run())
        crashes = 0
        for point, description in _crash_points(baseline, crash, max_crashes):
            try:
                outcome = loop.run_until_complete(Agent(plan, loop, point, baseline).run())
                if not outcome.inconclusive:
                    _compare(baseline, outcome)
                    crashes += 1
            except RekindleError as error:
                error.args = (f"when role `{point.role}` crashes {description}: {error}",)
                raise
    finally:
        _close(loop)
    if baseline.error is not None:
        if crashes:
            ending = baseline.error.code.lower().replace("_", " ")
            verdict = f"all {crashes} crash runs ended the same way ({ending}), with the same outputs"
            baseline.error.args = (f"{baseline.error}\n{verdict}",)
        raise baseline.error
    return Report(
        result=codecs.decode(*baseline.result, plan.app.first_role.result_type if baseline.result[0] else None),
        outputs=_decoded(baseline.outputs),
        streams=_decoded(baseline.streams),
        messages=baseline.messages,
        elapsed=timedelta(milliseconds=baseline.elapsed_ms),
        crashes=crashes,
    )


def _close(loop: asyncio.AbstractEventLoop) -> None:
    """Ends the tasks that steps left behind, as `asyncio.run` does."""
    if tasks := [task for task in asyncio.all_tasks(loop) if task.cancel()]:
        loop.run_until_complete(asyncio.wait(tasks, timeout=5))
    loop.run_until_complete(loop.shutdown_asyncgens())
    loop.close()


def _crash_points(baseline: Outcome, crash: CrashPoints, limit: int) -> list[tuple[Crash, str]]:
    if not crash or crash in ("nowhere", "none", "never"):
        return []
    chosen, event = crash if isinstance(crash, tuple) else (crash, None)
    if chosen != "everywhere" and chosen not in baseline.events:
        raise UsageError(f'`crash` must be "everywhere", a role with code or (role, event), but is {crash!r}')
    points = []
    for role, events in baseline.events.items():
        if chosen not in ("everywhere", role):
            continue
        own = [(Crash(role), "at its start")]
        own += [(Crash(role, number), f"after its event {number} ({text})") for number, text in enumerate(events, 1)]
        if event is not None:
            if not 0 <= event < len(own):
                raise UsageError(f"role `{role}` has only {len(events)} events")
            return [own[event]]
        succeeded = [
            key for (owner, key), (header, _) in baseline.steps.items() if owner == role and header["outcome"] == "ok"
        ]
        own += [(Crash(role, step=key), f"during the step `{key}`") for key in succeeded]
        points += own if len(own) <= limit else [own[index * len(own) // limit] for index in range(limit)]
    return points


def _compare(baseline: Outcome, outcome: Outcome) -> None:
    if type(outcome.error) is not type(baseline.error):
        endings = [error or "the session completed" for error in (outcome.error, baseline.error)]
        raise Nondeterminism(f"{endings[0]}, but without a crash {endings[1]}")
    if baseline.error is None and outcome.result != baseline.result:
        actual, expected = codecs.decode(*outcome.result), codecs.decode(*baseline.result)
        raise Nondeterminism(f"the result is {actual!r}, but without a crash it is {expected!r}")
    if outcome.outputs != baseline.outputs:
        raise Nondeterminism(
            f"the outputs are {_decoded(outcome.outputs)}, but without a crash {_decoded(baseline.outputs)}"
        )


def _decoded(payloads: dict[str, list[Payload]]) -> dict[str, list[Any]]:
    return {role: [codecs.decode(*payload) for payload in values] for role, values in payloads.items()}


def _signals(app: App, machines: dict[str, Machine], signals: Signals) -> list[Signal]:
    if isinstance(signals, Mapping):
        entries = [
            (role, entry)
            for role, value in signals.items()
            for entry in (value if isinstance(value, list) else [value])
        ]
        signals = [(role, entry) if isinstance(entry, str) else (role, *entry) for role, entry in entries]
    scripted = [Signal(*signal) for signal in signals]
    for signal in scripted:
        if signal.role not in machines:
            raise UsageError(unknown_role(signal.role, machines))
        if signal.role not in app.externals:
            raise UsageError(f"role `{signal.role}` is not external, so it sends its own messages")
        labels = sorted({edge.label for edges in machines[signal.role].edges.values() for edge in edges if edge.sends})
        if signal.label not in labels:
            allowed = ", ".join(labels) or "no message"
            raise UsageError(f"role `{signal.role}` cannot send `{signal.label}`; the protocol allows: {allowed}")
    return scripted
