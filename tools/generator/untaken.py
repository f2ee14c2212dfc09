"""Plays the operator of a session that has paused before its end, because no code has taken the results of some steps."""

from __future__ import annotations

import re

import rekindle

_REASON = "the session is about to complete, but no code has taken the result"


async def keep(client: rekindle.AsyncClient, info: rekindle.SessionInfo) -> set[str]:
    """Resumes such a session, and keeps its steps. Returns their names, or none for any other status."""
    if info.status != "paused" or not info.reason.startswith(_REASON):
        return set()
    names = set(re.findall(r"--keep ([\w-]+)", info.reason))
    await client.session(info.id).resume(keep=sorted(names))
    return names
