"""Defines the `App` class on which a program declares its protocol, roles and schedules. `serving/app.py` extends it to run them."""

from __future__ import annotations

import json
import os
import re
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Literal, TypeVar, cast, overload

from . import codecs, confinement, flow, preloading, replication, source_files, workflows
from .durations import Duration, milliseconds
from .errors import AppError
from .hooks import Around, Hook, Hooks, around
from .interactive import CellSchedules, allows_redefinition
from .options import Hosting, PoolOptions, ProtocolOptions, WorkflowOptions
from .permits import Limits
from .retry import Retry
from .roles import Reading, Role
from .signatures import MapFunction, P, Result
from .workflows import Protocol, Workflow

if TYPE_CHECKING:
    from typing_extensions import Unpack

RoleFunction = TypeVar("RoleFunction", bound=Callable[..., Awaitable[Any]])
HookFunction = TypeVar("HookFunction", bound=Hook)
SameApp = TypeVar("SameApp", bound="App")

API_VARIABLE = "REKINDLE_SDK_API"
"""Tells a hosted worker which API its bundle was written for. The manifests of releases up to 0.9.0 lack it."""
STORED_BUNDLE_VARIABLE = "_REKINDLE_STORED_BUNDLE"
"""The worker of such a bundle sets it for its child processes, which may import the bundle again."""


class App:
    """Workflows, or a protocol and the code of its roles, or both. They are deployed together and share workers.

    Args:
        name: 1 to 64 letters, digits, `-`, `_` or `.`.
        protocol: The Scribble file, relative to the file that creates the app, or a `Protocol`. Default: the name plus
            `.scr`. An app that has only workflows needs none.
        global_protocol: Which global protocol of that file, if it has several.
        compensate_with: The default for steps; see `Context.step`.
        timeout: Cancels a session that has not finished in this time.
        keep: How long finished sessions are kept. Default: 7 days.
        max_concurrent: Further sessions are queued.
        max_concurrent_per_key: Further sessions with the same `key` are queued.
        inherit_priority: A child that a role starts gets its parent's priority, unless the call names one.
        max_queued: Further starts are rejected with `QueueFull`.
        max_restarts: Restarts of a role without progress before the session pauses.
        widen: Before that pause, restart the role's row of the recovery table from the stable line, and then all roles.
        strategy: With "all-for-one", every failure restarts all roles from the stable line. Default: "protocol".
        evict_after: A session that waits this long for a timer or signal leaves its worker. 0: never. With the default of one
            second, a session with a long journal may stay there for ten minutes, which saves its next replay.
        abort_timeout: A worker that cannot stop an instance in this time is killed.
        stall_timeout: A worker whose event loop is blocked for this long is killed. Default: no limit.
        takeover: How long a session waits for a silent attached worker that runs a step which must not run twice.
            Default: 60 s.
        cancel_grace: How long a stopping session waits for a running step that has no compensation.
        durable_messages: Store each message in the Raft log before it is delivered.
        record_arguments: False keeps step arguments, message payloads and inputs of children out of the timeline.
        record_prompts: False keeps the prompts, replies and tool results of AI agents out of the timeline.
        spread: Run a session's roles on several agents: True, or the label to spread over, such as "zone".
        on_orphan: What a session does if it does not repeat an effect that a rollback could not undo. "pause", the
            default, waits for an operator. "report" continues and lists the effect in `orphaned_steps`.
        on_change: What a session does if a replay requests a recorded call with other arguments. "pause", the default,
            waits for an operator. "report" uses the recorded outcome and lists the call in `orphaned_steps`.
        claim_timeout: How long a new effect waits for other tasks and roles to repeat such effects. Default: 5 s.
        keep_checkpoints: How many earlier checkpoints a session keeps, so that their rounds can be repaired or forked.
            By default it keeps the last one while it is small, for repairs only.
        commit: With "pipelined", the default, a role sees a step's result before it is durable, which saves commits.
            Nothing leaves the session until then. With "sync", the role waits.
        environment: Variables for the workers.
        preload: Libraries that an agent imports once, in the process from which it forks the workers, such as
            `["sqlalchemy.orm"]`. Workers then start sooner and share their memory. `serve` and `run` ignore it.
        hosting: The default for `role`.
        processes: The default for `role`.
    """

    _stored_edition: int | None = None
    """1 or 2, if a bundle of an earlier release asks for those rules."""

    def __init__(
        self,
        name: str,
        protocol: Protocol | str | os.PathLike[str] | None = None,
        *,
        global_protocol: str | None = None,
        timeout: Duration | None = None,
        keep: Duration | None = None,
        max_concurrent: int | None = None,
        max_concurrent_per_key: int | None = None,
        inherit_priority: bool | None = None,
        max_queued: int | None = None,
        max_restarts: int | None = None,
        widen: bool | None = None,
        strategy: Literal["protocol", "all-for-one"] | None = None,
        evict_after: Duration | None = None,
        abort_timeout: Duration | None = None,
        stall_timeout: Duration | None = None,
        takeover: Duration | None = None,
        cancel_grace: Duration = 5,
        durable_messages: bool | None = None,
        record_arguments: bool = True,
        record_prompts: bool = True,
        spread: bool | str = False,
        compensate_with: Reading | None = None,
        on_orphan: Literal["pause", "report"] | None = None,
        on_change: Literal["pause", "report"] | None = None,
        claim_timeout: Duration | None = None,
        keep_checkpoints: int | None = None,
        commit: Literal["sync", "pipelined"] | None = None,
        environment: Mapping[str, str] | None = None,
        preload: Sequence[str] = (),
        hosting: Hosting | None = None,
        processes: int | None = None,
    ) -> None:
        if not isinstance(name, str) or not re.fullmatch(r"[A-Za-z0-9_.-]{1,64}", name):
            raise AppError(f"{name!r} is not an app name: use 1 to 64 letters, digits, `-`, `_` or `.`")
        self.name = name
        source_files.claim(sys._getframe(1).f_globals)
        source = sys._getframe(1).f_globals.get("__file__")
        self.source: str | None = os.path.abspath(source) if source else None
        """The file that created the app."""
        directory = os.path.dirname(self.source) if self.source else os.getcwd()
        self.inline_protocol = protocol if isinstance(protocol, Protocol) else None
        path = protocol.file if isinstance(protocol, Protocol) else protocol
        self.protocol = os.path.normpath(os.path.join(directory, path or f"{name}.scr"))
        self.workflows: dict[str, App] = {}
        """By their names within the app."""
        self.parent: App | None = None
        """The app of which this one is a workflow."""
        self.is_plain = False
        """Whether it is a workflow without a protocol."""
        self.cancel_grace_ms = milliseconds(cancel_grace, "cancel_grace")
        self.record_prompts = record_prompts
        self.inherit_priority = inherit_priority
        """None if it is not set. A workflow then has its app's."""
        self.preloaded_modules = preloading.names(preload)
        self.roles: dict[str, Role] = {}
        self.externals: list[str] = []
        self.load_hooks = Hooks("on_load", ())
        self.recovery_hooks = Hooks("on_recovery", ("recovery",))
        self.step_hooks: list[Around] = []
        self.role_hooks: list[Around] = []
        durations = {"timeout": timeout, "keep": keep, "evict_after": evict_after, "abort_timeout": abort_timeout}
        durations |= {"stall_timeout": stall_timeout, "claim_timeout": claim_timeout, "takeover": takeover}
        _check_choice("on_orphan", on_orphan, "pause", "report")
        _check_choice("on_change", on_change, "pause", "report")
        _check_choice("compensate_with", compensate_with, "live", "recorded")
        if not isinstance(inherit_priority, bool | None):
            raise AppError(f"`inherit_priority` must be True or False, but is {inherit_priority!r}")
        _check_choice("strategy", strategy, "protocol", "all-for-one")
        _check_choice("commit", commit, "sync", "pipelined")
        self.compensate_with: Reading | None = compensate_with
        self.on_change: str | None = on_change
        self.settings: dict[str, Any] = _present(
            commit=commit or "pipelined",
            global_protocol=global_protocol,
            max_concurrent=_count("max_concurrent", max_concurrent),
            max_concurrent_per_key=_count("max_concurrent_per_key", max_concurrent_per_key),
            max_queued=_count("max_queued", max_queued, least=0),
            max_restarts=_count("max_restarts", max_restarts, least=0),
            widen=widen,
            strategy=strategy,
            durable_messages=durable_messages,
            record_arguments=None if record_arguments else False,
            spread=_spread(spread),
            on_orphan=on_orphan or "pause",
            keep_checkpoints=_count("keep_checkpoints", keep_checkpoints, least=0),
            # A fixed hash seed makes a set of strings iterate in the same order when another process replays the role.
            environment={"PYTHONHASHSEED": "0", **(environment or {})},
            **{f"{key}_ms": milliseconds(value, key) for key, value in durations.items() if value is not None},
        )
        self._role_defaults: dict[str, Any] = _role_settings(hosting, processes, None)
        self._role_settings: dict[str, dict[str, Any]] = {}
        self._schedules: list[dict[str, Any]] = []
        self._cell_schedules: CellSchedules = CellSchedules()
        self._includes: list[dict[str, Any]] = []

    @overload
    def workflow(self, function: RoleFunction, /) -> RoleFunction: ...
    @overload
    def workflow(
        self, function: str | None = None, /, name: str | None = None, **options: Unpack[WorkflowOptions]
    ) -> Callable[[RoleFunction], RoleFunction]: ...
    def workflow(self, function: Any = None, /, name: str | None = None, **options: Any) -> Any:
        """Declares `async def workflow(ctx, input)`: a session with one role and no protocol.

        Clients and `ctx.call` start it by its function, or as "APP.NAME".

        Args:
            function: The function, if the decorator is used without parentheses.
            name: Letters, digits, `-` or `_`. Default: the function's name.
            options: Those of `App`, such as `timeout` and `keep`, and of `role`, such as `processes`.
        """
        if isinstance(function, str):
            function, name = None, function
        caller = sys._getframe(1)
        names = {} if caller.f_locals is caller.f_globals else dict(caller.f_locals)

        def declare(function: RoleFunction) -> RoleFunction:
            workflows.declare(self, function, name, options, names)
            return function

        return declare if function is None else declare(function)

    def map(
        self,
        *,
        name: str | None = None,
        items: Callable[[Any], Iterable[Any]] | None = None,
        total: Callable[[Any], int] | None = None,
        load: Hook | None = None,
        batch: int | None = None,
        workers: int = 4,
        output: str | os.PathLike[str] | Callable[[Any], str | os.PathLike[str]] | None = None,
        retry: Retry | int | None = None,
        timeout: Duration | None = None,
        limit: Limits | None = None,
        max_dead_letters: int | None = None,
        escape_formulas: bool = True,
        **options: Unpack[PoolOptions],
    ) -> Callable[[Callable[P, Result]], MapFunction[P, Result]]:
        """Declares a workflow that applies `function(item)` to each item in a pool, and returns a `MapResult`.

        The function may be async. It may run more than once for an item, and its results must encode as JSON.

        Args:
            name: Names the workflow and its family of workers. Default: the function's name.
            items: Turns the session's input into the items, the same ones after a restart. Default: the input is a list.
            total: Counts the items for the session's input, if `items` returns no collection.
            load: Runs once in each worker process. The function gets its result as a second argument.
            batch: The function takes a list of up to so many items, and returns one result for each.
            workers: The number of worker processes. A start may give another size.
            output: A path, or a function of the session's input that returns one. The results are written there in
                order, as CSV if it ends in `.csv` and otherwise as JSON lines, and are not returned.
            retry: As for a step. An item that still fails becomes a `DeadLetter`.
            timeout: Of one call.
            limit: As for a step. The functions of a `Permit` get the item, or the batch.
            max_dead_letters: The session may complete with so many. With more, or if every item is one, it fails and leaves
                `output` as it was. Default: with any, it pauses at its end, before it replaces `output`; above 1,000 it fails.
            escape_formulas: In a CSV output, text that a spreadsheet would evaluate gets a leading apostrophe.
            options: Those of `role` for the workers, such as `resources`.
        """
        from .mapping import Map

        def declare(function: Callable[..., Any]) -> Any:
            reading = (items, total, load is not None, batch, output)
            failures = (retry, timeout, limit, max_dead_letters)
            spec = Map(function, name or function.__name__, *reading, *failures, escape_formulas)
            pool = self.add_protocol(spec.name, Protocol(spec.protocol))
            pool.protocol = os.path.join(os.path.dirname(self.protocol), f"{spec.name}.map.scr")
            pool.role("writer")(spec.writer)
            pool.role("reader")(spec.reader)
            # An item that kills its process must not take those of other workers with it.
            options.setdefault("hosting", "process")
            pool.role(spec.name, **options, count=workers)(spec.worker)
            if load is not None:
                self.on_load(spec.name)(load)
            workflows.link(function, pool)
            return function

        return declare

    def add_protocol(
        self: SameApp, name: str, protocol: Protocol | str | os.PathLike[str] | None = None, **options: Unpack[ProtocolOptions]
    ) -> SameApp:
        """Adds a workflow with several roles, which is started as "APP.NAME". Declare its roles on the result.

        Args:
            name: Letters, digits, `-` or `_`.
            protocol: The Scribble file, or a `Protocol`. Default: the name plus `.scr`.
            options: Those of `App`, such as `global_protocol` and `timeout`. The others are the app's.
        """
        return cast(SameApp, workflows.add(self, name, protocol or f"{name}.scr", options))

    def role(
        self,
        name: str | None = None,
        *,
        processes: int | None = None,
        hosting: Hosting | None = None,
        max_concurrent: int | None = None,
        checkpoint_every: int | timedelta | str | None = None,
        count: int | None = None,
        standby: int | None = None,
        replicas: int | None = None,
        restart_every: Duration | int | None = None,
        restart_above: int | str | None = None,
        relies_on: str | Sequence[str] | None = None,
        resources: Mapping[str, int] | None = None,
        labels: Sequence[str] | None = None,
        image: str | None = None,
        deterministic: bool = True,
        on_divergence: Literal["pause", "rollback"] = "pause",
        memory: int | str | None = None,
        cpu: float | None = None,
        max_processes: int | None = None,
        open_files: int | None = None,
        secrets: confinement.Secrets | None = None,
        accept_rollback: bool = False,
    ) -> Callable[[RoleFunction], RoleFunction]:
        """Declares `async def role(ctx, input)` as the code of a role.

        The first declared role returns the session's result.

        Args:
            name: The role in the protocol. Default: the function's name.
            processes: The size of the role's pool on each agent.
            hosting: "process" gives each instance its own process.
            max_concurrent: Further sessions are queued.
            checkpoint_every: A number also saves at every n-th call of `ctx.checkpoint`. A duration, such as "5m",
                replaces the default of one second between checkpoints.
            count: The size of a family. A start may give another.
            standby: Loaded processes that each agent keeps ready to take over the role.
            replicas: An odd number of copies that run in separate processes and vote on everything that the role does.
            restart_every: Replace a process after this duration or, for an integer, after so many sessions.
            restart_above: Replace a process that uses more memory than this: bytes, or a size such as "2GiB".
            relies_on: Roles whose services this one uses outside the protocol. It is held while they restart.
            resources: What each instance holds of its agent's resources, such as `{"gpu": 1}`. Implies its own process.
            labels: Labels that its agent must have, such as `["ssd", "zone=a"]`.
            image: A container image with `python3` and the app's dependencies, in which Docker runs the role.
            deterministic: False frees the role from the determinism rule. After a crash it restarts from its last
                checkpoint, and the roles that have consumed its later messages roll back.
            on_divergence: With "rollback", a role whose replay differs keeps what it now does, and its dependants
                roll back to the first difference.
            accept_rollback: Lets the failure of a role that another service runs roll this one back.
            memory: Kills a process that, with its descendants, uses more: bytes, or a size such as "2GiB".
            cpu: The cores that a process may use with its descendants, such as 0.5.
            max_processes: The threads and descendants that a process may have.
            open_files: The files that a process may have open.
            secrets: Environment variables whose values the agent reads on its host, and keeps out of logs and
                storage: `["TOKEN"]`, `{"TOKEN": {"env": "CI_TOKEN"}}` or `{"TOKEN": {"file": PATH}}`.
        """
        if name is not None and not isinstance(name, str):
            raise AppError('`app.role` needs parentheses: write `@app.role("name")`')
        settings = self._role_defaults | _role_settings(hosting, processes, max_concurrent)
        if image is not None and not (isinstance(image, str) and re.fullmatch(r"\w[\w.:/@-]*", image)):
            raise AppError(f'`image` must name a container image, such as "python:3.12", but is {image!r}')
        settings |= _present(count=_count("count", count, of=name), image=image)
        calls = None
        if isinstance(checkpoint_every, (timedelta, str)):
            settings["checkpoint_interval_ms"] = _checkpoint_interval_ms(checkpoint_every)
        else:
            calls = _count("checkpoint_every", checkpoint_every)
        settings |= _present(accept_rollback=accept_rollback or None)
        settings |= replication.settings(standby, replicas, restart_every, restart_above, relies_on)
        settings |= confinement.settings(memory, cpu, max_processes, open_files, secrets)
        settings |= _resources(resources) | _labels(labels) | _recovery(deterministic, on_divergence)
        caller = sys._getframe(1)
        names = {} if caller.f_locals is caller.f_globals else dict(caller.f_locals)

        def declare(function: RoleFunction) -> RoleFunction:
            role = Role(name or function.__name__, function, calls, names)
            role.is_deterministic = deterministic
            role.saves_every_round = not deterministic and checkpoint_every is None
            role.saves_locally = deterministic and checkpoint_every is None
            self._declare(role.name, settings)
            self.roles[role.name] = role
            return function

        return declare

    @overload
    def on_load(self, function: HookFunction, /) -> HookFunction: ...
    @overload
    def on_load(self, *roles: str) -> Callable[[HookFunction], HookFunction]: ...
    def on_load(self, *roles: Any) -> Any:
        """Declares `def load()`, which runs once in each process of these roles, or of all. It may be async.

        A standby runs it in advance. Roles find its return value in `ctx.loaded`.
        """
        return self.load_hooks.decorate(roles)

    @overload
    def on_recovery(self, function: HookFunction, /) -> HookFunction: ...
    @overload
    def on_recovery(self, *roles: str) -> Callable[[HookFunction], HookFunction]: ...
    def on_recovery(self, *roles: Any) -> Any:
        """Declares `def hook(recovery)`, which runs before the code of a restarted role. It may be async.

        It applies to these roles, or to all. An exception counts as one of the role.
        """
        return self.recovery_hooks.decorate(roles)

    def around_step(self, function: HookFunction, /) -> HookFunction:
        """Declares `def hook(current)`, which yields once around each attempt that runs, or returns a context manager.

        The attempt's exception is raised at the `yield`. The hook cannot change the outcome: neither catching that
        exception nor raising another has an effect. The step sees the context variables that the hook sets.
        """
        self.step_hooks.append(around("around_step", function))
        return function

    def around_role(self, function: HookFunction, /) -> HookFunction:
        """Like `around_step`, for each run of the function of a role or workflow, including replays.

        It sees no exception for an eviction or a cancellation, or if a restart only repeats a failure.
        """
        self.role_hooks.append(around("around_role", function))
        return function

    def external(self, name: str, *, count: int | None = None) -> None:
        """Declares a role, or a family of `count` roles, without code. Clients send its messages with `signal`."""
        self._declare(name, _present(external=True, count=_count("count", count, of=name)))
        self.externals.append(name)

    def include(self, file: str | os.PathLike[str], roles: Iterable[str] | None = None) -> None:
        """Takes roles from another app file or executable, which may be in another language.

        Args:
            file: Relative to the app's file.
            roles: Default: all of its roles that this app does not declare.
        """
        names = [roles] if isinstance(roles, str) else None if roles is None else list(roles)
        self._includes.append(_present(file=os.fspath(file), roles=names))

    def limit(
        self, name: str, *, rate: str | None = None, concurrent: int | None = None, burst: int | None = None
    ) -> None:
        """Declares a limit for the steps that name it with `limit=`. It holds across all sessions and agents.

        Args:
            name: 1 to 64 letters, digits, `-`, `_` or `.`.
            rate: How often an attempt may start, such as "10/s", "600/m" or "100/15m". A `Permit` can give an attempt a cost.
            concurrent: How many attempts may run at once.
            burst: How many attempts may start ahead of the rate. Default: those of one second, and at least 1.
        """
        if self.parent is not None:
            return self.parent.limit(name, rate=rate, concurrent=concurrent, burst=burst)
        limit = flow.declare_limit(name, rate, concurrent, burst)
        if self.settings.setdefault("limits", {}).get(name, limit) != limit and not allows_redefinition():
            raise AppError(f"app `{self.name}` declares the limit `{name}` twice")
        self.settings["limits"][name] = limit

    def schedule(
        self,
        cron: str,
        *,
        timezone: object = "UTC",
        input: Any = None,
        overlap: Literal["skip", "allow"] = "skip",
        name: str | None = None,
        workflow: Workflow | App | str | None = None,
        max_late: Duration | None = None,
    ) -> None:
        """Starts a session at each tick.

        Args:
            cron: Five fields, or six with seconds first.
            timezone: An IANA name or a `ZoneInfo`.
            input: The sessions' input; it must encode as JSON.
            overlap: Whether to skip a tick while the previous session has not finished.
            name: Identifies the schedule across revisions. Default: its position.
            workflow: The workflow to start, if the app has several.
            max_late: Skips a tick that has not begun to run within this time, which is at least 1 s.
        """
        if self.parent is not None:
            return self.parent.schedule(cron, timezone=timezone, input=input, overlap=overlap, name=name, workflow=self, max_late=max_late)
        if overlap not in ("skip", "allow"):
            raise AppError(f'schedule {cron!r}: `overlap` must be "skip" or "allow", but is {overlap!r}')
        content_type, body = codecs.plain.encode_text(input)
        if content_type not in ("", codecs.JSON):
            raise AppError(f"schedule {cron!r}: the input must be JSON, without bytes, arrays or non-finite numbers")
        value = json.loads(body) if body else None
        max_late_ms = None if max_late is None else milliseconds(max_late, "max_late")
        schedule = _present(cron=cron, timezone=str(timezone), input=value, overlap=overlap, max_late_ms=max_late_ms)
        if workflow is not None and workflow is not self:
            target = getattr(workflows.definition(workflow), "name", workflow)
            if not isinstance(target, str):
                raise AppError(f"schedule {cron!r}: {workflow!r} is not a workflow; decorate it with `@app.workflow`")
            schedule["workflow"] = target.removeprefix(f"{self.name}.")
        if allows_redefinition():
            name = self._cell_schedules.make_room(self._schedules, name, schedule)
        self._schedules.append({"name": name or f"schedule-{len(self._schedules) + 1}", **schedule})

    @property
    def has_protocol(self) -> bool:
        """Whether sessions run the app itself, and not only its workflows."""
        return bool(self._role_settings or self._includes or not self.workflows)

    @property
    def first_role(self) -> Role:
        """The role whose return value is the session's result."""
        if not self.roles:
            raise AppError(f'app `{self.name}` has no role: declare one with `@app.role("name")`')
        return next(iter(self.roles.values()))

    def manifest(self, file: str | os.PathLike[str]) -> dict[str, Any]:
        """Describes the app for the cluster. `file` is the Python file that workers load."""
        directory, filename = os.path.split(os.path.abspath(file))
        own = self._protocol_keys(directory) if self.has_protocol else {}
        roles = [name for app in (self, *self.workflows.values()) for name in app.roles]
        self.load_hooks.check(roles)
        self.recovery_hooks.check(roles)
        workflows = {name: app._protocol_keys(directory) | app.settings for name, app in self.workflows.items()}
        variables = {API_VARIABLE: "1", preloading.VARIABLE: ",".join(self.preloaded_modules) or None}
        return {
            "name": self.name,
            "command": [sys.executable, "-m", "rekindle", "worker", filename],
            **own,
            **_present(include=self._includes or None, workflows=workflows or None),
            **self.settings,
            "environment": self.settings["environment"] | _present(**variables),
            "schedules": self._schedules,
        }

    def _protocol_keys(self, directory: str) -> dict[str, Any]:
        if self.parent is not None and self._includes:
            raise AppError(f"workflow `{self.name}` cannot include roles: only the app's own protocol can")
        if not (self.is_plain or self.inline_protocol or os.path.isfile(self.protocol) or source_files.contents(self.protocol)):
            hint = "" if self._role_settings else "\nhint: a function with `@app.workflow` needs no protocol"
            raise AppError(f"app `{self.name}`: the protocol file {self.protocol} does not exist{hint}")
        for role in self.roles.values():
            role.input_type  # noqa: B018 - An unresolvable annotation must fail the deployment, not each session.
        protocol = None if self.is_plain else os.path.relpath(self.protocol, directory).replace(os.sep, "/")
        return {
            **_present(protocol=protocol, protocol_text=self.inline_protocol and self.inline_protocol.positioned_text()),
            "result_role": self.first_role.name if self.roles or not self._includes else None,
            "roles": self._role_settings,
        }

    def _declare(self, name: str, settings: dict[str, Any]) -> None:
        if name in self._role_settings and not allows_redefinition():
            raise AppError(f"app `{self.name}` declares the role `{name}` twice")
        self._role_settings[name] = settings

    def __repr__(self) -> str:
        return f"App({self.name!r})"


def _present(**settings: Any) -> dict[str, Any]:
    return {key: value for key, value in settings.items() if value is not None}


def _count(name: str, value: int | None, least: int = 1, of: str | None = None) -> int | None:
    if value is not None and (type(value) is not int or value < least):
        role = f"role `{of}`: " if of else ""
        raise AppError(f"{role}`{name}` must be an integer of at least {least}, but is {value!r}")
    return value


def _check_choice(name: str, value: object, first: str, second: str) -> None:
    if value not in (None, first, second):
        raise AppError(f'`{name}` must be "{first}" or "{second}", but is {value!r}')


def _spread(spread: object) -> str | None:
    if isinstance(spread, bool):
        return "host" if spread else None
    if not isinstance(spread, str):
        raise AppError(f'`spread` must be True or the name of a label, such as "zone", but is {spread!r}')
    return spread


def _checkpoint_interval_ms(interval: timedelta | str) -> int:
    try:
        return milliseconds(interval, "checkpoint_every")
    except ValueError:
        raise AppError(
            f'`checkpoint_every` must be a number of calls, such as 100, or a duration, such as "5m", but is {interval!r}'
        ) from None


def _recovery(deterministic: object, on_divergence: object) -> dict[str, Any]:
    if not isinstance(deterministic, bool):
        raise AppError(f"`deterministic` must be True or False, but is {deterministic!r}")
    if on_divergence not in ("pause", "rollback"):
        raise AppError(f'`on_divergence` must be "pause" or "rollback", but is {on_divergence!r}')
    return _present(
        deterministic=None if deterministic else False,
        on_divergence=None if on_divergence == "pause" else on_divergence,
    )


def _labels(labels: object) -> dict[str, Any]:
    if labels is None:
        return {}
    if not isinstance(labels, (list, tuple)) or not all(isinstance(label, str) for label in labels):
        raise AppError(f'`labels` must be a list of strings, such as ["ssd", "zone=a"], but is {labels!r}')
    return {"labels": list(labels)}


def _resources(resources: Mapping[str, int] | None) -> dict[str, Any]:
    if resources is not None and not isinstance(resources, Mapping):
        raise AppError(f'`resources` must be a mapping such as {{"gpu": 1}}, but is {resources!r}')
    amounts = _present(
        **{str(name): _count(f"resources[{name!r}]", count) for name, count in (resources or {}).items()}
    )
    return {"resources": amounts} if amounts else {}


def _role_settings(hosting: str | None, processes: int | None, max_concurrent: int | None) -> dict[str, Any]:
    _check_choice("hosting", hosting, "shared", "process")
    return _present(
        hosting=hosting,
        processes=_count("processes", processes),
        max_concurrent=_count("max_concurrent", max_concurrent),
    )
