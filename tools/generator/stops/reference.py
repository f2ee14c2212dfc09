"""Runs a program in plain asyncio, and records what a run in Rekindle must equal.

asyncio decides where a cancellation goes. This host adds only what asyncio lacks: calls, children and compensations, and
the lasting stop of TypeScript and Rust.

Whenever all tasks wait, one thing happens. A real run cannot be made to delay a timer or a message between sessions, so these
*free* events come first. Otherwise one *gate* opens: the provider answers a step, the client sends a signal, or the stop
arrives. The *marks* that the program has noted since the previous gate tell a real run when it has reached that point.

The Python reference differs from `asyncio.run` in three rules. The role's end waits for shielded tasks, and cancels no
task that is already unwinding. A stop cancels each child outside a shield, together with the task that waits for it.
"""

from __future__ import annotations

import asyncio
import importlib
import itertools
import zlib
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from .loop import VirtualLoop

_idioms = importlib.import_module("tools.generator-app.idioms")
# A role that keeps asking after its stop is ended.
_MAX_REFUSALS = 3

Op = dict[str, Any]
STOP = 0
"""The id of the stop's gate."""
COURSE = ("start", "finish", "begin", "return", "error", "cancel")
"""The marks that the program notes itself."""


@dataclass
class Reference:
    """What a program did. Steps and roles are given by the ids of their operations.

    Attributes:
        late_marks: Those that refused promises note as their role ends. JavaScript's order of microtasks decides which come first.
        gates: In the order of their opening, with their marks.
        effects: The steps whose success a caller received.
        abandoned: The steps whose caller gave up, with the mark that shows it.
        undos: The compensations of each role, in order.
        lost: The steps that succeeded while a call was open, which was then abandoned with a block that held both. A stop
            loses no step that begins after it.
        listed: The steps that a stop refused, or whose failure ended a cleanup.
        watchers: The roles that must note their stop themselves.
        cleanups: The steps that began after their role's stop, or after it had abandoned a call.
        has_uncaught_child: The failure of a child has failed its parent.
        after: What precedes the start of a step, as far as it happens at all: `effect ID` and `undo ID`.
        settled: Likewise, what precedes the compensations of a role.
        flaw: Why this host cannot judge the run.
    """

    marks: set[str] = field(default_factory=set)
    late_marks: set[str] = field(default_factory=set)
    gates: list[tuple[int, list[str]]] = field(default_factory=list)
    effects: set[int] = field(default_factory=set)
    abandoned: dict[int, str] = field(default_factory=dict)
    undos: dict[int, list[int]] = field(default_factory=dict)
    statuses: dict[int, str] = field(default_factory=dict)
    roles: dict[int, int] = field(default_factory=dict)
    lost: set[int] = field(default_factory=set)
    listed: set[int] = field(default_factory=set)
    watchers: set[int] = field(default_factory=set)
    cleanups: set[int] = field(default_factory=set, compare=False)
    has_uncaught_child: bool = field(default=False, compare=False)
    after: dict[int, set[str]] = field(default_factory=dict, compare=False)
    settled: dict[int, set[str]] = field(default_factory=dict, compare=False)
    flaw: str = ""

    def reached(self, gate: int) -> set[str]:
        """All marks before the gate with this index, or before the end."""
        return {mark for _, marks in self.gates[: gate + 1] for mark in marks} if gate < len(self.gates) else self.marks


class _Failure(Exception):
    """Has the call that raised it, if any."""


class _Stopped(Exception):
    """The stop in a language that has no `BaseException`."""


class _Call(asyncio.Future[None]):
    def __init__(self, role: _Role, op: Op, is_protected: bool) -> None:
        super().__init__()
        self.role, self.op, self.is_protected = role, op, is_protected
        self.id: int = op["id"]
        self.kind: str = op["kind"]
        self.begun = role.run.tick()
        self.abandoned: int | None = None
        self.successes: list[int] = []
        self.has_started = self.is_free = False
        self.child: _Role | None = None
        self.task = asyncio.current_task()
        self.is_shielded = role.is_shielded(self.task)

    def cancel(self, msg: Any = None) -> bool:
        if not self.done():
            self.role.abandon(self)
        return super().cancel(msg)

    def end(self, error: Exception | None = None) -> None:
        if self.done():
            return
        if error:
            self.set_exception(error)
        else:
            self.set_result(None)


class _Role:
    """The host of a program or a child."""

    def __init__(self, run: Run, op: Op, known: set[str]) -> None:
        self.run, self.id, self.known = run, op["id"], known
        self.calls: list[_Call] = []
        self.stopped: int | None = None
        self.has_ended = self.is_stop_unseen = self._is_wound_up = False
        self._reversible: list[int] = []
        self._refused: list[_Call] = []
        self._shielded: list[asyncio.Future[None]] = []
        self._tasks: list[asyncio.Task[Any]] = []
        self._earlier_cancellations: dict[asyncio.Task[Any], int] = {}
        run.roles.append(self)
        self.main = run.loop.create_task(_idioms.Scope(self).run_role(op))

    def note(self, event: str, id: int, value: Any = None) -> None:
        if event == "begin" and (task := asyncio.current_task()) and task not in self._tasks:
            self._tasks.append(task)
        if not (self.run.is_lasting and self._is_wound_up):
            self.is_stop_unseen &= f"{event} {id}" in self.run.reference.marks
            self.run.mark(f"{event} {id}")
        elif self._refused:
            self.run.reference.late_marks.add(f"{event} {id}")

    def call(self, op: Op, is_protected: bool) -> Awaitable[object]:
        call, run = _Call(self, op, is_protected), self.run
        run.require(not (run.is_lasting and self.main.done()), "a promise continues after its role")
        if call.kind == "step":
            run.reference.roles[call.id] = self.id
            if self.stopped is not None or any(it.abandoned is not None for it in self.calls):
                run.reference.cleanups.add(call.id)
        if run.is_lasting and self.stopped is not None and not is_protected:
            self._refused.append(call)
            run.require(len(self._refused) <= _MAX_REFUSALS, "the role keeps asking")
            run.reference.listed |= {call.id} if call.kind == "step" else set()
            run.free.append(partial(call.end, _Stopped()))
        else:
            self.calls.append(call)
        return call

    def shield(self, work: Awaitable[None]) -> Awaitable[None]:
        self._shielded.append(asyncio.ensure_future(work))
        return asyncio.shield(self._shielded[-1])

    def is_shielded(self, task: asyncio.Task[Any] | None) -> bool:
        return task is not None and not task.done() and (task in self._shielded or self.is_shielded(self.run.creators[task]))

    def failure(self) -> Exception:
        return _Failure()

    def is_stop(self, error: BaseException) -> bool:
        return isinstance(error, asyncio.CancelledError | _Stopped)

    def pending(self) -> list[_Call]:
        return [call for call in self.calls if not call.done() and call.abandoned is None]

    def stop(self) -> None:
        run = self.run
        if self.has_ended:
            return
        run.require(not self.main.done() or self is not run.roles[0], "the stop follows the role's end")
        self.stopped = run.stopping = run.tick()
        self.is_stop_unseen = not self.main.done()
        if not run.is_lasting:
            self._earlier_cancellations = {task: task.cancelling() for task in self._tasks}
            self.main.cancel()
            return
        # The stop may find only protected calls, so the interpreter has a wait that watches for it.
        if any(call.is_protected for call in self.pending()):
            run.reference.watchers.add(self.id)
            self.note("stopped", self.id)
        # The SDKs fail these calls together, before any code runs.
        for call in (it for it in self.pending() if not it.is_protected):
            self.abandon(call)
            call.end(_Stopped())

    def spread(self) -> bool:
        """A stop cancels every child outside a shield, and with it the task that waits for it. Returns whether there was one."""
        if self.stopped is None or self.run.is_lasting or self.main.done():
            return False
        calls = [it for it in self.pending() if it.kind == "child" and it.begun < self.stopped and not it.is_shielded]
        for call in calls:
            assert call.task is not None
            call.task.cancel()
        return bool(calls)

    def abandon(self, call: _Call) -> None:
        run = self.run
        if call.abandoned is not None:
            return
        call.abandoned = run.stopping or run.tick()
        is_left = run.is_lasting and self.main.done()
        run.require(not (is_left and call.is_protected), "a cleanup outlasts its role")
        if call.kind == "step":
            if not call.op.get("long"):
                run.reference.abandoned[call.id] = f"finish {self.id}" if is_left else f"cancel {call.id}"
        elif call.kind == "child":
            # The cancellation may or may not overtake the start.
            if call.child is None and not self._awaits_child(call) and run.choose(2):
                call.child = _Role(run, call.op, set(self.known))
            if call.child:
                run.free.append(call.child.stop)

    def start_calls(self) -> None:
        """An effect starts once the children that were cancelled before it have ended."""
        for call in (it for it in self.pending() if not it.has_started):
            earlier = [it for it in self.calls if it.abandoned is not None and it.abandoned < call.begun]
            is_claim = any(it.id == call.id for it in earlier)
            call.is_free = is_claim or call.kind == "child" or (call.kind == "sleep" and not call.op.get("long"))
            if call.kind in ("step", "child") and self._awaits_child(call):
                self.run.require(not is_claim, "the claimed step may or may not wait for a child")
                continue
            call.has_started = True
            known = self.known | {f"effect {it.id}" for it in earlier if it.kind == "step"}
            if call.kind == "step" and not is_claim:
                self.run.reference.after[call.id] = known | self.run.effects
            if call.is_free:
                self.run.free.append(partial(self._start_child, call, known) if call.kind == "child" else partial(self.answer, call))

    def _awaits_child(self, call: _Call) -> bool:
        return any(it.child and not it.child.has_ended and it.abandoned is not None and it.abandoned < call.begun for it in self.calls)

    def answer(self, call: _Call) -> None:
        if call.done() or call.abandoned is not None:
            return
        if call.kind == "step" and not call.op.get("declines"):
            self.run.reference.effects.add(call.id)
            for other in self.pending():
                follows_stop = self.stopped is not None and other.begun < self.stopped < call.begun
                other.successes += [] if call.is_free or follows_stop else [call.id]
            self.run.reference.abandoned.pop(call.id, None)
            self.known.add(f"effect {call.id}")
            self._reversible += [call.id] if call.op.get("reversible") else []
        call.end(_Failure(call) if call.op.get("declines") else None)

    def _start_child(self, call: _Call, known: set[str]) -> None:
        if call.abandoned is None:
            call.child = _Role(self.run, call.op, known)

    def wind_up(self) -> bool:
        """Like `asyncio.run`, cancels the tasks that remain, but first waits for shielded ones and for cleanups. Returns whether it did."""
        remaining = [task for task in self._tasks if not task.done()]
        if not self.main.done() or not remaining:
            return False
        if spared := {task for task in self._shielded if not task.done()} | set(filter(self._is_cleaning_up, remaining)):
            self.run.require(set(remaining) == spared, "other tasks remain beside a spared one")
            return False
        self._is_wound_up = True
        if refused := [call for call in self._refused if not call.done()]:
            for call in refused:
                call.end(_Stopped())
            return True
        self._shielded += remaining
        for task in remaining:
            task.cancel()
        return True

    def _is_cleaning_up(self, task: asyncio.Task[Any]) -> bool:
        """A stop, or the role's end, reaches a task once. `asyncio.run` would cancel a branch of `gather` again, inside its `finally`."""
        tasks = (it for it in (task, self.run.creators[task]) if it is not None and not it.done())
        is_reached = any(it.cancelling() > self._earlier_cancellations.get(it, 0) for it in tasks)
        return is_reached and not self.run.is_lasting

    def can_end(self) -> bool:
        children = (call.child for call in self.calls if call.child)
        return self.main.done() and all(task.done() for task in self._tasks) and all(it.has_ended for it in children)

    def end(self, call: _Call | None = None) -> None:
        """Runs the compensations, and answers the parent's `call`."""
        reference = self.run.reference
        error = None if self.main.cancelled() else self.main.exception()
        status = "cancelled" if self.stopped is not None else "failed" if error else "completed"
        self.run.require(self.stopped is not None or not self.main.cancelled(), "the role has cancelled itself")
        if self.stopped is not None:
            reference.listed |= {it.id for it in _causes(error) if it.kind == "step" and self.stopped < it.begun}
        reference.has_uncaught_child |= any(it.child for it in _causes(error))
        reference.statuses[self.id], self.has_ended = status, True
        reference.undos[self.id] = [] if status == "completed" else self._reversible[::-1]
        reference.settled[self.id] = set(self.known)
        self.known |= {f"undo {id}" for id in reference.undos[self.id]}
        if status != "completed":
            self.known |= {f"effect {it.id}" for it in self.calls if it.kind == "step"}
        if call:
            has_cancelled = any(it.child and it.abandoned is not None for it in self.calls)
            self.run.require(status != "completed" or not has_cancelled, "a child may return before its own child has ended")
            call.role.known |= self.known
            if call.abandoned is None:
                call.end(None if status == "completed" else _Failure(call))


def _causes(error: BaseException | None) -> list[_Call]:
    """The calls whose failures an exception, or a group of them, holds."""
    if isinstance(error, _Failure):
        return list(error.args)
    return [call for member in getattr(error, "exceptions", ()) for call in _causes(member)]


def _paths(op: Op, outer: tuple[int, ...] = ()) -> Iterator[tuple[int, tuple[int, ...]]]:
    """Each operation's id, with the ids that lead from the root to it."""
    path = (*outer, op["id"])
    yield op["id"], path
    for inner in itertools.chain.from_iterable(op.get("blocks", ())):
        yield from _paths(inner, path)


def _innermost(one: tuple[int, ...], other: tuple[int, ...]) -> int:
    return next(id for id in reversed(one) if id in other)


class Run:
    """One run. `seed` orders the gates, the stop is gate number `stop_at`, and `choices` orders the free events and decides races.

    Attributes:
        options: How many alternatives each choice had.
    """

    def __init__(self, seed: int, is_lasting: bool, stop_at: int | None, choices: Sequence[int] = ()) -> None:
        self._seed, self.is_lasting, self._stop_at, self._choices = seed, is_lasting, stop_at, iter(choices)
        self.reference, self.loop = Reference(), VirtualLoop(self._on_idle)
        self.roles: list[_Role] = []
        self.free: list[Callable[[], object]] = []
        self.effects: set[str] = set()
        self.options: list[int] = []
        self.tick = itertools.count(1).__next__
        self.stopping = 0
        self._news: list[str] = []
        self.creators: dict[asyncio.Task[Any], asyncio.Task[Any] | None] = {}
        self.loop.set_task_factory(self._create_task)

    def _create_task(self, loop: asyncio.AbstractEventLoop, work: Any, **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(work, loop=loop, **options)
        self.creators[task] = asyncio.current_task(loop)
        return task

    def play(self, program: Op) -> Reference:
        """Runs the program to its end. No other event loop may be running in this thread."""
        _Role(self, program, set())
        try:
            self.loop.run_forever()
        finally:
            self.loop.close()
        paths = dict(_paths(program))
        for call in (it for role in self.roles for it in role.calls if it.abandoned is not None and it.kind in ("step", "child")):
            ended = itertools.takewhile(lambda id: f"return {id}" not in self.reference.marks, reversed(paths[call.id]))
            blocks = set(ended) - {call.id}
            self.reference.lost |= {id for id in call.successes if _innermost(paths[id], paths[call.id]) in blocks}
        return self.reference

    def choose(self, count: int) -> int:
        """Takes one of so many alternatives."""
        if count == 1:
            return 0
        self.options.append(count)
        return next(self._choices, 0)

    def mark(self, mark: str) -> None:
        """Notes a mark, unless a real run could not tell it from an earlier one."""
        if mark not in self.reference.marks:
            self.reference.marks.add(mark)
            self._news.append(mark)

    def require(self, condition: bool, flaw: str) -> None:
        """Records the first flaw. The run continues, so that its tasks end."""
        if not condition:
            self.reference.flaw = self.reference.flaw or flaw

    def _on_idle(self) -> None:
        if any(role.spread() for role in self.roles):
            return
        self.stopping, root = 0, self.roles[0]
        if any(role.wind_up() for role in self.roles):
            return
        if root.can_end():
            root.end()
            self.loop.stop()
            return
        for role in self.roles:
            role.start_calls()
        calls = (call for role in self.roles for call in role.calls)
        ends = [partial(it.child.end, it) for it in calls if it.child and not it.child.has_ended and it.child.can_end()]
        events: list[Callable[[], object]] = [*self.free, *ends, *self.loop.due_timers()]
        if not events:
            self._open_gate()
            return
        index = self.choose(len(events))
        del self.free[index : index + 1]
        events[index]()

    def _open_gate(self) -> None:
        root, gates = self.roles[0], self.reference.gates
        started = [call for role in self.roles for call in role.pending() if call.has_started]
        self.require(not any(role.is_stop_unseen for role in self.roles), "no mark shows that a stop has arrived")
        for call in (it for it in started if it.kind == "step"):
            self.mark(f"{'refusal' if call.op.get('long') else 'call'} {call.id}")
        marks, self._news = sorted(self._news), []
        held = [call for call in started if call.kind in ("step", "signal") and not call.op.get("long")]
        if root.stopped is None and (len(gates) == self._stop_at or not held):
            gates.append((STOP, marks))
            root.stop()
            return
        self.require(bool(held), "the cleanup never ends")
        waiting = held or [call for call in started if call.kind != "child"]
        call = min(waiting, key=lambda it: zlib.crc32(b"%d" % hash((self._seed, len(gates), it.id))))
        gates.append((call.id, marks))
        if call.kind == "step":
            self.effects.add(f"effect {call.id}")
        call.role.answer(call)
