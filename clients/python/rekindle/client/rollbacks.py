"""Defines the classes for rollbacks as the cluster reports them, and builds the requests that rewind or fork a session."""

from __future__ import annotations

import logging
import os
import warnings
from dataclasses import dataclass
from typing import Literal, cast

from ..errors import InvalidRequest, OrphanedStepsWarning
from . import apps_pb2 as pb

Fate = Literal[
    "compensated", "kept", "repeated", "uncompensated", "changed", "unsettled", "withdrawn", "unreceived", "refused", "failed",
    "retried", "supplied", "undone", "emitted", "reversible", "irreversible", "answered", "undecided", "unchanged", "unclear",
]  # fmt: skip

_WARNED_ORPHANS = 10


@dataclass(frozen=True)
class Cut:
    """How far a role goes back, in events since its start."""

    role: str
    from_position: int
    to_position: int
    reason: str


@dataclass(frozen=True)
class AffectedStep:
    """A step past the recovery line."""

    role: str
    key: str
    name: str
    fate: Fate
    """With "kept", its outcome answers the same call. With "uncompensated", its effect stays, and it may run again.

    With "changed", a request with other arguments got its outcome, and `arguments` describes the difference.
    In a rewind, an "unsettled" step is compensated if it still succeeds, and a "withdrawn" callback loses its value.
    An "unreceived" call succeeded after its caller had stopped waiting. A stopped role asked for a "refused" step
    outside its cleanup, and a "failed" cleanup raised the error in `arguments`.
    A "retried" step may have taken effect, and an equal call keeps its idempotency key. "supplied" and "undone" follow
    from `result=` and `undone=`, and "emitted" stands for a role's outputs.
    In a repair, an equal call keeps a "reversible" or "irreversible" effect; otherwise the first is compensated, and the
    second pauses the session. An answer is "answered" with `keep=`, "withdrawn" with `ask_again=`, and else "undecided".
    A dry run calls a step "unchanged" if its trial has kept it.
    An "unclear" step has failed with an error that shows neither a refusal nor a lost reply, so it may have taken effect.
    """
    arguments: str = ""
    """A preview, for an orphaned step."""
    count: int = 0
    """The number of the role's unclear steps of this name for which it stands."""


@dataclass(frozen=True)
class Rollback:
    """The roles that go back to a recovery line, and what becomes of their steps."""

    origin: str
    """One of "failure", "divergence", "rewind", "repair" and "fork"."""
    cause: str
    cuts: list[Cut]
    unaffected: list[str]
    steps: list[AffectedStep]


def rollback(message: pb.AppRollback) -> Rollback:
    """Converts a rollback."""
    cuts = [Cut(cut.role, cut.from_position, cut.to_position, cut.reason) for cut in message.cuts]
    return Rollback(message.origin, message.cause, cuts, list(message.unaffected), list(map(step, message.steps)))


def step(message: pb.AppAffectedStep) -> AffectedStep:
    """Converts a step."""
    return AffectedStep(message.role, message.key, message.name, cast(Fate, message.fate), message.arguments, message.count)


def request(
    id: str, fork_as: str | None, role: str | None, step: str | None, upgrade: bool, dry_run: bool
) -> pb.AppRewindRequest:
    """Builds the request of `rewind` or `fork`."""
    for name, text in (("id", fork_as), ("role", role), ("step", step)):
        if text is not None and not (isinstance(text, str) and text):
            raise InvalidRequest(f"`{name}` must be a string that is not empty, but is {text!r}")
    return pb.AppRewindRequest(
        request_id=os.urandom(16), id=id, fork_as=fork_as, role=role, step=step, upgrade=upgrade, dry_run=dry_run
    )


def warn_of_orphans(session: pb.AppSession, frames: int) -> None:
    """Names a session's orphaned steps in a warning, which points at the caller of `result`, which takes `frames` stack frames."""
    if not (orphans := session.orphaned_steps):
        return
    shown = orphans[:_WARNED_ORPHANS]
    groups = {
        "orphaned steps, which may have taken effect and were not undone": [
            f"{step.name + step.arguments!r} of role `{step.role}`" for step in shown if step.fate not in ("changed", "unclear")
        ],
        "unclear failures, which may have taken effect": [
            f"{step.name!r} of role `{step.role}`" + f" ({step.count} times)" * (step.count > 1) for step in shown if step.fate == "unclear"
        ],
        "changed requests, which got the outcomes of the recorded ones": [
            f"{step.name!r} of role `{step.role}` ({step.arguments!r})" for step in shown if step.fate == "changed"
        ],
    }
    text = "; and ".join(f"{heading}: {', '.join(calls)}" for heading, calls in groups.items() if calls)
    if len(orphans) > len(shown):
        text += f", and {len(orphans) - len(shown)} more in `status().orphaned_steps`"
    warnings.warn(f"session `{session.id}` has {text}", OrphanedStepsWarning, stacklevel=2 + frames)


def warn_of_trial(id: str, reply: pb.AppControlReply | pb.AppRewindReply) -> None:
    """Reports that a session has moved to other code without a replay, or with one that was not the same."""
    logger = logging.getLogger("rekindle")
    if reply.unchecked:
        logger.warning("session `%s` was not replayed against the new code: %s", id, reply.unchecked)
    if reply.warning:
        logger.warning("session `%s` %s", id, reply.warning)
