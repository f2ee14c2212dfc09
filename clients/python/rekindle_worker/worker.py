"""The worker's side of the conversation with its supervisor."""

import contextlib
import functools
import json
import os
import signal
import sys
import threading
import time
from dataclasses import dataclass
from enum import Enum
from types import FrameType
from typing import Any, Callable, NoReturn, Optional, Protocol, Union

from . import coroutines, lines, stdio, step_outputs, values
from .errors import Misuse, OutcomeUnknown, Stopped, TooLarge, WorkerError

__all__ = ["Limits", "Message", "Mode", "Reader", "Worker", "Writer"]

_GONE = "the supervisor is gone"
_ALIVE = b'{"type":"alive"}'
# Seconds between two signs of life of a worker that sleeps.
_LIVES = 0.25
# The cluster remembers no more steps of a role than this.
_STEPS = 16_384


def _to_stderr(text: str) -> None:
    # The agent that reads standard error may be gone.
    with contextlib.suppress(OSError, ValueError):
        print(text, file=sys.stderr, flush=True)


class Mode(str, Enum):
    """Where a role may resume after a crash."""

    RESTART = "restart"
    """At its beginning."""
    CHECKPOINT = "checkpoint"
    """At a state that it saved, or its beginning."""
    STATELESS = "stateless"
    """Anywhere: the worker acts from the state's name alone."""
    REPLAY = "replay"
    """Anywhere, by running again from a saved state or its beginning on the same messages."""


@dataclass(frozen=True)
class Message:
    """A message from a peer."""

    from_: str
    """The role that sent it."""
    label: str
    """Its label."""
    payload: Any = None
    """What the sender gave: a value of JSON."""

    def expect(self, label: str) -> Any:
        """The payload, if the message has this label."""
        if self.label != label:
            raise WorkerError(f"expected `{label}`, got `{self.label}` from {self.from_}")
        return self.payload


@dataclass(frozen=True)
class Limits:
    """How many bytes a worker may give at once."""

    line: int = lines.LINE_LIMIT - 1
    """In a line, without its line end."""
    checkpoint: int = lines.CHECKPOINT_LIMIT
    """As the JSON text of a state."""
    checkpoint_file: int = 0
    """As a state in a file; 0 if there is no blob store for it."""


class Reader(Protocol):
    """Gives the supervisor's lines, for example an `io.BytesIO`."""

    def readline(self) -> bytes:
        """The next line with its end, or without it if there will be no more."""


class Writer(Protocol):
    """Takes the worker's lines, for example an `io.BytesIO`."""

    def write(self, line: bytes, /) -> object:
        """Takes a whole line, and keeps nothing of it back."""


class Worker:
    """The connection to the supervisor.

    Threads may share it. Their calls exclude each other: while one waits in `receive`, the others wait with theirs, as the
    supervisor takes nothing from a worker that waits for a message. Forked processes cannot use it.

    Cleanup code may use it after `Stopped`: `log` writes to standard error, and the other calls that need no answer are
    skipped. A call that needs an answer raises `Stopped` again. Both cases are reported on standard error.
    """

    session: str
    """Id of the session, the same in every incarnation."""
    generation: int
    """Which session of that name: a name may be given again once a session is deleted."""
    role: str
    """The role that this worker plays."""
    incarnation: int
    """1 for the first process of the role, higher with each restart."""
    position: int
    """How many events (sends and receives) of this role stood when the process was started."""
    base: int
    """How many events were done for this process when it was started. Below `position` only in mode `replay`."""
    sent: int
    """How many of the events before `base` are sends."""
    done: int
    """How many events of this role are done now, seen from this process: `base` and its own."""
    state: str
    """The state at `base`: the numbers of the interactions that may come next, joined by `|`, or `end`."""
    next: tuple[str, ...]
    """The events that may come next at `base`: `peer!label` is a send to `peer`, `peer?label` a receive from it."""
    roles: tuple[str, ...]
    """All roles of the protocol."""
    mode: Mode
    """The recovery mode of this role."""
    wanted_by: Optional[float]
    """By when the work of the session is wanted, as `time.time()` has it; `None` if nobody said so."""
    limits: Limits
    """How much this worker may give at once."""
    checkpoint_path: Optional[str]
    """The file that was saved at `base`, if the state was saved as one. This process may read it, change it, or move it away; it
    is gone with the process."""
    stored: Optional[int]
    """Position of the last state saved by this process that the supervisor called stored, as far as was read."""
    refused: Optional[int]
    """The same of the last one that is not going to be stored: a failure takes the role back to the one before."""

    def __init__(self, reader: Reader, writer: Writer) -> None:
        """Connects over any reader and writer: reads the `start` line. Programs call `start` instead."""
        self._reader, self._writer = reader, writer
        # `_lock` is held from a question to its answer, `_write_lock` while a line is written.
        self._lock, self._write_lock = threading.RLock(), threading.RLock()
        self._results_written = self._results_remembered = 0
        self._asks_again = False
        # Keys of the steps whose outputs this process has emitted, oldest first.
        self._emitted: dict[str, None] = {}
        self._stopped: Optional[str] = None
        self._main_thread_knows = False
        self._this_thread = threading.local()
        self._is_copy = False
        self.stored = self.refused = None
        first = self._read()
        if first.get("type") != "start":
            raise lines.bad_line(first, "the first line must be `start`")
        try:
            self.session, self.role, self.state = first["session"], first["role"], first["state"]
            self.incarnation, self.position, self.base = first["incarnation"], first["position"], first["base"]
            self.next, self.roles, self.mode = tuple(first["next"]), tuple(first["roles"]), Mode(first["mode"])
            limits = first.get("limits", {})
            self.limits = Limits(**{name: int(limits[name]) for name in Limits.__annotations__ if name in limits})
            self.sent = int(first.get("sent", 0))
            wanted_by_ms = first.get("wanted_by_ms")
            self.wanted_by = None if wanted_by_ms is None else int(wanted_by_ms) / 1000
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            raise lines.bad_line(first, f"`start` is malformed: {error!r}") from None
        self.done, self._checkpoint = self.base, first.get("checkpoint")
        self.checkpoint_path = first.get("checkpoint_path")
        self._tracks_steps = "abandon" in first.get("accepts", ())
        self.generation = int(os.environ.get("REKINDLE_GENERATION", "0"))

    @functools.cached_property
    def checkpoint(self) -> Any:
        """The state that was saved at `base`; `None` where none was."""
        # Rebuilt on first use, because the program may define its classes after `Worker.start`.
        return values.unpack(self._checkpoint)

    @classmethod
    def start(cls) -> "Worker":
        """Connects to the supervisor that started this process. To be called once, before anything is printed.

        From now on `print` and whatever else writes to standard output, also programs that are started, write to the
        supervisor's log, and standard input is empty. SIGTERM raises `Stopped` in the main thread, unless the program
        handles it in its own way.
        """
        reader, writer = stdio.take_over()
        worker = cls(reader, writer)

        def leave_to_parent() -> None:
            # The hook is inherited. In a grandchild the two descriptor numbers belong to other files.
            if worker._is_copy:
                return
            # A thread that is not here may have held the lock.
            worker._is_copy, worker._lock, worker._write_lock = True, threading.RLock(), threading.RLock()
            reader.close()
            writer.close()
            if signal.getsignal(signal.SIGTERM) == worker._terminate:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)

        os.register_at_fork(after_in_child=leave_to_parent)
        in_main_thread = threading.current_thread() is threading.main_thread()
        if in_main_thread and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, worker._terminate)
        return worker

    def __repr__(self) -> str:
        return f"<Worker {self.role} of {self.session}, incarnation {self.incarnation}, {self.done} events done>"

    def send(self, to: str, label: str, payload: object = None) -> None:
        """Sends a message. The payload is any value that JSON has. May block while the receiver is slow."""
        what = f"the payload of `{label}` to {to}"
        head = lines.encode({"type": "send", "to": to, "label": label}, f"`{label}` to {to}")
        line = b'%s,"payload":%s}' % (head[:-1], lines.encode_plain(payload, what))
        if len(line) > self.limits.line:
            hint = "send it in pieces, send the path of a file, or raise `max_line` in the deployment file"
            raise TooLarge(f"{what} takes {len(line)} bytes, but the limit is {self.limits.line}; {hint}")
        if self._skipped(f"`send` of `{label}` to {to}"):
            return
        with self._lock:
            self._write(line)
            self.done += 1

    def receive(self, from_: Optional[str] = None) -> Message:
        """Waits for the next message: of this peer, or from whichever peer the state allows."""
        question = {"type": "receive"} if from_ is None else {"type": "receive", "from": from_}
        with self._lock:
            answer = self._ask(question, "message")
            self.done += 1
            return Message(answer["from"], answer["label"], answer.get("payload"))

    def save_checkpoint(self, data: object) -> None:
        """Saves the worker's state as it is after the last send or receive. Does not wait until it is stored."""
        line = b'{"type":"checkpoint","data":%s}' % lines.encode_state(data, self.limits.checkpoint)
        self._tell(line, "`save_checkpoint`")
        self._wait_if_moving()

    def save_checkpoint_file(self, path: Union[str, "os.PathLike[str]"]) -> None:
        """Saves the worker's state as it is after the last send or receive, which this file has: for states that are too large for
        a line. Needs a blob store.

        The file has to stay as it is until the state is `stored` or `refused`: write another one each time.
        """
        size, limit = os.stat(path).st_size, self.limits.checkpoint_file
        if size > limit:
            hint = "reduce the size of the checkpoint" if limit else "this needs a blob store: `agent start --blobs`"
            raise TooLarge(f"the state in {path} takes {size} bytes, but the limit is {limit}; {hint}")
        line = lines.encode({"type": "checkpoint", "path": os.fspath(path)}, "the file path")
        self._tell(line, "`save_checkpoint_file`")
        self._wait_if_moving()

    def _wait_if_moving(self) -> None:
        """After the last checkpoint before a planned move, asks again instead of starting a round that would be repeated."""
        if self._asks_again:
            self.border()

    def border(self) -> bool:
        """Whether to save the state here. To be asked at a border of the protocol: between two of its statements or at the
        head of a loop.

        Where the next event can only be a receive, this waits until its message is there.
        """
        if self._skipped("`border`"):
            return False
        with self._lock:
            answer = self._ask({"type": "border"}, "border")
            self._asks_again = bool(answer.get("again"))
            return bool(answer["save"])

    def at_border(self, state: Callable[[], object]) -> bool:
        """Asks at a `border`, and saves what `state` gives if the other roles save theirs here too. Whether it did.

        A state that is too large is not saved, which whoever looks after the session is told, and the worker goes on.
        """
        if not callable(state):
            raise Misuse("`at_border` takes a function that returns the state: at_border(lambda: state)")
        if not self.border():
            return False
        text = lines.encode_exact(coroutines.complete(state(), "the function that returns the state"), "the state")
        line = b'{"type":"checkpoint","data":%s}' % text
        if len(line) > self.limits.line:
            self.log(f"the state is not saved: it takes {len(text)} bytes, which exceeds the line limit (`max_line`)")
            return False
        with self._lock:
            self._write(line)
        self._wait_if_moving()
        # Of one that is larger, the supervisor says that it is not stored.
        return len(text) <= self.limits.checkpoint

    def time_left(self, most: Optional[float] = None) -> Optional[float]:
        """Seconds until the work of the session is wanted, 0 if that is over, and not more than `most`: a timeout for whomever this
        worker calls. `most` if nobody said how soon it is wanted."""
        if self.wanted_by is None:
            return most
        left = max(self.wanted_by - time.time(), 0.0)
        return left if most is None else min(left, most)

    def step(
        self,
        key: str,
        act: Callable[[], Any],
        *,
        unknown: Optional[Callable[[], Any]] = None,
        idempotent: bool = False,
    ) -> Any:
        """Does something to the world outside, at most once for this key: `act` is called, and what it returns is remembered.
        Asked again after a crash, the step gives the same result and does nothing. The key is a name among the steps of this
        role: `charge-17`.

        If an earlier process has begun the step and did not get to say what came of it, `unknown` is called in place of `act`: it
        finds that out, does what is left to do, and returns the result. Without it, `OutcomeUnknown` is raised. With
        `idempotent`, `act` is just called again: for what does no harm if it is done twice.

        The result is any value that a state may hold, and keeps its type. An exception of `act` leaves open what came of the
        step: return what can be said. `act` and `unknown` may be `async def`.

        An `output` inside `act` or `unknown` is stored with the result and emitted when the step returns, so a rollback cannot lose it.
        """
        result, outputs = self._run_step(key, act, unknown, idempotent)
        # A step that is reached twice without a rollback emits its outputs once.
        if outputs and key not in self._emitted:
            self._emitted[key] = None
            if len(self._emitted) > _STEPS:
                self._emitted.pop(next(iter(self._emitted)), None)
            self._emit(outputs)
        return result

    def _run_step(
        self, key: str, act: Callable[[], Any], unknown: Optional[Callable[[], Any]], idempotent: bool
    ) -> tuple[Any, list[bytes]]:
        """The result of a step and its outputs, which are not emitted yet."""
        what = f"the function of step `{key}`"
        coroutines.check_runnable(act, what)
        question: dict[str, Any] = {"type": "step", "key": key, "idempotent": idempotent}
        if self._tracks_steps and threading.active_count() > 1:
            question["thread"] = threading.get_ident()
        with self._lock:
            known = self._ask(question, "step")
        if known["state"] == "done":
            recorded, outputs = step_outputs.unpack(known.get("result"), self.input)
            return values.unpack(recorded), outputs
        outputs = []
        try:
            if known["state"] == "unknown":
                if unknown is None:
                    raise OutcomeUnknown(
                        f"step `{key}` was started before, and its outcome is unknown; pass `unknown`, a function that "
                        "determines the outcome, or `idempotent=True` if the step is safe to retry"
                    )
                act = unknown
            with step_outputs.collect() as outputs:
                result = lines.encode_result(key, coroutines.complete(act(), what))
        except Exception:
            if self._stopped is None and not self._is_copy:
                if self._tracks_steps:
                    self._write(lines.encode({"type": "abandon", "key": key}, "a key"))
                self._emit(outputs)
            raise
        self._remember(key, step_outputs.pack(result, outputs, self.input))
        self._emitted.pop(key, None)
        # The same as after a crash.
        return values.unpack(json.loads(result)), outputs

    def _remember(self, key: str, record: bytes) -> None:
        line = b'%s,"data":%s}' % (lines.encode({"type": "result", "key": key}, "a key")[:-1], record)
        # Without `_lock`: during a recovery, the question of the thread that holds it is never answered.
        with self._write_lock:
            self._write(line)
            self._results_written = number = self._results_written + 1
        with self._lock:
            while self._results_remembered < number:
                self._await("remembered")

    def _emit(self, outputs: list[bytes]) -> None:
        for output in outputs:
            if not step_outputs.defer(output):
                self._tell(b'{"type":"output","data":%s}' % output, "`output`")

    def input(self, key: str, read: Callable[[], Any]) -> Any:
        """Takes something in from the world: `read` is called, which asks for the time, the answer of a service or the words of a
        file, and what it returns is stored before the program sees it. Asked again after a crash, it is the same, whatever the
        world says by then. So workers that depend on it may run in mode `replay`.

        It may be called again if a process dies in the middle, so let it only read. The key is one among those of `step`.
        """
        return self.step(key, read, idempotent=True)

    def sleep(self, key: str, seconds: float) -> None:
        """Waits for so long, crashes included: a process that comes to it again waits only for what is left. The key is one among
        those of `step`. No `stall_timeout` ends a worker that sleeps."""
        end = self.input(key, lambda: time.time() + seconds)
        # Nobody waits longer because a clock was set back, or is another one.
        self._rest(min(end - time.time(), seconds))

    def _rest(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            # While another thread waits for a message, nobody expects a sign of life.
            if self._lock.acquire(blocking=False):
                try:
                    self._write(_ALIVE)
                finally:
                    self._lock.release()
            time.sleep(min(left, _LIVES))

    def output(self, data: object) -> None:
        """Gives something out to the world: any value that JSON has. Whoever reads it with `rekindle session output` gets it once no
        failure can undo it, and only once."""
        self._emit([lines.encode_output(data)])

    def publish(self, data: object) -> None:
        """Says something of this role to whoever asks with `rekindle session query`, in place of what it said before: how far it is,
        for example. Any value that JSON has."""
        line = b'{"type":"publish","data":%s}' % lines.encode_output(data)
        if not self._stop_was_raised():
            self._tell(line, "`publish`")

    def log(self, text: object) -> None:
        """Writes a line to the supervisor's log. What does not fit into a line of the worker API is cut off."""
        # In JSON a byte takes at most six.
        fits = str(text).encode(errors="backslashreplace")[: lines.LINE_LIMIT // 8]
        if not self._is_copy and (self._main_thread_knows or self._stop_was_raised()):
            _to_stderr(fits.decode(errors="ignore"))
            return
        with self._lock:
            self._write(lines.encode({"type": "log", "text": fits.decode(errors="ignore")}, "a log line"))

    def alive(self) -> None:
        """Says that the worker gets on, though it has no event to do: for roles with a `stall_timeout` and long steps."""
        if not self._stop_was_raised():
            self._tell(_ALIVE, "`alive`")

    def _tell(self, line: bytes, call: str) -> None:
        """Writes a line that needs no answer."""
        if not self._skipped(call):
            with self._lock:
                self._write(line)

    def _skipped(self, call: str) -> bool:
        """Whether a call is dropped because the program is cleaning up after a stop: in `except`, `finally`, `with` or `atexit`."""
        if not self._stop_was_raised() or (sys.exc_info()[1] is None and threading.main_thread().is_alive()):
            return False
        _to_stderr(f"warning: {call} is skipped, because the worker was stopped: {self._stopped}")
        return True

    def _stop_was_raised(self) -> bool:
        return not self._is_copy and hasattr(self._this_thread, "stopped")

    def _ask(self, question: dict[str, Any], answer: str) -> dict[str, Any]:
        """Writes a question and reads up to the line that answers it."""
        self._write(lines.encode(question, "a request"))
        return self._await(answer)

    def _await(self, answer: str) -> dict[str, Any]:
        while True:
            line = self._read()
            kind = line.get("type")
            if kind == "remembered":
                # Results are confirmed in the order in which they were written, by whichever thread.
                with self._write_lock:
                    is_expected = self._results_remembered < self._results_written
                    self._results_remembered += is_expected
                if is_expected and kind != answer:
                    continue
            if kind == answer:
                return line
            if kind == "stored":
                self.stored = line["position"]
            elif kind == "refused":
                self.refused = line["position"]
            elif kind == "stop":
                self._stop(str(line.get("why")))
            elif kind in ("start", "message", "border", "step", "remembered"):
                raise lines.bad_line(line, "it matches no pending request")

    def _write(self, line: bytes) -> None:
        self._check()
        try:
            with self._write_lock:
                self._writer.write(line + b"\n")
        except (BrokenPipeError, ConnectionResetError):
            self._stop(_GONE)

    def _read(self) -> dict[str, Any]:
        self._check()
        line = b"\n"
        while line.isspace():
            line = self._reader.readline()
        # A line without its end is what a supervisor leaves behind that died while it wrote.
        if not line.endswith(b"\n") and len(line) <= lines.LONGEST:
            self._stop(_GONE)
        return lines.decode(line)

    def _check(self) -> None:
        if self._is_copy:
            raise Misuse(
                "this is a forked process, and only the process that Rekindle started may use the worker: "
                "pass it the result, for example through a `multiprocessing.Queue`"
            )
        if self._stopped is not None:
            if self._main_thread_knows or self._stop_was_raised():
                # `Stopped` has no traceback, so without this line the rest of a cleanup would be missed silently.
                _to_stderr(
                    f"warning: a call to Rekindle raises `Stopped`, because the worker was stopped: {self._stopped}; "
                    "catch it to continue a cleanup"
                )
            self._stop(self._stopped)

    def _stop(self, why: str) -> NoReturn:
        self._stopped = self._stopped or why
        self._this_thread.stopped = True
        self._main_thread_knows |= threading.current_thread() is threading.main_thread()
        raise Stopped(self._stopped)

    def _terminate(self, _number: int, _frame: Optional[FrameType]) -> None:
        # The line `stop` comes too: what cleans up because of one of the two is not disturbed by the other.
        if not self._main_thread_knows:
            self._stop("it was asked to end (SIGTERM)")
