"""The pause for a TypeScript closure in doubt, which its role can no longer compensate because a checkpoint has followed it."""

from __future__ import annotations

import re

from .history import Session
from .programs import Checkpoint, Program, Step, walk
from .steps import FAILURES

_PAUSE = re.compile(r"step `([^`]+)` may have taken effect, and cannot be compensated")


def named_in(reason: str) -> str | None:
    """The step for which a session has paused, or None for any other reason."""
    return found[1] if (found := _PAUSE.search(reason)) else None


def may_pause(name: str, program: Program, session: Session) -> bool:
    """Whether a step of that name has run without a result although it could be settled, in a program that checkpoints and stops."""
    ops = list(walk(program.setup + program.ops))
    has_checkpoint = program.helper_checkpoint is not None or any(isinstance(op, Checkpoint) for op in ops)
    steps = (op for op in ops if isinstance(op, Step) and op.name == name and op.compensate and op.recovery != "none")
    return session.is_stopped and has_checkpoint and any(_lacks_result(step, session) for step in steps)


def _lacks_result(step: Step, session: Session) -> bool:
    values = [event.value for event in session.of("value", step.id)]
    return any(value in FAILURES for value in values) or any(call.value not in values for call in session.of("call", step.id))
