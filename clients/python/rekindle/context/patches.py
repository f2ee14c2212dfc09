"""Implements `ctx.patched`, which chooses between old and new code, so that an app can change under running sessions.

`patched` is answered in the SDK, from the agent's account of what is recorded. A request would let other tasks run, so
adding a patch would reorder their timers and messages. The marker is a memo and not an event, so a patch can be
removed. Another memo keeps an answer of false.
"""

from __future__ import annotations

from ..errors import UsageError
from ..worker.replay import places
from ..worker.replay.patches import is_patched
from .base import Base

_MAX_NAME_CHARACTERS = 200


class Patches(Base):
    """The part of `Context` that chooses between old and new code."""

    __slots__ = ()

    async def patched(self, name: str, *, each: bool = False) -> bool:
        """Returns whether to take the new code of a change. It is False where the session has already run the old code.

        The first answer for a name holds for the rest of the role, so one name can guard several
        places. The call can be removed when no unfinished session has to replay the old code.

        For the name of a `patch` block of the protocol, it returns the session's answer, which all roles share.

        Args:
            name: Identifies the change. Do not use it again for another one.
            each: Asks again after an answer of False, so that a loop takes the new code in its next round.
        """
        run = self._enter("patched")
        if not (isinstance(name, str) and name.isprintable() and 0 < len(name) <= _MAX_NAME_CHARACTERS):
            raise UsageError(f"`ctx.patched` needs a name of 1 to {_MAX_NAME_CHARACTERS} characters, but got {name!r}")
        progress = run.progress
        answer = is_patched(name, progress, run.recorded, run.memos, is_final=run.rules.keeps_patch_answers and not each)
        if not (answer or each):
            progress.refused_patches = {name: places.caller()} | (progress.refused_patches or {})
        elif not each and (first := (progress.refused_patches or {}).get(name)) and first != (place := places.caller()):
            run.link.warn_once(
                f"{place}: patch `{name}` is true here, but was false at {first}, so the session mixes old and new code; "
                "ask once and keep the answer in a variable"
            )
        return answer
