"""Changing code under running sessions."""

from __future__ import annotations

from ..errors import UsageError
from ..worker.replay.patches import is_patched
from .base import Base

_MAX_NAME_CHARACTERS = 200


class Patches(Base):
    """The part of `Context` that chooses between old and new code."""

    __slots__ = ()

    async def patched(self, name: str) -> bool:
        """Returns whether to take the new code of a change. It is False where the session has already run the old code.

        Once it has returned True, it does so for the rest of the role, so a loop takes the new code in its next round.
        The call can be removed when no unfinished session has to replay the old code.

        Args:
            name: Identifies the change. Do not use it again for another one.
        """
        run = self._enter("patched")
        if not (isinstance(name, str) and name.isprintable() and 0 < len(name) <= _MAX_NAME_CHARACTERS):
            raise UsageError(f"`ctx.patched` needs a name of 1 to {_MAX_NAME_CHARACTERS} characters, but got {name!r}")
        if not run.memos.is_supported:
            run.link.warn_once(f"patch `{name}`: it takes effect only when all nodes and agents are upgraded")
        return is_patched(name, run.progress, run.recorded, run.memos)
