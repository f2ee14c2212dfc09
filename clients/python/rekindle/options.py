"""Declares the types of the keywords that `App.workflow` and similar calls pass on, so that a type checker finds a misspelt one."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from datetime import timedelta
from typing import Literal, TypedDict

from .confinement import Secrets
from .durations import Duration
from .permits import Limits
from .roles import Reading

Hosting = Literal["shared", "process"]


class _Common(TypedDict, total=False):
    max_concurrent: int | None
    hosting: Hosting | None
    processes: int | None


class _OfApp(_Common, total=False):
    timeout: Duration | None
    keep: Duration | None
    max_concurrent_per_key: int | None
    max_restarts: int | None
    widen: bool | None
    strategy: Literal["protocol", "all-for-one"] | None
    evict_after: Duration | None
    abort_timeout: Duration | None
    stall_timeout: Duration | None
    takeover: Duration | None
    cancel_grace: Duration
    inherit_priority: bool | None
    record_arguments: bool
    record_prompts: bool
    spread: bool | str
    compensate_with: Reading | None
    on_orphan: Literal["pause", "report"] | None
    on_change: Literal["pause", "report"] | None
    claim_timeout: Duration | None
    keep_checkpoints: int | None
    commit: Literal["sync", "pipelined"] | None


class _OfRole(_Common, total=False):
    checkpoint_every: int | timedelta | str | None
    standby: int | None
    replicas: int | None
    restart_every: Duration | int | None
    restart_above: int | str | None
    resources: Mapping[str, int] | None
    labels: Sequence[str] | None
    image: str | None
    deterministic: bool
    on_divergence: Literal["pause", "rollback"]
    memory: int | str | None
    cpu: float | None
    max_processes: int | None
    open_files: int | None
    secrets: Secrets | None
    accept_rollback: bool


class WorkflowOptions(_OfApp, _OfRole, total=False):
    """The keywords of `App.workflow`."""


class ProtocolOptions(_OfApp, total=False):
    """The keywords of `App.add_protocol`."""

    global_protocol: str | None
    durable_messages: bool | None


class PoolOptions(_OfRole, total=False):
    """The keywords that `App.map` passes to `App.role`."""

    relies_on: str | Sequence[str] | None


class TransactionOptions(TypedDict, total=False):
    """The keywords that `sql.transaction` passes to `rekindle.step`."""

    timeout: Duration | None
    track_arguments: bool
    varies: Collection[str]
    compensate_with: Reading | None
    limit: Limits | None
    limit_key: object
