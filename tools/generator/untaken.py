"""Plays the operator of a session that has paused before its end, because no code has taken the results of some steps."""

from __future__ import annotations

import re

import rekindle

_REASON = "the session is about to complete, but no code has taken the result"


async def keep(client: rekindle.AsyncClient, info: rekindle.SessionInfo) -> set[str]:
    """Resumes such a session, and keeps its steps. Returns their names, or none for any other status."""
    names = named_in(info.reason) if info.status == "paused" else set()
    if names:
        await client.session(info.id).resume(keep=sorted(names))
    return names


def named_in(reason: str) -> set[str]:
    """The steps for which a session has paused, or none for any other reason."""
    return set(re.findall(r"--keep ([\w-]+)", reason)) if reason.startswith(_REASON) else set()
