"""Decides whether a compensation gets its variables as they are now or as recorded when its step ended. If they differ and nothing declares
which to use, it pauses the session rather than guess.

The step's own declaration comes first, then the reading that is stored with its outcome, then that of the app.
Without any, the step's result and arguments are the recorded ones, and a change in another value pauses the session.
A pause restarts the role, so the live values that a replay would not rebuild are kept in checkpoints and memos.

Without `compensate_with`, these changes do not pause the session:

* The next pass of a loop begins, as for `lambda: cancel(seat)` in `for seat in seats`. The compensation gets the value
  of its own pass. That also holds for a variable that each pass assigns afresh and the step uses; see `loop_variables`.
* A variable gets the step's result, as in `booking = await ctx.step(..., compensate=lambda: cancel(booking))`, and later
  that of another step of this form.
* A field changes that the compensation does not read, as for `lambda: cancel(order.id)`.

A checkpoint copies the captured variables. If the role is restored from it, and its code can assign one of them after
the step, the session pauses too.

Live values last only as far as a restart rebuilds them:

* After a restore, an object of the role's state is that in `ctx.restored`. Any other value is that at the checkpoint,
  which logs a warning.
* If a rollback or a branch of the runtime has removed the step, the compensation gets the recorded values.
* A step in doubt that is settled without the role gets the values with which it was called.
* If the role restarts after it has paused or begun to compensate, the values are those of that moment. If a replay
  cannot rebuild them, they are stored up to 4 KiB.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, NoReturn
from zlib import crc32

from ...codecs import Body, exact
from ...errors import PayloadError
from ...masking import masked
from ...roles import Reading
from ..replay import decoding
from ..replay.run import RoleRun
from ..transport import Header
from ..values import mutations, previews
from ..values.residents import Residents, closure
from . import snapshots, variables
from .compensations import Compensation, declared_reading
from .packing import Packed
from .recollection import Recollection

_MEMO = "changed/"
_UNDECLARED = "undeclared"
"""The key of the memo that the role has paused for a reading, so that a stored "recorded" was only a default."""
_COMPARED = "compared"
"""The key of the memo with the order of the first step in a checkpoint for which `snapshots.compares_used` holds."""
_ANY = "*"
"""As a digest: the variable has its recorded value, however it changes."""
_MAX_MEMO_BYTES = 4096
_MAX_MEMOS_BYTES = 32 << 10
"""Of a role's memos with values. Those that only name a variable get half as much again."""
_MEMO_OVERHEAD_BYTES = 56

Digests = dict[str, str]


class _Saved(NamedTuple):
    """What a checkpoint stores beside a compensation's fields, where earlier releases ignore it."""

    reading: Reading | None
    conflict: str
    live: tuple[Any, ...] | None
    """The fields with the live values, if they are other ones and can be saved."""
    steady: Digests
    links: dict[str, variables.Path]
    """The variables whose objects are part of the checkpoint's state."""


class Readings:
    """The compensation of a successful step, in the forms in which it may yet run."""

    def __init__(self, run: RoleRun, recorded: Compensation, reading: Reading | None = "recorded") -> None:
        self.order = recorded.order
        self._run = run
        self._recorded = recorded
        self._live: Compensation | None = None
        self._reading = reading
        self._steady: Digests = {}
        """The variables that did not change while the step ran. If one differs from its record, the replay does."""
        self._copied: Digests = {}
        """The variables of which a restore would have only the last checkpoint's copy."""
        self._links: dict[str, object] = {}
        self._recollection: Recollection | None = None
        self._used: dict[str, object] | None = None
        """The objects that the step has used, by the captured variables that the role must not give other ones."""
        self._result: str | None = None
        """The captured variable that gets the step's result, and has to keep it."""
        self._conflict = ""
        """A variable whose readings have differed in an earlier instance."""
        self._is_replayed = False
        """A restart runs the line that declares the step again."""
        self._is_copy = False
        """It has the variables of a checkpoint, which the role's later assignments do not reach."""

    @classmethod
    def of_step(cls, run: RoleRun, done: Compensation, declared: Reading | None, before: Digests, as_written: Any) -> Readings:
        """`before` is the result of `at_request` when the step was requested, and `as_written` the function that the role has passed."""
        stored = snapshots.reading(done.description)
        reading = declared or ("live" if stored == "live" else run.reading)
        if (declared, stored, reading) == (None, "recorded", "live") and run.memos.get(_UNDECLARED) is None:
            reading = None
        if reading is None and stored is not None and not variables.may_capture(done):
            reading = "recorded"
        self = cls(run, done if reading == "live" else variables.with_used(done), reading)
        done = self._recorded
        self._is_replayed = run.role.is_deterministic and "exposed" not in run.start
        if self._reading != "recorded":
            self._live = live = done._replace(description=b"")
            if reading is None and snapshots.compares_used(done.description):
                self._live = live = self._follow_variables(live, as_written)
            self._steady = dict(sorted(digests(run, live, variables.of(live).keys() - before).items() & before.items()))
        if reading is None and stored is not None:
            self._steady |= dict.fromkeys(filter(None, [*variables.arguments(done), variables.captures(done).result]), _ANY)
        if reading != "live" and run.rules.recollects_values:
            self._recollection = Recollection(run, done)
        return self

    def _follow_variables(self, kept: Compensation, as_written: Any) -> Compensation:
        """Returns the form that sees the role's later assignments, except for those of a loop's next pass."""
        found = variables.captures(kept)
        self._used = variables.captured(kept, found.used - found.of_pass)
        self._result = None if found.result in found.of_pass else found.result
        return variables.bind(kept._replace(function=as_written), variables.captured(kept, found.of_pass - {found.result}))

    def note_unreceived(self) -> None:
        """Notes that the step's caller has gone, so that no variable gets its result."""
        self._result = None

    @classmethod
    def restore(cls, run: RoleRun, fields: tuple[Any, ...], extras: Mapping[int, Sequence[Any]], state: object) -> Readings:
        """The inverse of `for_checkpoint`.

        Raises:
            PayloadError: It no longer decodes.
        """
        self = cls(run, Compensation.restore(run, fields))
        self._is_copy = run.reading is None
        if self.order in extras:
            saved = _Saved(*extras[self.order])
            self._reading, self._conflict, self._steady = saved.reading, saved.conflict, saved.steady
            self._is_copy = saved.reading is None and not saved.conflict
            if saved.live is not None:
                self._live = Compensation.restore(run, saved.live)
            elif not saved.conflict:
                self._live = self._recorded
            links = {name: variables.follow(state, path) for name, path in saved.links.items()}
            self._links = {name: value for name, value in links.items() if value is not None}
        self._read_memo()
        return self

    @classmethod
    def adopt(cls, run: RoleRun, header: Header, outcome: Body) -> Readings:
        """For a step that the role does not replay. Its later changes to the values are gone too."""
        self = cls(run, Compensation.adopt(header, outcome))
        self._read_memo()
        return self

    @property
    def has_residents(self) -> bool:
        """Whether it needs the role's `on_load` function to have run."""
        return any(form.has_residents for form in (self._recorded, self._live) if form is not None)

    def check_record(self) -> None:
        """Stops the replay if the recorded values may be needed, and no longer decode."""
        if self._reading != "live":
            self._recorded.as_recorded(self._run)

    def choose(self) -> tuple[Compensation, bool]:
        """Returns the form to call and whether it has the role's own objects, or pauses the session."""
        with self._decoding():
            self._load()
            self._check_copy()
            if self._reading == "recorded":
                return variables.with_result(self._as_recorded().unpacked()), False
            if self._live is None:
                self._pause(self._conflict)
            differences = self._differences()
            if conflict := self._find_conflict(differences):
                self._pause(conflict)
            chosen = self._recorded if differences else self._live
            return chosen if self._reading == "live" else variables.with_result(chosen), not differences

    def prepare(self, used_bytes: int) -> int:
        """Stores the live values if a restart would lose their changes. Returns the size of that memo."""
        with self._decoding():
            self._load()
            if self._live is None or self._is_replayed or self._run.memos.get(self._memo_key()) is not None:
                return 0
            present = digests(self._run, self._live)
            may_roll_back = not self._run.role.is_deterministic or "exposed" in self._run.start
            if present == self._steady or (not may_roll_back and self._copied.items() <= present.items()):
                return 0
            conflict = self._find_conflict(self._differences())
        memo = json.dumps([self._reading, conflict, None]) if conflict else ""
        with contextlib.suppress(PayloadError):
            packed = self._live.packed(self._run)
            # Unlike Base64, Latin-1 lets the agent find a role's secrets in it.
            whole = json.dumps([self._reading, conflict, packed.body.decode("latin-1")])
            if len(whole) <= _MAX_MEMO_BYTES and used_bytes < _MAX_MEMOS_BYTES and (conflict or self._reading == "live"):
                memo = whole
        if memo and used_bytes < _MAX_MEMOS_BYTES * 3 // 2:
            self._run.memos.put(self._memo_key(), memo, lasting=True)
        return len(memo) and len(memo) + _MEMO_OVERHEAD_BYTES

    @property
    def is_certain(self) -> bool:
        """Whether `choose` has no reason to pause."""
        return not self._is_copy and (self._reading == "recorded" or (self._reading == "live" and self._live is not None))

    def objects(self) -> dict[str, object]:
        """The live values that the role may change in place."""
        with self._decoding():
            self._load()
        values = {} if self._live is None else variables.of(self._live)
        return {name: value for name, value in values.items() if mutations.is_followed(value)}

    def save(self, paths: Mapping[int, variables.Path]) -> tuple[tuple[Any, ...], _Saved | None]:
        """`paths` locates its `objects` in the checkpoint's state."""
        run, live, objects = self._run, self._live, self.objects()
        links = {name: paths[id(value)] for name, value in objects.items() if id(value) in paths}
        self._is_replayed = False
        if self._used or self._result:
            run.memos.put(_COMPARED, str(self.order), lasting=True)
        if live is not None:
            self._copied = {name: digest for name, digest in digests(run, live).items() if name not in links}
        if live is not None and self._reading == "live":
            changeable = (*objects, *dict(closure(live.function)))
            if copy := next((name for name in changeable if self._copied.get(name)), None):
                run.link.warn_once(
                    f"the compensation of step `{live.name}` uses the live `{copy}`: after a restart, it gets the value "
                    "of the last checkpoint; keep values that still change in an object of the checkpoint's state"
                )
            return live.for_checkpoint(run), _Saved("live", "", None, {}, links) if links else None
        self._recorded, self._recollection = self._as_recorded(), None
        fields = self._recorded.for_checkpoint(run)
        differences = self._differences()
        conflict, live_fields = self._find_conflict(differences), None
        if live is not None and conflict:
            with contextlib.suppress(PayloadError):
                live_fields = live.for_checkpoint(run)
        steady = {name: digest for name, digest in self._steady.items() if name in links or digest == _ANY}
        return fields, _Saved(self._reading, conflict, live_fields, steady, links) if conflict or links else None

    def _as_recorded(self) -> Compensation:
        if self._recollection is None:
            return self._recorded.as_recorded(self._run)
        return self._recollection.recall(self._run, self._recorded)

    def _load(self) -> None:
        """Completes a restore, once the objects of the process exist."""
        if self._reading is None:
            self._recorded = self._recorded.unpacked()
            if self._recorded.step is None:
                self._reading = declared_reading(self._recorded.name, self._recorded.function) or self._run.reading
        if self._reading == "recorded":
            self._live, self._conflict = None, ""
        elif self._live is not None:
            self._live, self._links = variables.replace(self._live.unpacked(), self._links), {}

    def _check_copy(self) -> None:
        """Pauses if the restored role may have assigned one of its variables."""
        if self._is_copy and self._run.reading != "recorded":
            copy = self._recorded.unpacked()
            found, first = variables.captures(copy), self._run.memos.get(_COMPARED)
            updated = found.updated if first is not None and int(first) <= self.order else ()
            if (name := found.reassigned or min(updated, default=None)) and declared_reading(copy.name, copy.function) is None:
                self._live = None
                self._pause(name)

    def _differences(self) -> list[str]:
        """The variables whose readings differ, unless one reading is chosen."""
        if self._reading is not None or self._live is None:
            return []
        self._recorded, self._recollection = self._as_recorded(), None
        live, recorded = variables.of(self._live), variables.of(self._recorded)
        copies = (name for name in live | recorded if live.get(name) is not recorded.get(name))
        return [name for name in copies if variables.digest(live.get(name)) != variables.digest(recorded.get(name))]

    def _find_conflict(self, differences: list[str]) -> str:
        """The first of them that the role has changed. Any other comes from an edit or from another process."""
        if self._live is None:
            return self._conflict
        if self._reading is None and (replaced := self._find_replaced(self._live)):
            return replaced
        if not differences:
            return ""
        present, live, recorded = digests(self._run, self._live), variables.of(self._live), variables.of(self._recorded)
        changed = (name for name in differences if self._steady.get(name) not in (present.get(name), _ANY))
        return next((name for name in changed if not variables.reads_alike(self._live, name, live.get(name), recorded.get(name))), "")

    def _find_replaced(self, live: Compensation) -> str:
        """A variable that no longer has what the step has used or returned."""
        expected = dict(self._used or {})
        if (name := self._result) is not None:
            result, present = exact.decode(live.content_type, live.body), variables.captured(live, (name,)).get(name)
            # The app's own `step` method may return something else than the step does.
            if type(present) is type(result) or name in variables.captures(live).updated:
                expected[name] = result
        return next((name for name, it in expected.items() if variables.is_replaced(live, name, it)), "")

    def _pause(self, variable: str) -> NoReturn:
        owner = "the step" if self._is_replayed else "the workflow or its app"
        live = 'or `compensate_with="live"` for its present value'
        verb = "may have" if self._is_copy and self._live is None else "has"
        values = ""
        if self._live is not None and self._run.resources.settings.get("record_arguments", True):
            then, now = (masked(previews.value(variables.of(it).get(variable))) for it in (variables.with_result(self._recorded), self._live))
            values = f" (it was {then}, and is {now})" * (then != now)
        self._run.memos.put(_UNDECLARED, "", lasting=True)
        self._run.link.stop_replay(
            f"the compensation of step `{self._recorded.name}` uses `{variable}`, which {verb} changed since that step{values}: give "
            f'{owner} `compensate_with="recorded"` for its value when the step ended, '
            f"{'because its live value could not be stored' if self._live is None else live}"
        )

    def _memo_key(self) -> str:
        """A fork inherits the memos, but has steps of its own."""
        return f"{_MEMO}{crc32(self._run.start['session'].encode()):x}/{self.order}"

    def _read_memo(self) -> None:
        if (memo := self._run.memos.get(self._memo_key())) is not None:
            self._reading, self._conflict, body = json.loads(memo)
            self._live, self._links, self._steady, self._is_copy = None, {}, {}, False
            if body is not None:
                self._live = self._recorded._replace(function=Packed(exact.EXACT, body.encode("latin-1"), has_residents=True))

    @contextlib.contextmanager
    def _decoding(self) -> Iterator[None]:
        try:
            yield
        except PayloadError as error:
            decoding.stop(self._run, f"the compensation of step `{self._recorded.name}`", error)


def at_request(run: RoleRun, compensation: Compensation, declared: Reading | None) -> Digests:
    """For `Readings.of_step`."""
    reading = declared or run.reading
    records_arguments = reading is None and run.rules.recollects_values
    if reading == "recorded" or (records_arguments and not variables.may_capture(compensation)):
        return {}
    return digests(run, compensation, variables.arguments(compensation) if records_arguments else ())


def digests(run: RoleRun, compensation: Compensation, omitted: Collection[str] = ()) -> Digests:
    """Of its variables. An object of the process has an empty one, because its changes are not the role's."""
    residents = Residents(run, compensation.function)

    def is_resident(value: object) -> bool:
        return mutations.is_followed(value) and bool(residents.variable(value) or residents.is_loaded(value))

    return {name: "" if is_resident(value) else variables.digest(value) for name, value in variables.of(compensation).items() if name not in omitted}


def check(run: RoleRun, pending: Sequence[Readings]) -> None:
    """Pauses the session before the role's first compensation if any of them has two readings. The newest comes last."""
    used_bytes = sum(len(memo) + _MEMO_OVERHEAD_BYTES for memo in run.memos.with_prefix(_MEMO).values())
    for readings in reversed(pending):
        used_bytes += readings.prepare(used_bytes)
    for readings in reversed(pending):
        if not readings.is_certain:
            readings.choose()


def for_checkpoint(pending: Sequence[Readings], state: object) -> tuple[list[tuple[Any, ...]], dict[int, tuple[Any, ...]]]:
    """Returns the fields of each compensation, and by their order the extras of those that have live values.

    Raises:
        PayloadError: Another process could not run a compensation.
    """
    paths = variables.paths(state, {id(value) for readings in pending for value in readings.objects().values()})
    saved = {readings.order: readings.save(paths) for readings in pending}
    return [fields for fields, _ in saved.values()], {order: tuple(extra) for order, (_, extra) in saved.items() if extra}
