"""Assembles `Context`, the `ctx` through which a role sends messages, runs steps and waits. Each module has the methods of one topic."""

from __future__ import annotations

import inspect
from typing import TYPE_CHECKING, Any

from ..signals import Signals
from .checkpoints import Checkpoints
from .children import Children
from .clock import Clock
from .families import Families
from .messages import Messages
from .outputs import Outputs
from .patches import Patches
from .steps import Steps

if TYPE_CHECKING:
    from ..hooks import Recovery
    from ..worker.replay.run import RoleRun
    from ..worker.steps.step import StepTable


class Context(Families, Messages, Children, Steps, Clock, Outputs, Checkpoints, Patches, Signals):
    """A role's connection to its session.

    After a crash the role's function runs again and gets the recorded answers to these calls. Everything else in it
    must be deterministic: put I/O into `step`. A replay repeats its clocks, `random` and `uuid4`.

    Attributes:
        role: The role's name, such as `shop` or `trainer[3]`.
        incarnation: Increases each time the role restarts. For diagnostics only: it differs on replay.
        restored: The state of the checkpoint from which the role resumes, or None. For a pair of functions, the
            directory. If None would hide that earlier calls are done, `NO_STATE`, which is false.
    """

    __slots__ = ("_recovery", "incarnation", "restored")

    def __init__(self, run: RoleRun, steps: StepTable, recovery: Recovery | None, restored: Any) -> None:
        self._run = run
        self._steps = steps
        self._recovery = recovery
        self._schedule_checkpoints(run.role)
        self.role = run.start["role"]
        self.incarnation: int = run.start["incarnation"]
        self.restored = restored

    @property
    def session(self) -> str:
        """The session's id. Before the line of a fork, it is that of the original."""
        return self._run.lineage.session

    @property
    def priority(self) -> int:
        """The session's priority. `priority=ctx.priority` passes it on to a child."""
        return self._run.priority

    @property
    def labels(self) -> dict[str, str]:
        """A copy of the labels with which the session started, without the cluster's own, such as `parent`.

        `ctx.label` does not change them, so replays, forks and trials read the same. Steps call `rekindle.labels()`.
        """
        return self._run.labels

    @property
    def loaded(self) -> Any:
        """What the role's `app.on_load` function returned in this process."""
        return self._run.loaded

    @property
    def recovery(self) -> Recovery | None:
        """Why this incarnation was started; None unless it is a restart. For diagnostics: it differs on replay."""
        return self._recovery

    @property
    def replica(self) -> int | None:
        """Which copy of a role with `replicas` this is, from 0. For diagnostics: copies must behave alike."""
        return self._run.start.get("replica")

    def __repr__(self) -> str:
        return f"Context(session={self.session!r}, role={self.role!r}, incarnation={self.incarnation})"


# Python's own errors and warnings name a method by `__qualname__`, and users know only `Context`.
for _name, _method in inspect.getmembers(Context, inspect.isfunction):
    _method.__qualname__ = f"Context.{_name}"
