"""Implements `ctx.call` and `ctx.start`, which start child sessions."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, overload

from .. import children, workflows
from ..app import App
from ..durations import Duration
from ..errors import UsageError
from ..signatures import CallOptions, ChildOptions, Input, MapFunction, WithInput, WithoutInput
from .steps import Steps

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")


class Children(Steps):
    """The part of `Context` that runs other sessions."""

    __slots__ = ()

    @overload
    async def call(
        self, app: App | str | MapFunction[..., Any], input: Any = None, **options: Unpack[CallOptions]
    ) -> Any: ...
    @overload
    async def call(
        self, app: WithInput[Input, T], input: Input, **options: Unpack[CallOptions]
    ) -> T: ...
    @overload
    async def call(
        self, app: WithoutInput[T], input: None = None, **options: Unpack[CallOptions]
    ) -> T: ...
    @overload
    async def call(
        self, app: App | workflows.Workflow | str, input: Any = None, *, type: Any, **options: Unpack[CallOptions]
    ) -> Any: ...
    async def call(
        self,
        app: App | workflows.Workflow | str,
        input: Any = None,
        *,
        key: object = None,
        type: Any = None,
        timeout: Duration | None = None,
        sizes: Mapping[str, int] | None = None,
        priority: int = children.UNNAMED_PRIORITY,
        labels: Mapping[str, object] | None = None,
        fair_key: object = None,
    ) -> Any:
        """Runs a workflow or a deployed app, once however often this role restarts, and returns its result.

        Cancelling the awaiting task cancels the child, and the role's next effect waits for its cleanup.

        Args:
            app: A name such as "shop.etl", or the workflow's function or the `App`, whose return annotation then decodes
                the result.
            input: The child's input.
            key: Names the child: its id is `SESSION:ROLE:KEY`. Like a step's key, it may be used repeatedly.
                It is also the child's key for `max_concurrent_per_key`.
            type: The annotation that decodes the result.
            timeout: Cancels the child if it has not finished in this time.
            sizes: The sizes of the child's families, instead of their `count`.
            priority: Among waiting sessions, a higher one comes first. Default: 0, or with the app's `inherit_priority`
                that of this session.
            labels: The child has this session's present labels, except the cluster's own. These add to them or replace
                their values.
            fair_key: The key under which the child takes turns for a limit. Default: that of this session, which for a
                root is its `key`, or without one the child's own `key`. Where `max_concurrent_per_key` applies to the
                child, its `key` decides its admission.

        Raises:
            SessionError: The child could not start, failed, timed out, or was cancelled or terminated.
        """
        run = self._enter("call")
        name, type = _target("call", app, type)
        run.note_effect(name)
        self._steps.abandoned.interrupt()
        child = children.request(
            run, name, input, key, timeout, sizes, priority, labels, fair_key, started=False, finished=True
        )
        assert child.end is not None
        try:
            result = children.decode(run, await child.end, type)
        except asyncio.CancelledError:
            child.abandon(run, self._steps.attempts.grace_ms)
            raise
        if run.tasks.running:
            run.tasks.note_result(child.key, partial(child.abandon, run, self._steps.attempts.grace_ms))
        return result

    @overload
    async def start(
        self, app: App | str | MapFunction[..., Any], input: Any = None, **options: Unpack[ChildOptions]
    ) -> children.Child[Any]: ...
    @overload
    async def start(
        self, app: WithInput[Input, T], input: Input, **options: Unpack[ChildOptions]
    ) -> children.Child[T]: ...
    @overload
    async def start(
        self, app: WithoutInput[T], input: None = None, **options: Unpack[ChildOptions]
    ) -> children.Child[T]: ...
    @overload
    async def start(
        self, app: App | workflows.Workflow | str, input: Any = None, *, type: Any, **options: Unpack[ChildOptions]
    ) -> children.Child[Any]: ...
    async def start(
        self,
        app: App | workflows.Workflow | str,
        input: Any = None,
        *,
        key: object = None,
        type: Any = None,
        timeout: Duration | None = None,
        sizes: Mapping[str, int] | None = None,
        priority: int = children.UNNAMED_PRIORITY,
        labels: Mapping[str, object] | None = None,
        fair_key: object = None,
        detach: bool = False,
    ) -> children.Child:
        """Like `call`, but returns once the child has started. The role saves no checkpoint until it has finished.

        With `detach`, the child is not cancelled with its parent, returns no result, and delays no checkpoint.
        """
        run = self._enter("start")
        name, type = _target("start", app, type)
        run.note_effect(name)
        self._steps.abandoned.interrupt()
        child = children.request(
            run, name, input, key, timeout, sizes, priority, labels, fair_key, started=True, finished=not detach
        )
        return await children.start(self, child, type, self._steps.attempts.grace_ms)


def _target(call: str, app: App | workflows.Workflow | str, type: Any) -> tuple[str, Any]:
    """The name of the child's app, and the annotation that decodes its result."""
    if isinstance(app, str):
        return app, type
    if (target := workflows.definition(app)) is None:
        raise UsageError(
            f"`ctx.{call}` takes an app or an app's name, or a function with `@app.workflow`, but got {app!r}; "
            "to run a function, use `ctx.step(name, function)`"
        )
    return target.name, workflows.result_type(target) if type is None else type
