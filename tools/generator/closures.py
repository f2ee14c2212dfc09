"""The pause for a TypeScript closure in doubt, which its role can no longer compensate because a checkpoint has followed it."""

from __future__ import annotations

import re

from .history import Session
from .programs import Checkpoint, Op, Program, Round, Step, walk
from .steps import FAILURES

_PAUSE = re.compile(r"step `([^`]+)` may have taken effect, and cannot be compensated")


def named_in(reason: str) -> str | None:
    """The step for which a session has paused, or None for any other reason."""
    return found[1] if (found := _PAUSE.search(reason)) else None


def may_pause(name: str, program: Program, session: Session) -> bool:
    """Whether the session has stopped after a checkpoint has passed a step of that name, which could be settled and has no result."""
    steps = (op for op in _before_checkpoints(program) if isinstance(op, Step) and op.name == name)
    return session.is_stopped and any(it.compensate and it.recovery != "none" and _lacks_result(it, session) for it in steps)


def _before_checkpoints(program: Program) -> list[Op]:
    """The operations that a checkpoint of their own role follows."""
    last = max((index for index, op in enumerate(program.ops) if isinstance(op, Checkpoint)), default=0)
    rounds = [op for op in walk(program.ops) if isinstance(op, Round)]
    served = {it.id for op in rounds for it in walk(op.ops)}
    of_main = [op for op in walk(program.ops[:last]) if op.id not in served]
    of_helper = [*program.setup, *(it for op in rounds if op.kind != "fragile" for it in op.ops)]
    return [*of_main, *walk(of_helper if program.helper_checkpoint else [])]


def _lacks_result(step: Step, session: Session) -> bool:
    values = [event.value for event in session.of("value", step.id)]
    return any(value in FAILURES for value in values) or any(call.value not in values for call in session.of("call", step.id))
