"""The counters behind step keys, `ctx.random` and `ctx.uuid`, and the checkpoints that carry them.

A role that resumes from a checkpoint must produce the same keys and values as one that ran through it. It usually
repeats the `ctx.checkpoint` call that saved, at the head of its loop; that call does not count a second time.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any
from zlib import crc32

from .. import codecs
from ..codecs import Body, Encoded, exact
from ..errors import printable
from .compensations import Compensation
from .connection import Header

if TYPE_CHECKING:
    from random import Random
    from uuid import UUID

    from .directories import SavedDirectory

_MAX_NAME_BYTES = 800


class Progress:
    """What the SDK knows of a role's position."""

    def __init__(self, start: Header) -> None:
        self.calls = 0
        """This incarnation's calls that the agent records."""
        self.checkpoint_calls = 0
        self.taken = 0
        """Branches that the runtime has taken for the role. The rounds that they ended are hidden from it."""
        self.dispatching: tuple[Any, ...] | None = None
        """The position of `ctx.dispatch`, while it saves a checkpoint and until it has resumed from one."""
        self._start = start
        self._occurrences: dict[str, int] = {}
        self._uuids = 0
        self._tasks = 0
        self._random: Random | None = None
        self._loop_comes_first: bool | None = None
        """The role did not call the agent before its first `ctx.checkpoint` or `ctx.dispatch`. None until then."""
        self._head_draws: tuple[int, Any] = (0, None)
        """At the role's last own call of `ctx.checkpoint`."""
        self._dispatch_draws: tuple[int, Any] = (0, None)
        """At its last call of `ctx.dispatch`."""
        self._saved_draws: tuple[int, Any] | None = None
        self._directory: SavedDirectory | None = None

    def key(self, name: str) -> str:
        """Returns the next key for a step or timer."""
        occurrence = self._occurrences[name] = self._occurrences.get(name, 0) + 1
        if not name.isascii() or len(name) > _MAX_NAME_BYTES:
            name = printable(name)
            if len(name.encode()) > _MAX_NAME_BYTES:
                name = self._digest(name).hex()
        # A hidden round has used the keys that the next one would have.
        round = f"{self.checkpoint_calls}.{self.taken}" if self.taken else self.checkpoint_calls
        return f"{round}/{name}/{occurrence}"

    def task_hash(self) -> int:
        """Returns the hash of the role's next task. It differs between roles, because asyncio has a set of all tasks."""
        self._tasks += 1
        owner = crc32(f"{self._start['session']}/{self._start['role']}".encode())
        return hash((owner, self.checkpoint_calls, self._tasks))

    def note_call(self) -> None:
        """Notes a call that the agent records."""
        self.calls += 1
        if self._saved_draws is not None:
            if self._loop_comes_first:
                self._load_draws(*self._saved_draws)
            self._saved_draws = None

    @property
    def random(self) -> Random:
        """The role's random number generator."""
        if self._random is None:
            from random import Random

            self._random = Random(self._digest("random"))
        return self._random

    def uuid(self) -> UUID:
        """Returns the role's next UUID."""
        self._uuids += 1
        return self.derive_uuid(f"uuid/{self._uuids}")

    def derive_uuid(self, purpose: str) -> UUID:
        """Returns a UUID that depends only on the session, the role and `purpose`."""
        from uuid import UUID

        return UUID(bytes=self._digest(purpose), version=4)

    def pass_checkpoint(self) -> bool:
        """Counts a call of `ctx.checkpoint`.

        Returns False if it repeats the call that saved the restored checkpoint.
        """
        self._tasks = 0
        if self._saved_draws is not None:
            self._load_draws(*self._saved_draws)
            self._saved_draws = None
            return False
        self._enter_loop()
        if self.dispatching is None:
            self._head_draws = self._draws()
        self.checkpoint_calls += 1
        self._occurrences.clear()
        return True

    def begin_dispatch(self) -> tuple[Any, ...] | None:
        """Returns the position of the `ctx.dispatch` that saved the restored checkpoint, once.

        A restored role computes the items again, and reads them from the first. The checkpoints of `ctx.dispatch`
        therefore save the draws at the head of the role's loop and at this call, and not the current ones.
        """
        position, self.dispatching = self.dispatching, None
        if position is not None:
            if self._saved_draws is not None:
                self.pass_checkpoint()
            self._load_draws(*self._dispatch_draws)
        self._enter_loop()
        self._dispatch_draws = self._draws()
        return position

    def save(self, state: Any, directory: bytes | None, compensations: list[Compensation]) -> Encoded:
        """Encodes a checkpoint."""
        uuids, random = self._draws() if self.dispatching is None else self._head_draws
        record = {
            "state": state,
            "directory": directory,
            "calls": self.checkpoint_calls,
            "loop_comes_first": self._loop_comes_first,
            "taken": self.taken,
            "dispatching": self.dispatching,
            "dispatch_draws": self.dispatching and self._dispatch_draws,
            "uuids": uuids,
            "random": random,
            "compensations": [compensation.for_checkpoint() for compensation in compensations],
        }
        return codecs.check_size(exact.encode(record), "the checkpoint")

    def restore(self, content_type: str, body: Body) -> tuple[Any, list[Compensation]]:
        """Decodes a checkpoint. Returns the value of `ctx.restored` and the compensations."""
        record = exact.decode(content_type, body)
        self.checkpoint_calls = record["calls"]
        self._loop_comes_first = record["loop_comes_first"]
        self.taken, self.dispatching = record["taken"], record["dispatching"]
        self._saved_draws = self._head_draws = (record["uuids"], record["random"])
        self._dispatch_draws = record.get("dispatch_draws") or self._saved_draws
        # If the loop comes first, the code before it runs again and must draw the values that it drew the first time.
        if not self._loop_comes_first:
            self._load_draws(*self._saved_draws)
        state = record["state"]
        if record["directory"] is not None:
            from .directories import SavedDirectory

            self._directory = SavedDirectory(record["directory"])
            state = self._directory.path
        return state, [Compensation(*fields) for fields in record["compensations"]]

    def take_unloaded_directory(self) -> SavedDirectory | None:
        """Returns the restored directory, once."""
        directory = self._directory
        if directory is None or directory.loaded:
            return None
        directory.loaded = True
        return directory

    def close(self) -> None:
        """Deletes the restored directory."""
        if self._directory is not None:
            self._directory.delete()

    def _enter_loop(self) -> None:
        if self._loop_comes_first is None:
            self._loop_comes_first = not self.calls

    def _draws(self) -> tuple[int, Any]:
        return self._uuids, self._random and self._random.getstate()

    def _load_draws(self, uuids: int, random: Any) -> None:
        self._uuids = uuids
        if random is not None:
            self.random.setstate(random)
        elif self._random is not None:
            self._random.seed(self._digest("random"))

    def _digest(self, purpose: str) -> bytes:
        from hashlib import blake2b

        start = self._start
        text = f"{start['seed']}\0{start['role']}\0{purpose}"
        return blake2b(text.encode(), digest_size=16).digest()
