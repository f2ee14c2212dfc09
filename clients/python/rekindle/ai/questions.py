"""Lets an AI agent ask a person a question, such as whether a tool call may run. The session holds no process while it waits."""

from __future__ import annotations

import asyncio
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from ..context import Context
from ..errors import PayloadError, UsageError
from ..worker.replay.run import RoleRun
from ..worker.replay.scope import current_run
from ..worker.scope import role_context
from . import steps

_locks: WeakKeyDictionary[RoleRun, asyncio.Lock] = WeakKeyDictionary()


class Answer(NamedTuple):
    """The label is the signal's name in a workflow."""

    label: str
    payload: Any


def conversation() -> asyncio.Lock:
    """Keeps the role's parallel tools and nodes from interleaving their messages."""
    run = current_run.get()
    assert run is not None
    return _locks.setdefault(run, asyncio.Lock())


async def ask(name: str, about: Any) -> Answer:
    """Shows `about` as a question and returns the answer.

    Args:
        name: A role of the protocol, which gets `about` in the message that it has to answer, or else a signal.
        about: Any payload.

    Raises:
        UsageError: The protocol does not let the role ask now.
    """
    run, ctx = current_run.get(), role_context()
    assert run is not None and ctx is not None
    async with conversation():
        with steps.waiting():
            if name not in run.position.peers():
                return Answer(name, await ctx.signal(name, about=about))
            await ctx.send(name, _question_label(ctx, run, name), about)
            reply = await ctx.receive(name)
            return Answer(reply.label, reply.payload)


async def approve(approver: str, tool: str, arguments: Any, call_id: str | None) -> str | None:
    """Asks whether a tool call may run. Returns None if it may, and otherwise the reason for the model.

    Only the payload `true`, or a role's message with the label `approve` or `approved`, is an approval.
    """
    run = current_run.get()
    assert run is not None
    try:
        label, payload = await ask(approver, {"tool": tool, "arguments": arguments, "call_id": call_id})
    except PayloadError as error:
        return f"The call was not approved: {error}"
    is_role = approver in run.position.peers()
    if label in ("approve", "approved") and is_role:
        is_approved = payload is not False
    else:
        is_approved = payload is True and (not is_role or len(run.position.labels_from(approver)) == 1)
    if is_approved:
        return None
    return (
        f"The call was not approved: {payload}"
        if isinstance(payload, str) and payload
        else "The call was not approved."
    )


def _question_label(ctx: Context, run: RoleRun, role: str) -> str:
    position = run.position
    labels = [edge.label for edge in position.sends() if edge.peer == role and role in position.senders(edge.target)]
    if len(labels) != 1:
        found = f"allows {', '.join(f'`{label}`' for label in labels)}" if labels else "allows none"
        raise UsageError(
            f"role `{ctx.role}` has a question for `{role}`, which needs exactly one message that `{role}` answers, "
            f"but the protocol {found} now"
        )
    return labels[0]
