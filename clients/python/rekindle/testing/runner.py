"""Implements `testing.run` and `simulate`, with their options and report. They run a session, then repeat it with injected crashes."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import os
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Generic, Literal, TypedDict, TypeVar, cast, overload

from .. import codecs, interface, workflows
from ..app import App
from ..codecs.references import local_objects
from ..durations import Duration, milliseconds
from ..errors import UsageError
from ..message import Message, family_of
from ..session_labels import check_labels
from ..signatures import Input, MapFunction, Result, WithInput, WithoutInput
from ..workflows import Workflow
from .children import STAND_IN
from .mocks import Mocks
from .outcomes import Check, Outcome
from .plan import Crash, Plan, ScriptedSignal, Send, Signal
from .playing import MAX_ROUNDS, MAX_RUNS, Cast, Choices, Play
from .search import Findings, Progress, search

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")

Replacements = Mapping[Any, Callable[..., Any]] | None
Signals = Iterable[Send | Signal | tuple[Any, ...]] | Mapping[str, Any]
CrashPoints = str | tuple[str, int] | None
CancelPoints = Literal["everywhere"] | None
Kill = tuple[str | Sequence[str], int] | None

_MAX_CRASHES = 200


class RunOptions(TypedDict, total=False):
    """The keywords of `run`."""

    crash: CrashPoints
    signals: Signals
    cancel_after: Duration | None
    strict: bool
    max_crashes: int
    id: str
    labels: Mapping[str, object] | None
    scheduled_at: datetime | None
    sizes: Mapping[str, int] | None
    apps: Iterable[App | Workflow]
    kill: Kill
    steps: Replacements
    strict_mocks: bool
    state: Any
    cancel: CancelPoints
    check: Check | None
    replay: bool | None
    patches_off: Iterable[str] | None
    play: Play
    choices: Choices
    explore: bool
    max_runs: int
    max_rounds: int
    services: Iterable[App]


@dataclass(frozen=True)
class Report(Generic[Result]):
    """The run without a crash, which all other runs matched."""

    result: Result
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
    events: dict[str, list[str]] = field(default_factory=dict)
    """A description of each event, by role. `crash` and `kill` count these."""
    inconclusive: int = 0
    """The number of further runs, which were not compared because the crash left the outcome of a step unknown."""
    published: list[Any] = field(default_factory=list)
    """The values of `ctx.publish`, in order."""
    replies: list[Any] = field(default_factory=list)
    """The replies to requests, in order."""
    labels: dict[str, str] = field(default_factory=dict)
    orphaned_steps: list[str] = field(default_factory=list)
    """The names of the steps whose effects a rollback has left behind."""
    crash_orphans: dict[str, list[str]] = field(default_factory=dict)
    """The same for each run with a crash that had any, by a description of the crash."""
    untaken_branches: list[str] = field(default_factory=list)
    """The branches of the protocol that no run took, each described by its first message."""
    cancellations: list[Outcome] = field(default_factory=list)
    """The runs of `cancel="everywhere"`."""
    warnings: list[str] = field(default_factory=list)
    """Those in the session's log, such as of an input's unknown field."""
    received: dict[str, list[Message[Any]]] = field(default_factory=dict, compare=False)
    """The messages that each played role or member has received, if it has received any."""
    runs: list[Outcome] = field(default_factory=list)
    """If the test plays roles, each run without a crash or a cancellation. The other fields describe the first."""
    unexplored: list[str] = field(default_factory=list)
    """Describes the runs that `max_runs` and `max_rounds` have left out."""


@overload
def run(app: App | MapFunction[..., Any], input: Any = None, **options: Unpack[RunOptions]) -> Any: ...
@overload
def run(app: WithInput[Input, T], input: Input, **options: Unpack[RunOptions]) -> T: ...
@overload
def run(app: WithoutInput[T], input: None = None, **options: Unpack[RunOptions]) -> T: ...
def run(
    app: App | Workflow,
    input: Any = None,
    *,
    crash: CrashPoints = None,
    signals: Signals = (),
    cancel_after: Duration | None = None,
    strict: bool = False,
    max_crashes: int = _MAX_CRASHES,
    id: str = "test",
    labels: Mapping[str, object] | None = None,
    scheduled_at: datetime | None = None,
    sizes: Mapping[str, int] | None = None,
    apps: Iterable[App | Workflow] = (),
    kill: Kill = None,
    steps: Replacements = None,
    strict_mocks: bool = False,
    state: Any = None,
    cancel: CancelPoints = None,
    check: Check | None = None,
    replay: bool | None = None,
    patches_off: Iterable[str] | None = None,
    play: Play = None,
    choices: Choices = None,
    explore: bool = False,
    max_runs: int = MAX_RUNS,
    max_rounds: int = MAX_ROUNDS,
    services: Iterable[App] = (),
) -> Any:
    """Runs a session and returns its result, decoded by the first role's return annotation.

    Steps run for real once. The runs with a crash reuse their outcomes, except for the step that the crash interrupts.
    If a role is not deterministic or has `on_divergence="rollback"`, every run has its own steps, result and outputs.

    There are no replays at waits with `crash=` or `kill=`, in an app with a role that can roll back, while a step runs,
    or after a stop or a step in doubt. More than 50 events after its last checkpoint, a role replays only when their
    number has doubled.

    A role's timeouts of asyncio, such as `asyncio.timeout` and `wait_for`, follow the simulated time in steps of 100
    ms. While a step runs, they follow the real time. So that polling cannot slow a test down, the time stops for only
    200 timeouts of one length, and for three calls of `asyncio.sleep` of one length from 2 s on.

    Args:
        app: The app, or a workflow's function.
        input: The session's input.
        crash: "everywhere" crashes each role after each event and during each step, one crash per run. A role's name
            limits that to the role or family, and `(role, n)` to its n-th event. These crashes do not count as failures,
            so they trigger no `on failure` or `crash` branch.
        signals: The messages of external roles, as `Signal`s or `(role, label, payload)` tuples, or a dict from role to
            a label, a `(label, payload)` tuple, or a list of these. For `ctx.signal`, `ctx.request` and callbacks:
            `Send`s, the other keys of a dict with their payloads or, without a protocol, `(name, payload)` tuples.
        cancel_after: Cancels the session when it waits at this simulated time.
        strict: Also interrupt the steps that have neither `idempotent=True` nor `unknown=`.
        max_crashes: The most points of crashes or cancellations per role or family; a longer run is sampled evenly.
        id: The session's id.
        labels: The labels with which the session starts.
        scheduled_at: An aware `datetime`, which becomes `ctx.scheduled_at` as if a schedule had started the session.
        sizes: The number of members of role families, instead of their `count`.
        apps: The apps of child sessions. Their roles are crashed too.
        kill: `(role, n)` kills the role's worker after its n-th event, which counts as a failure. With a list of roles,
            all die at the n-th event of the first. It excludes `crash`.
        steps: Functions that run in place of steps, compensations and lookups, by function or name. A `MockWarning`
            reports a mock that matches nothing, and the real compensation or lookup of a mocked step.
            The key of a child is its workflow's function, its `App` or its full name, and its mock gets the input.
        strict_mocks: Refuses to run any of those that `steps` does not name. `testing.REAL` there allows the real one.
        state: Becomes `ctx.loaded`, as in `App.serve`.
        cancel: "everywhere" repeats the session, and cancels each run at another point: during each step and at each
            wait, also in children. Every run has its own steps and idempotency keys. It excludes `crash` and `kill`.
        check: Gets the `Outcome` of the first run and of each cancelled one, before the next begins. It may be async.
        replay: Whether a test without crashes replays each role at its waits and before it returns. By default, it
            does.
        patches_off: The `patch` blocks that the session has off. By default all are on, and further runs, with their own
            steps and results, cover each combination that an older session may have. `[]` omits those.
        play: The roles of other services, or external ones, that the test plays from the protocol. Each has its payloads
            by label, as in `{"bank": {"paid": receipt}}`. A payload may be a function of the list of `Message`s that
            the role has received.
        choices: The labels that a played or external role chooses, as in `{"bank": ["held", "paid"]}`. Each applies at
            the role's next choice that offers it. Elsewhere, the role's branches take turns.
        explore: Repeats the test for every branch that the played and external roles can choose, including `after` and
            `on failure`. Each run has its own steps. It must complete, unless `check` is there to judge it.
        max_runs: The most runs of `explore`, without those that crash or cancel.
        max_rounds: The rounds of a loop in which `explore` tries every branch.
        services: The apps of other services, with the same name and protocol, whose roles run too.

    Raises:
        SessionError: The session failed, paused, timed out or was cancelled. The cause is the role's exception.
        ProtocolViolation: A role broke the protocol.
        Nondeterminism: A replay differed, or a crash changed the outcome.
        UnmockedStep: `strict_mocks` has refused a function.
        Deadlock: No role could continue.
        UsageError: The protocol does not have the role or the label of a signal or a played role, or a payload is missing.
    """
    return simulate(**locals()).result


_SIGNATURE = inspect.signature(run)
_DEFAULTS = {name: it.default for name, it in _SIGNATURE.parameters.items() if it.kind is it.KEYWORD_ONLY}


@overload
def simulate(app: App | MapFunction[..., Any], input: Any = None, **options: Unpack[RunOptions]) -> Report[Any]: ...
@overload
def simulate(app: WithInput[Input, T], input: Input, **options: Unpack[RunOptions]) -> Report[T]: ...
@overload
def simulate(app: WithoutInput[T], input: None = None, **options: Unpack[RunOptions]) -> Report[T]: ...
def simulate(app: App | Workflow, input: Any = None, **options: Any) -> Report:
    """Like `run`, but returns a report that also has the outputs and messages."""
    if unknown := [name for name in options if name not in _DEFAULTS]:
        raise TypeError(f"simulate() got an unexpected keyword argument {unknown[0]!r}")
    options = _DEFAULTS | options
    plan = prepare(app, input, **options)
    try:
        return execute(plan, options["crash"], options["max_crashes"], options["kill"])
    finally:
        plan.mocks.warn()


# `help` then lists the options and their defaults.
vars(simulate)["__signature__"] = _SIGNATURE.replace(return_annotation="Report")


def prepare(app: App | Workflow, input: Any, *, command_line: bool = False, **given: Unpack[RunOptions]) -> Plan:
    """Encodes what the session starts with. The options have the defaults of `run`, and those for crashes are left to `execute`."""
    options = cast(RunOptions, _DEFAULTS | given)
    cancel, cancel_after = options["cancel"], options["cancel_after"]
    if cancel not in (None, "everywhere"):
        raise UsageError(f'`cancel` must be "everywhere", but is {cancel!r}; `cancel_after` takes a time')
    app = workflows.choose(_definition(app))
    services = tuple(dict.fromkeys(it.parent or it for it in map(_definition, options["services"])))
    own = app.parent or app
    for service in services:
        if service.name != own.name:
            option = "--app" if command_line else "`apps=`"
            raise UsageError(
                f"the services of one app have one name, but these are `{own.name}` and `{service.name}`\n"
                f"hint: pass the app of a child session with {option}"
            )
    children = tuple(child for child in map(_definition, options["apps"]) if child is not app)
    mocks = Mocks(options["steps"] or {}, options["strict_mocks"], [it.parent or it for it in (app, *children)])
    scheduled_at, replay, patches_off = options["scheduled_at"], options["replay"], options["patches_off"]
    return Plan(
        app=app,
        children=(*children, STAND_IN) if mocks.may_replace_child else children,
        mocks=mocks,
        state=options["state"],
        sizes=_sizes(options["sizes"] or {}),
        labels=check_labels(options["labels"]),
        input=codecs.join(codecs.check_size(codecs.encode(input), "the input")),
        signals=_signals(options["signals"], app, services),
        cancel_after_ms=None if cancel_after is None else milliseconds(cancel_after, "cancel_after"),
        strict=options["strict"],
        session=options["id"],
        seed=os.urandom(16).hex(),
        start_ms=int(time.time() * 1000),
        scheduled_at_ms=None if scheduled_at is None else _unix_ms(scheduled_at),
        command_line=command_line,
        cancels=cancel is not None,
        check=options["check"],
        replay=None if replay is None else bool(replay),
        patches_off=(patches_off,) if isinstance(patches_off, str) else None if patches_off is None else tuple(patches_off),
        cast=Cast.of(options["play"], options["choices"], options["explore"], options["max_runs"], options["max_rounds"]),
        services=tuple(service for service in services if service is not own),
    )


def _definition(target: object) -> App:
    if (app := workflows.definition(target)) is None:
        raise UsageError(f"{target!r} is neither an app nor a function with `@app.workflow`")
    return app


def execute(
    plan: Plan, crash: CrashPoints, max_crashes: int = _MAX_CRASHES, kill: Kill = None, progress: Progress = None
) -> Report:
    """Runs the session without a crash, and then once for each crash point."""
    death = None if kill is None else _death(*kill)
    context = contextvars.copy_context()
    apps = [each for app in plan.deployed for each in (app, *app.workflows.values()) if each.has_protocol]
    if any("<locals>" in app.first_role.function.__qualname__ for app in apps):
        context.run(local_objects.set, {})
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        pass
    else:
        # An async test already runs a loop in this thread.
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(context.run, _explore, plan, crash, max_crashes, death, progress).result()
    return context.run(_explore, plan, crash, max_crashes, death, progress)


def _death(roles: str | Sequence[str], event: int) -> Crash:
    if not roles:
        raise UsageError("`kill` needs at least one role")
    first, *others = [roles] if isinstance(roles, str) else roles
    return Crash(first, event, others=tuple(others), is_failure=True)


def _explore(plan: Plan, crash: CrashPoints, max_crashes: int, death: Crash | None, progress: Progress) -> Report:
    findings = search(plan, inject=death, crash=_selection(crash), max_crashes=max_crashes, progress=progress)
    for warning in findings.warnings if plan.command_line else ():
        print(f"warning: {warning}", file=sys.stderr)
    if findings.error is not None:
        raise findings.error
    report = findings.report
    coded = {role for app in (plan.app, *plan.services) for role in app.roles}
    roles = [role for role, _ in report["events"] if family_of(role) in coded]
    runs = [outcome for outcome in findings.outcomes if outcome.point is None] if plan.cast else []
    return Report(
        result=codecs.decode(*findings.result, plan.result_type(report.get("result_role")) if findings.result[0] else None),
        outputs=_decoded(findings, "output", roles),
        streams=_decoded(findings, "stream", roles),
        messages=[(sender, receiver, label) for sender, receiver, label in report["messages"]],
        elapsed=timedelta(milliseconds=report["elapsed_ms"]),
        crashes=report["crashes"],
        events=dict(report["events"]),
        inconclusive=report["inconclusive"],
        published=_decoded(findings, "published", [""])[""],
        replies=_decoded(findings, "reply", [""])[""],
        labels=report["labels"],
        orphaned_steps=report["orphaned_steps"],
        crash_orphans=dict(report["crash_orphans"]),
        untaken_branches=report["untaken_branches"],
        cancellations=[outcome for outcome in findings.outcomes if outcome.point is not None],
        warnings=findings.warnings,
        received=runs[0].received if runs else {},
        runs=runs,
        unexplored=report.get("unexplored", []),
    )


def explain_inconclusive(count: int) -> str:
    """Explains why fewer runs were compared than there are crash points."""
    return (
        f"{count} crash {'run was' if count == 1 else 'runs were'} inconclusive: the crash interrupted a step that has "
        "neither `idempotent=True` nor `unknown=`, so the step raises OutcomeUnknown"
    )


def _selection(crash: CrashPoints) -> dict[str, object] | None:
    if not crash or crash in ("nowhere", "none", "never"):
        return None
    role, event = crash if isinstance(crash, tuple) else (crash, None)
    if not isinstance(role, str):
        raise UsageError(f'`crash` must be "everywhere", a role with code or (role, event), but is {crash!r}')
    return {"role": None if role == "everywhere" else role, "event": event}


def _unix_ms(moment: datetime) -> int:
    if not isinstance(moment, datetime) or moment.utcoffset() is None or moment.timestamp() < 0:
        raise UsageError(f"`scheduled_at` must be a `datetime` with a time zone, from 1970 on, but is {moment!r}")
    return round(moment.timestamp() * 1000)


def _sizes(sizes: Mapping[str, int]) -> dict[str, int]:
    for family, size in sizes.items():
        if type(size) is not int or size < 1:
            raise UsageError(f"the size of `{family}` must be an integer of at least 1, but is {size!r}")
    return dict(sizes)


def _decoded(findings: Findings, kind: str, roles: list[str]) -> dict[str, list[Any]]:
    payloads = findings.values.get(kind, {})
    return {role: [codecs.decode(*it) for it in payloads.get(role, ())] for role in dict.fromkeys([*roles, *payloads])}


def _signals(signals: Signals, app: App, services: Iterable[App]) -> list[ScriptedSignal]:
    if app.is_plain:
        given = signals.items() if isinstance(signals, Mapping) else signals
        signals = [it if isinstance(it, Signal) else Send(it) if isinstance(it, str) else Send(*it) for it in given]
    elif isinstance(signals, Mapping):
        roles = {role for it in (app, *services) for role in (*it.roles, *interface.external_roles(it))}
        signals = [
            signal
            for key, value in signals.items()
            for signal in (_messages_of(key, value) if family_of(key) in roles else [Send(key, value)])
        ]
    elif not all(map(_is_signal, signals := list(signals))):
        raise UsageError(f"`signals` needs a list of `(role, label, payload)` tuples or `Send`s, but is {signals!r}")
    return [
        ScriptedSignal(role, label, codecs.join(codecs.encode(payload)), milliseconds(after, "after"))
        for role, label, payload, after in (Signal("", *it) if isinstance(it, Send) else Signal(*it) for it in signals)
    ]


def _is_signal(entry: Any) -> bool:
    is_message = isinstance(entry, tuple | list) and 2 <= len(entry) <= 4 and isinstance(entry[1], str)
    return is_message or isinstance(entry, Send)


def _messages_of(role: str, value: object) -> list[Signal]:
    entries: list[Any] = [(it,) if isinstance(it, str) else it for it in (value if isinstance(value, list) else [value])]
    if not all(isinstance(it, tuple | list) and 1 <= len(it) <= 3 and isinstance(it[0], str) for it in entries):
        raise UsageError(
            f"`signals` gives the role `{role}` {value!r}, but it needs a label, a `(label, payload)` tuple, "
            "or a list of these"
        )
    return [Signal(role, *entry) for entry in entries]
