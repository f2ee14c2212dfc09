"""A supervisor in memory, for a worker's own tests: give it messages, run the worker, look at what it sent::

    def test_the_shop_names_the_price():
        supervisor = Supervisor("B")
        supervisor.message("A", "order", 7)
        supervisor.message("A", "bye")
        supervisor.play(Shop)
        assert supervisor.sent == [Sent("A", "price", 21)]

It knows no protocol and so allows every step: `rekindle run` shows whether the worker keeps to it. Payloads and states go
through JSON as they do in earnest, and `sleep` takes no time. With `crash_after` and `restart` a test shows that a crash at any
place changes nothing.
"""

import contextlib
import json
import tempfile
import weakref
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Optional, Union

from . import typed, values
from .errors import Misuse
from .role import Role
from .worker import Message, Mode, Worker

__all__ = ["UNKNOWN", "Crashed", "Sent", "Supervisor"]

# More than a test writes.
_FILE_LIMIT = 1 << 40

UNKNOWN: Any = object()
"""What came of a step that was begun, as long as nobody has said more."""


class Crashed(BaseException):
    """The worker has done as many events as it was to do. Like SIGKILL, no `except Exception` stops it."""


@dataclass(frozen=True)
class Sent:
    """A message that the worker sent."""

    to: str
    label: str
    payload: Any = None


class _Sleepless(Worker):
    def _rest(self, seconds: float) -> None:
        pass


class Supervisor:
    """Plays the supervisor of one role."""

    sent: list[Sent]
    """The messages that the role has sent, also those of earlier processes that stand."""
    states: list[Any]
    """The states that this process has saved. One in a file is here as its bytes."""
    published: Any
    """What the role has published last."""
    outputs: list[Any]
    """What the role has given out, as far as it stands."""
    logs: list[str]
    """The lines that this process wrote for the log."""
    steps: dict[str, Any]
    """What came of the steps of the role, by their keys. `UNKNOWN` where a process began one and did not say."""

    def __init__(
        self,
        role: str,
        *,
        mode: Mode = Mode.CHECKPOINT,
        checkpoint: Any = None,
        crash_after: Optional[int] = None,
        **start: Any,
    ) -> None:
        """The worker is started from `checkpoint`, which it gets as a file if it is bytes, and ends with `Crashed` in the moment in which it has done `crash_after`
        events. Other fields of the line `start`, such as `next` for a role in mode `stateless`, may be given by name."""
        self.sent, self.states, self.outputs, self.logs, self.steps = [], [], [], [], {}
        self.published = None
        self._start: dict[str, Any] = {
            "type": "start", "session": "s-test", "role": role, "incarnation": 1, "position": 0, "base": 0, "state": "1",
            "next": [], "roles": [], "mode": mode, "checkpoint": None,
            "limits": {"checkpoint_file": _FILE_LIMIT}, **start,
        }  # fmt: skip
        if isinstance(checkpoint, bytes):
            self._start.update(checkpoint_path=self._copy(checkpoint))
        else:
            self._start.update(checkpoint=values.pack(checkpoint, "the checkpoint"))
        self._saves = mode in (Mode.CHECKPOINT, Mode.REPLAY)
        self._crash_after = crash_after
        self._messages: list[Message] = []
        self._stop: Optional[str] = None
        self._answers: list[dict[str, Any]] = [self._start]
        self._events = 0
        self._typed: Optional[typed.Role] = None
        # Where the next process begins: its state and position, how much of what was sent stands, and what comes again.
        self._place = self._start["state"]
        self._saved, self._base, self._standing, self._again = checkpoint, self._start["base"], 0, list[Message]()
        self._given = 0

    def message(self, from_: str, label: str, payload: Any = None) -> None:
        """Has a message ready for the worker, after those that are."""
        self._messages.append(Message(from_, label, json.loads(json.dumps(payload, allow_nan=False))))

    def stop(self, why: str = "the session is over") -> None:
        """Asks the worker to end, once it has received all messages: it gets `Stopped`."""
        self._stop = why

    def worker(self) -> Worker:
        """A worker that is connected to this supervisor."""
        return _Sleepless(self, self)

    def play(self, role: Union[type[Role], typed.Role]) -> None:
        """Plays a role to its end, or to its crash: a class, or an object over generated code."""
        if isinstance(role, typed.Role):
            self._typed = role
            if self._start["base"] == 0:
                self._start["state"] = next(iter(role.handlers)).name
        with contextlib.suppress(Crashed):
            role.play(self.worker())

    def restart(self, crash_after: Optional[int] = None) -> "Supervisor":
        """The supervisor of the next process of this role, after a crash. It begins with the last state that was saved:
        what was sent after it is undone, and what was received after it comes again."""
        if self._start["mode"] == Mode.STATELESS:
            raise Misuse("cannot infer where a stateless role resumes: pass `base` and `next` to a new Supervisor")
        later = {"checkpoint": self._saved, "position": self._base, "base": self._base, "state": self._place}
        later["checkpoint_path"] = None
        later["incarnation"] = self._start["incarnation"] + 1
        next_one = type(self)(**{**self._start, **later}, crash_after=crash_after)
        next_one.sent = self.sent[: self._standing]
        next_one._standing, next_one._given = self._standing, self._given
        next_one.outputs = self.outputs[: self._given]
        next_one.steps = dict(self.steps)
        next_one._messages = self._again + self._messages
        next_one._stop = self._stop
        return next_one

    def readline(self) -> bytes:
        """The next line for the worker."""
        return json.dumps(self._answers.pop(0)).encode() + b"\n"

    def write(self, line: bytes, /) -> None:
        """Takes a line of the worker."""
        fields = json.loads(line)
        kind = fields["type"]
        if kind == "send":
            self.sent.append(Sent(fields["to"], fields["label"], fields["payload"]))
            self._count()
        elif kind == "receive":
            self._answers.append(self._next(fields.get("from")))
            self._count()
        elif kind == "border":
            self._answers.append({"type": "border", "number": self._events, "save": self._saves})
        elif kind == "checkpoint":
            self.states.append(Path(fields["path"]).read_bytes() if "path" in fields else values.unpack(fields["data"]))
            if self._saves:
                self._saved, self._base = self.states[-1], self._start["base"] + self._events
                self._standing, self._given, self._again = len(self.sent), len(self.outputs), []
                if self._typed is not None:
                    self._place = self._typed.place
        elif kind == "step":
            self._answers.append({"type": "step", "key": fields["key"], **self._know(fields["key"], fields["idempotent"])})
        elif kind == "result":
            self.steps[fields["key"]] = values.unpack(fields["data"])
            self._answers.append({"type": "remembered", "key": fields["key"]})
        elif kind == "output":
            self.outputs.append(fields["data"])
        elif kind == "publish":
            self.published = fields["data"]
        elif kind == "log":
            self.logs.append(fields["text"])

    def _copy(self, content: bytes) -> str:
        """The name of a file that is there as long as this supervisor."""
        descriptor, name = tempfile.mkstemp()
        with open(descriptor, "wb") as file:
            file.write(content)
        weakref.finalize(self, Path(name).unlink, missing_ok=True)
        return name

    def _know(self, key: str, idempotent: bool) -> dict[str, Any]:
        if key not in self.steps or (idempotent and self.steps[key] is UNKNOWN):
            self.steps[key] = UNKNOWN
            return {"state": "new"}
        result = self.steps[key]
        return {"state": "unknown"} if result is UNKNOWN else {"state": "done", "result": values.pack(result, key)}

    def _next(self, from_: Optional[str]) -> dict[str, Any]:
        for message in self._messages:
            if from_ is None or message.from_ == from_:
                self._messages.remove(message)
                self._again.append(message)
                return {"type": "message", "from": message.from_, "label": message.label, "payload": message.payload}
        if self._stop is not None:
            return {"type": "stop", "why": self._stop}
        peer = "" if from_ is None else f" from {from_}"
        hint = "queue one with `message`, or call `stop`"
        raise AssertionError(f"the worker waits for a message{peer}, but none is queued; {hint}")

    def _count(self) -> None:
        self._events += 1
        if self._events == self._crash_after:
            raise Crashed
