"""Keeps the counters behind step keys, `ctx.random` and `ctx.uuid`, and encodes and restores the checkpoints that carry them.

A role that resumes from a checkpoint must produce the same keys and values as one that ran through it. It usually
repeats the `ctx.checkpoint` call that saved, at the head of its loop; that call does not count a second time. After
a checkpoint at the end of a loop, the next call belongs to a new round, and counts.

Source code cannot always tell the two apart. With `stable_keys`, keys therefore do not depend on it: a checkpoint begins
a new round of keys only if the role has used a key since the last one.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any
from zlib import crc32

from .... import codecs, source_files
from ....codecs import Body, Encoded, exact
from ....errors import PayloadError, printable
from ... import undo
from ...transport import Header
from ...transport.link import Link
from .. import places
from .draws import Draws, Prelude, Readings, Records
from .uuids import Uuids

if TYPE_CHECKING:
    from random import Random
    from types import FrameType
    from uuid import UUID

    from .directories import SavedDirectory
    from .marks import Marks, Site
    from .route import Route

_MAX_NAME_BYTES = 800
_FIRST_CALLS = 8
_JOINED_CHARACTERS = 16
_DRAWING_METHODS = ("random", "getrandbits")


class NoState:
    """The type of `NO_STATE`."""

    def __bool__(self) -> bool:
        return False

    def __repr__(self) -> str:
        return "rekindle.NO_STATE"


NO_STATE = NoState()
"""`ctx.restored` after a checkpoint without state. It is false, but not None."""


Compensations = tuple[list[tuple[Any, ...]], dict[int, tuple[Any, ...]]]
"""As the layer above saves them."""
BEFORE_CHECKPOINT = (-1, 0)
"""The position of a restored role on the way back to its checkpoint."""


class Progress:
    """What the SDK knows of a role's position."""

    # Without slots, an object with more than 30 attributes keeps them in a dict of its own, which is slower.
    __slots__ = (
        "__dict__", "_directory", "_dispatch_draws", "_first_calls", "_has_draws", "_head_draws", "_link",
        "_loop_comes_first", "_marks", "_numbered", "_occurrences", "_passed", "_patch_calls", "_random", "_renewals", "_round_start", "_route",
        "_saved_calls", "_saved_clock", "_saved_draws", "_saved_record", "_stable_round", "_start", "_tasks", "_uuids", "calls",
        "checkpoint_calls", "code", "crashed", "dispatching", "has_blank_arguments", "is_restored", "is_source_unchanged",
        "main", "may_repeat_call", "patches", "refused_patches", "replayed_sends", "saved_by", "source", "sources", "taken",
    )

    def __init__(self, start: Header, link: Link) -> None:
        self.calls = 0
        """This incarnation's calls that the agent records."""
        self.replayed_sends: int = start.get("replay", 0)
        """At most so many of the next sends are compared with recorded ones, and therefore name their lines."""
        self.checkpoint_calls = 0
        self.taken = 0
        """Branches that the runtime has taken for the role. The rounds that they ended are hidden from it."""
        self.dispatching: tuple[Any, ...] | None = None
        """The position of `ctx.dispatch`, while it saves a checkpoint and until it has resumed from one."""
        self.source = ""
        """The file of the role's function."""
        self.code = ""
        """Identifies the app's code."""
        self.saved_by = ""
        """The `code` of the restored checkpoint."""
        self.crashed: set[str] = set()
        """The members of pools that `ctx.dispatch` has seen crash."""
        self.patches: tuple[str, ...] = ()
        """The names for which `ctx.patched` has returned True."""
        self.refused_patches: dict[str, str | None] | None = None
        """The line at which each name has first got False."""
        self._patch_calls: dict[str, int] = {}
        self.main: object = None
        """The coroutine of the role's function. A call in another task belongs to the line at which that waits."""
        self.is_restored = False
        self.is_source_unchanged = False
        """Since the restored checkpoint was saved."""
        self.has_blank_arguments = False
        """Release 0.4 or earlier has saved that checkpoint, with None for the arguments that a compensation did not take."""
        self.may_repeat_call = False
        """The next call has no effect, and no record that it could take from another call."""
        self._start = start
        self._link = link
        self._first_calls = Records()
        """The sites of the first calls before its first checkpoint, which a restored role must skip."""
        self._marks: Marks | None = None
        self._occurrences: dict[str, int] = {}
        self._round_start = 0
        self._stable_round = 0
        self._uuids = 0
        self._numbered = 0
        """The batches of draws from the standard library. The agent numbers them together with the UUIDs."""
        self.sources: dict[str, Any] = {}
        """The state of the role's clock and of those draws."""
        self._renewals: Uuids | None = None
        self._tasks = 0
        self._random: Random | None = None
        self._loop_comes_first: bool | None = None
        """The role did not call the agent before its first `ctx.checkpoint` or `ctx.dispatch`. None until then."""
        self._head_draws: tuple[Any, Any] = (0, None)
        """At the role's last own call of `ctx.checkpoint`."""
        self._dispatch_draws: tuple[Any, Any] = (0, None)
        """At its last call of `ctx.dispatch`."""
        self._saved_draws: tuple[Any, Any] | None = None
        """Set until the role is back at its checkpoint, or beyond it."""
        self._saved_calls = 0
        self._saved_clock: dict[str, int] = {}
        self._saved_record: tuple[str, bytes] = ("", b"")
        self._route: Route | None = None
        """Leads to the call that saved the restored checkpoint."""
        self._passed: set[Site] = set()
        self._directory: SavedDirectory | None = None
        self._has_draws = False
        """Most roles never draw or restore, and then need neither of the `Draws`."""

    @cached_property
    def _uuid_draws(self) -> Draws:
        self._has_draws = True
        return Draws(self._uuid_position, self._set_uuids, self._branch_uuids)

    @cached_property
    def _random_draws(self) -> Draws:
        self._has_draws = True
        return Draws(lambda: self._random and self._random.getstate(), self._set_random, self._branch_random)

    @cached_property
    def _readings(self) -> Readings:
        return Readings(Records())

    @cached_property
    def prelude(self) -> Prelude:
        """For a role that reads the standard library's sources."""
        return Prelude()

    def keyed_place(self) -> tuple[int, int, int]:
        """Grows with each key. Outputs, messages and the time do not change it."""
        return self._round(), self.taken, sum(self._occurrences.values())

    def key(self, name: str) -> str:
        """Returns the next key for a step or timer."""
        occurrence = self._occurrences[name] = self._occurrences.get(name, 0) + 1
        if not name.isascii() or len(name) > _MAX_NAME_BYTES:
            name = self._key_name(name)
        # A hidden round has used the keys that the next one would have.
        round = f"{self._round()}.{self.taken}" if self.taken else self._round()
        return f"{round}/{name}/{occurrence}"

    def _key_name(self, name: str) -> str:
        name = printable(name)
        return self.digest(name).hex() if len(name.encode()) > _MAX_NAME_BYTES else name

    def has_passed(self, key: str) -> bool:
        """Whether the role has used this key, or is in a later round."""
        round, _, rest = key.partition("/")
        name, _, occurrence = rest.rpartition("/")
        round = round.partition(".")[0]
        if not (round.isdecimal() and occurrence.isdecimal()):
            return True
        counts = (count for its, count in self._occurrences.items() if self._key_name(its) == name)
        return (int(round), int(occurrence)) <= (self._round(), self._occurrences.get(name) or next(counts, 0))

    def position(self) -> tuple[int, int]:
        """The number of its calls of `ctx.checkpoint`, and of its other calls since the last of those."""
        return (self.checkpoint_calls, self.calls - self._round_start) if self._saved_draws is None else BEFORE_CHECKPOINT

    @property
    def restored_round(self) -> int:
        """The number of the calls of `ctx.checkpoint` that this instance skips."""
        return self._saved_calls

    def count_patch(self, name: str) -> tuple[int, int]:
        """Returns the place of a call of `ctx.patched`."""
        self._patch_calls[name] = self._patch_calls.get(name, 0) + 1
        return self.checkpoint_calls, self._patch_calls[name]

    def task_hash(self) -> int:
        """Returns the hash of the role's next task. It differs between roles, because asyncio has a set of all tasks."""
        self._tasks += 1
        owner = crc32(f"{self._start['session']}/{self._start['role']}".encode())
        return hash((owner, self._round(), self._tasks))

    def note_taken(self, taken: int) -> None:
        """Notes the count of the runtime's branches. The steps of a hidden round stay done, and may have used UUIDs."""
        self.taken = taken
        if taken and self._start.get("stable_keys"):
            self._has_draws = True
            self._uuids, self._numbered = max((self._uuids, self._numbered), (taken << 32, 0))

    def note_call(self, caller: FrameType | None = None) -> None:
        """Notes a call that the agent records. `caller` is its `places.calling_frame`, if known."""
        self.calls += 1
        if self._saved_draws is not None:
            self._refuse_repeated_call()
            self._end_resumption()
        elif self._loop_comes_first is None and self.calls <= _FIRST_CALLS:
            self._first_calls.running[places.site_in_role(self.main, caller)] = None

    @property
    def random(self) -> Random:
        """The role's random number generator."""
        generator = self._generator()
        self._random_draws.prepare(places.site())
        return generator

    def uuid(self, answers: int, is_borrowing: bool) -> UUID:
        """Returns the role's next UUID. The role has had so many answers, and may be replaying a fork's original."""
        self._uuid_draws.prepare(places.site())
        self._uuids += 1
        renewals = self._renewals = self._renewals or Uuids(self._start, self._link)
        number = self._uuids + self._numbered
        # An edit has added this draw before the checkpoint.
        is_added = self._uuid_draws.is_repeating and number > renewals.last
        suffix = "" if is_added else renewals.draw(number, (self.calls, answers), is_borrowing)
        return self.derive_uuid(f"uuid/{self._uuids}{suffix}")

    def number_draws(self, answers: int, is_borrowing: bool) -> str:
        """Reports a batch of draws from the standard library, and returns the suffix that renews them."""
        self._uuid_draws.catch_up()
        self._numbered += 1
        self._renewals = self._renewals or Uuids(self._start, self._link)
        return self._renewals.draw(self._uuids + self._numbered, (self.calls, answers), is_borrowing)

    def has_ambiguous_draw(self) -> bool:
        """Whether an edit has left it unclear which line repeats a draw from before the restored checkpoint."""
        return self._route is not None and (self._uuid_draws.is_ambiguous or self._random_draws.is_ambiguous)

    def step_uuid(self, key: str, execution: str) -> UUID:
        """Returns a step's idempotency key. `@ROLE@JOINED@KEY` is the key of another member of the role's pool."""
        from uuid import UUID

        owner = self._start
        if key.startswith("@"):
            _, role, joined, key = key.split("@", 3)
            seed = owner["seed"][:-_JOINED_CHARACTERS] if owner.get("joined") else owner["seed"]
            owner = {"seed": seed + joined, "role": role}
        return UUID(bytes=self.digest(f"step/{key}{execution and '@'}{execution}", owner), version=4)

    def read_clock(self, now_ms: int) -> int:
        """Returns `now_ms`, or the earlier time if a restored role repeats the calling line."""
        return self._readings.read(places.site(), self._route, now_ms)

    def derive_uuid(self, purpose: str) -> UUID:
        """Returns a UUID that depends only on the session, the role and `purpose`."""
        from uuid import UUID

        return UUID(bytes=self.digest(purpose), version=4)

    def pass_checkpoint(self, state: Any) -> bool:
        """Counts a call of `ctx.checkpoint`.

        Returns False if it repeats the call that saved the restored checkpoint, or one on the way there.
        """
        self._tasks = 0
        self._patch_calls.clear()
        if self._renewals is not None:
            self._renewals.pass_checkpoint(self.calls)
        if self._start.get("stable_keys") and (self._occurrences or not self._stable_round):
            self._stable_round += 1
            self._occurrences.clear()
        if self._saved_draws is not None:
            if self._is_repeat(state):
                self._return_to_checkpoint()
                return False
            if self._is_on_the_way():
                return False
            self._catch_up()
        if self._loop_comes_first is None:
            self._enter_loop()
        if self._has_draws:
            if self.dispatching is None:
                self._head_draws = self._draws()
            self._uuid_draws.begin_round()
            self._random_draws.begin_round()
        self.checkpoint_calls += 1
        self._round_start = self.calls
        self._occurrences.clear()
        return True

    def has_resumed(self) -> bool:
        """Whether the role is restored, and has passed its checkpoint or made a call since."""
        return self.is_restored and self._saved_draws is None

    def is_restored_state(self, state: Any) -> bool:
        """Whether the role is returning to its checkpoint with the state that it saved, as far as that is known."""
        if self._saved_draws is None or not self._is_repeat(state):
            return False
        if self._route is None or self._directory is not None:
            return True
        return _is_same_state(exact.decode(*self._saved_record)["state"], None if state is NO_STATE else state)

    def can_restore(self, state: Any) -> bool:
        """With None for a state, the role would take a restore for its first start, and repeat its earlier calls."""
        return state is not None or bool(self._loop_comes_first)

    def begin_dispatch(self) -> tuple[Any, ...] | None:
        """Returns the position of the `ctx.dispatch` that saved the restored checkpoint, once.

        A restored role computes the items again, and reads them from the first. The checkpoints of `ctx.dispatch`
        therefore save the draws at the head of the role's loop and at this call, and not the current ones.
        """
        position, self.dispatching = self.dispatching, None
        if position is not None:
            if self._saved_draws is not None:
                self._tasks = 0
                self._return_to_checkpoint()
            self._load_draws(*self._dispatch_draws)
        self._catch_up()
        self._enter_loop()
        self._dispatch_draws = self._draws()
        return position

    def save(self, state: Any, directory: bytes | None, compensations: Compensations, now_ms: int) -> Encoded:
        """Encodes a checkpoint."""
        saved, readings = compensations
        uuids, random = self._draws() if self.dispatching is None else self._head_draws
        record = {
            "state": None if state is NO_STATE else state,
            "is_stateless": state is NO_STATE,
            **self._save_sites(),
            "now": now_ms,
            "crashed": sorted(self.crashed),
            "directory": directory,
            "calls": self.checkpoint_calls,
            "loop_comes_first": self._loop_comes_first,
            "taken": self.taken,
            "dispatching": self.dispatching,
            "dispatch_draws": self.dispatching and self._dispatch_draws,
            "uuids": uuids,
            "last_uuid": self._renewals.last if self._renewals else 0,
            "random": random,
            "compensations": saved,
        }
        if readings:
            record["readings"] = readings
        if self.sources:
            record["sources"] = {name: _without_generator(state) for name, state in self.sources.items()}
        if self.code:
            record["code"] = self.code
        if self.patches:
            record["patches"] = sorted(self.patches)
        if self._start.get("stable_keys"):
            record["round"] = self._stable_round
        content_type, parts = codecs.check_size(exact.encode_shared(record, set_order=True, parts={"state": record["state"]}), "the checkpoint")
        return content_type + (f"{undo.MARK}0" if saved and "undo" in self._start else ""), parts

    def restore(self, content_type: str, body: Body) -> tuple[Any, Compensations, int]:
        """Decodes a checkpoint. Returns the value of `ctx.restored`, the compensations and the role's time.

        The agent's time is later if an abandoned timer fired while the checkpoint was on its way.
        """
        content_type, body, _ = undo.detach(content_type, body)
        record = exact.decode(content_type, body)
        self.is_source_unchanged = record.get("source") == source_files.version(self.source)
        self.has_blank_arguments = "marks" not in record
        self._stable_round = record.get("round", record["calls"])
        self.checkpoint_calls = self._saved_calls = record["calls"]
        self.saved_by = record.get("code", "")
        self.patches = tuple(record.get("patches", ()))
        self.crashed = set(record.get("crashed", ()))
        self._loop_comes_first = record["loop_comes_first"]
        self.taken, self.dispatching = record["taken"], record["dispatching"]
        self._saved_draws = self._head_draws = (record["uuids"], record["random"])
        self._dispatch_draws = record.get("dispatch_draws") or self._saved_draws
        if last := record.get("last_uuid", self._dispatch_draws[0]):
            self._renewals = Uuids(self._start, self._link, last)
        # `begin_dispatch` places the draws of a role that saved inside `ctx.dispatch`.
        if self.dispatching is None and "stop" in record:
            self._restore_sites(record)
            self._saved_record = content_type, bytes(body)
        if "sources" in record:
            self._restore_sources(record)
        elif self._route is not None:
            self.prelude = Prelude((), self._route)
        for draws, saved in zip((self._uuid_draws, self._random_draws), self._saved_draws):
            draws.restore(saved, self._route, from_start=bool(self._loop_comes_first))
        state = record["state"]
        # Version 0.2 saved no state as None.
        if record.get("is_stateless", not self.can_restore(state)):
            state = NO_STATE
        if record["directory"] is not None:
            from .directories import SavedDirectory

            self._directory = SavedDirectory(record["directory"])
            state = self._directory.path
        now_ms = min(self._start["now"], record.get("now", self._start["now"]))
        return state, (record["compensations"], record.get("readings", {})), now_ms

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

    def _save_sites(self) -> dict[str, Any]:
        from .loops import stop_at
        from .marks import Marks

        site = places.site()
        draws = [self._uuid_draws.records, self._random_draws.records] if self._has_draws else []
        tables = [self._first_calls, self._readings.records, *draws, *([self.prelude.records] if self.sources else [])]
        running = [site, *(its for table in tables for its in table.running)]
        self._marks = self._marks or Marks()
        marks, kept = self._marks.save(running, (its for table in tables for its in table.restored))
        entries = [table.save(kept) for table in draws] or [[], []]
        return {
            "source": source_files.version(self.source),
            "stop": tuple(stop_at(site)),
            "positions": [[(its, position) for its, (position, _) in table] for table in entries],
            "counts": [[count for _, (_, count) in table] for table in entries],
            "times": self._readings.records.save(kept),
            "first_calls": self._first_calls.save(kept),
            "marks": marks,
            **({"prelude": self.prelude.records.save(kept)} if self.sources else {}),
        }

    def _restore_sources(self, record: dict[str, Any]) -> None:
        from .loops import Stop
        from .marks import Marks
        from .route import Route

        self._marks = self._marks or Marks(record["marks"], self.is_source_unchanged)
        self.prelude = Prelude(record["prelude"], self._route or Route(Stop(*record["stop"]), self._marks))
        self.sources, self._saved_clock = record["sources"], dict(record["sources"].get("clock", {}))

    def _restore_sites(self, record: dict[str, Any]) -> None:
        from ...released.lines import NumberedLines
        from .loops import Stop
        from .marks import Marks
        from .route import Route

        if "marks" in record:
            self._marks = Marks(record["marks"], self.is_source_unchanged)
        else:
            self._marks = NumberedLines(record, self.is_source_unchanged, self.source)
        self._route = route = Route(Stop(*record["stop"]), self._marks)
        self._first_calls = Records(record.get("first_calls", ()), route)
        self._readings = Readings(Records(record.get("times", ()), route))
        counts = record.get("counts") or [[1] * len(table) for table in record["positions"]]
        for draws, table, its in zip((self._uuid_draws, self._random_draws), record["positions"], counts):
            draws.records = Records(((site, [position, count]) for (site, position), count in zip(table, its)), route)

    def _refuse_repeated_call(self) -> None:
        """The call would take effect again, or take the record of a call in the loop."""
        if self._route is None or self.may_repeat_call or self._start.get("stopping"):
            return
        site = places.site_in_role(self.main)
        if self._route.repeats_call(site, self._first_calls.restored):
            file, _, line = site[-1]
            self._link.stop_replay(
                f"{places.name(file, line)}: the role was restored from a checkpoint, and repeats this call from before that "
                "checkpoint; put the call under `if ctx.restored is None:`, and keep its result in the checkpoint's state"
            )

    def _round(self) -> int:
        return self._stable_round if self._start.get("stable_keys") else self.checkpoint_calls

    def _enter_loop(self) -> None:
        if self._loop_comes_first is None:
            self._loop_comes_first = not self.calls

    def _is_repeat(self, state: Any) -> bool:
        if self._route is None or self.dispatching is not None or self._directory is not None:
            return True
        if not self._route.may_be_stop(places.site()):
            return False
        saved = exact.decode(*self._saved_record)["state"]
        return self._route.stop.is_head or _is_same_state(saved, None if state is NO_STATE else state)

    def _is_on_the_way(self) -> bool:
        from .loops import Order

        site = places.site()
        if self._route is None or site in self._passed:
            return False
        self._passed.add(site)
        return self._route.order(site) in (Order.BEFORE, Order.OUTER)

    def _return_to_checkpoint(self) -> None:
        assert self._saved_draws is not None
        self.checkpoint_calls = self._saved_calls
        self._load_draws(*self._saved_draws)
        if "clock" in self.sources:
            self.sources["clock"] = dict(self._saved_clock)
        self._uuid_draws.begin_round()
        self._random_draws.begin_round()
        self._end_resumption()

    def _end_resumption(self) -> None:
        self._saved_draws, self._route, self._saved_record = None, None, ("", b"")
        self.prelude.route = None
        self._uuid_draws.settle()
        self._random_draws.settle()
        if self._random is not None:
            for method in _DRAWING_METHODS:
                vars(self._random).pop(method, None)

    def _catch_up(self) -> None:
        self._uuid_draws.catch_up()
        self._random_draws.catch_up()

    def _generator(self) -> Random:
        if self._random is None:
            from random import Random

            self._random = generator = Random(self.digest("random"))
            if self._route is not None:
                vars(generator).update({it: partial(self._draw, getattr(generator, it)) for it in _DRAWING_METHODS})
        return self._random

    def _draw(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """A role may draw through a variable, without another use of `ctx.random`."""
        if self._route is not None:
            self._random_draws.prepare_held(places.site())
        return method(*arguments)

    def _draws(self) -> tuple[Any, Any]:
        return self._uuid_position(), self._random and self._random.getstate()

    def _uuid_position(self) -> Any:
        return (self._uuids, self._numbered) if self._numbered else self._uuids

    def _set_uuids(self, position: Any) -> None:
        self._uuids, self._numbered = position if isinstance(position, tuple) else (position, 0)

    def _load_draws(self, uuids: Any, random: Any) -> None:
        self._uuid_draws.move_to(uuids)
        self._random_draws.move_to(random)

    def _branch_uuids(self, number: int) -> None:
        self._uuids = int.from_bytes(self.digest(f"uuids/{self._saved_calls}/{number}")[:7], "big")

    def _branch_random(self, number: int) -> None:
        self._generator().seed(self.digest(f"random/{self._saved_calls}/{number}"))

    def _set_random(self, state: Any) -> None:
        if state is not None:
            self._generator().setstate(state)
        elif self._random is not None:
            self._random.seed(self.digest("random"))

    def digest(self, purpose: str, owner: Header | None = None) -> bytes:
        """Depends only on the session, the role and `purpose`."""
        from hashlib import blake2b

        start = owner or self._start
        text = f"{start['seed']}\0{start['role']}\0{purpose}"
        return blake2b(text.encode(), digest_size=16).digest()


def _without_generator(state: dict[str, Any]) -> dict[str, Any]:
    return {name: value.getstate() if hasattr(value, "getstate") else value for name, value in state.items()}


def _is_same_state(saved: Any, state: Any) -> bool:
    """A role may rebuild its state with other containers, and arrays have no plain equality."""
    with contextlib.suppress(Exception):
        if saved == state:
            return True
    for encode in (codecs.encode, exact.encode):
        with contextlib.suppress(PayloadError):
            return codecs.join(encode(saved)) == codecs.join(encode(state))
    return False
