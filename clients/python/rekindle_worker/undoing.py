"""Steps that are undone where a failure has undone what led to them.

After a failure a role may take another way than before, and never come again to a step that it had done: a customer was charged for an
order that is sold out this time. So a step can say beforehand what it is about. All that is written down with ordinary steps, whose
results outlive every failure: `undoable 1`, `undoable 2` and so on are a journal of what was begun, and of what was undone. A process
reads what was written after the state that it goes on from.

Invariants
* a step is in the journal before it begins, and so is the decision to undo it;
* what is undone stays undone: if the role comes to that key again, it is another step.
"""

from dataclasses import dataclass
from typing import Any, Callable, NoReturn, Optional

from . import coroutines, values
from .worker import Worker

__all__ = ["Undoing", "Undone"]


@dataclass(frozen=True)
class Undone:
    """A step that is to be undone."""

    key: str
    """Its key."""
    about: Any
    """What was given with it, to know what there is to undo."""
    result: Any
    """What came of it, if that is known."""
    known: bool
    """Whether that is known. If not, its process died in it: find out whether there is anything to undo."""
    again: bool
    """Whether an earlier process has begun to undo it, and died before it could say so: find out whether that is done."""


class _Nothing(Exception):
    """Nobody has said what came of a step."""


@dataclass
class _Step:
    key: str
    about: Any
    # How many events the role had done.
    at: int
    stands: bool = False


class Undoing:
    """The steps of a role that can be undone, since it saved its state last. `Role` has it built in.

    Save `settle()` with the state, and give it to the next process as `mark`.
    """

    def __init__(self, worker: Worker, undo: Callable[[Undone], object], mark: Any = None) -> None:
        """Reads what was done since the state was saved that has this mark. `undo` undoes a step."""
        coroutines.refuse_generator(undo, "`undo`")
        self._worker, self._undo = worker, undo
        self._last: int
        self._last, left = (0, []) if mark is None else mark
        self._steps = {number: _Step(*step) for number, *step in left}
        while True:
            entry = self._outcome(f"undoable {self._last + 1}")
            if entry is None:
                return
            self._last += 1
            if "undoes" in entry:
                self._finish(entry["undoes"])
            else:
                self._steps[self._last] = _Step(entry["key"], entry["about"], entry["at"])

    def step(
        self,
        key: str,
        act: Callable[[], Any],
        *,
        about: object = None,
        unknown: Optional[Callable[[], Any]] = None,
        idempotent: bool = False,
    ) -> Any:
        """As `Worker.step`, but what is done is undone if a failure takes the role back before it, and the role does not come to it
        again when it has done as much as then. `about` is any value that JSON has, for whoever undoes it."""
        what = f"the function of step `{key}`"
        coroutines.check_runnable(act, what)
        number = next((number for number, step in self._steps.items() if step.key == key), None)
        if number is None:
            at = self._worker.done
            # A copy, as after a crash; and a value that cannot be saved must not begin an entry of the journal.
            about = values.unpack(values.pack(about, f"`about` of step `{key}`"))
            number = self._write({"key": key, "about": about, "at": at})
            self._steps[number] = _Step(key, about, at)
        self._steps[number].stands = True
        find_out = None if unknown is None else lambda: [coroutines.complete(unknown(), what)]
        (result,) = self._worker.step(
            f"{key} {number}", lambda: [coroutines.complete(act(), what)], unknown=find_out, idempotent=idempotent
        )
        return result

    def settle(self, *, at_end: bool = False) -> Any:
        """Undoes what earlier processes have done and this one has not come to again, though it has done more than they had then. To be
        called before the state is saved, and `at_end` of the role, where it comes to nothing any more. Gives the mark of the state."""
        for number, step in list(self._steps.items()):
            if step.stands:
                del self._steps[number]
            elif at_end or step.at < self._worker.done:
                self._write({"undoes": number})
                self._finish(number)
        return [self._last, [[number, step.key, step.about, step.at] for number, step in self._steps.items()]]

    def _write(self, entry: dict[str, Any]) -> int:
        self._last += 1
        # The last question of a process that read the journal has begun this entry, and nothing else.
        self._worker.step(f"undoable {self._last}", lambda: entry, idempotent=True)
        return self._last

    def _outcome(self, key: str) -> Any:
        """What came of a step; `None` if nobody has said."""

        def nothing() -> NoReturn:
            raise _Nothing

        try:
            return self._worker.step(key, nothing, unknown=nothing)
        except _Nothing:
            return None

    def _finish(self, number: int) -> None:
        """Undoes a step, which the journal says is undone."""
        step, known = self._steps.pop(number), True
        key = f"{step.key} {number}"

        def find_out() -> NoReturn:
            raise _Nothing

        try:
            # It may never have begun, and does not begin any more.
            # Its outputs were rolled back with it, and are not emitted.
            result, _ = self._worker._run_step(key, list, find_out, idempotent=False)
        except _Nothing:
            result, known = [None], False
        if result:

            def undo(again: bool) -> None:
                coroutines.complete(self._undo(Undone(step.key, step.about, result[0], known, again)), "`undo`")

            self._worker.step(f"undo {number}", lambda: undo(False), unknown=lambda: undo(True))
        if not known:
            self._worker.step(key, list, idempotent=True)
