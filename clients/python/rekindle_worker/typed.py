"""What generated code rests on (`rekindle protocol codegen`): the states of a role, and the role that goes through them.

A state is an object whose methods are the events that the protocol allows there. Each gives the next state, and ends the one
that it was called on. So a type checker sees whether a worker keeps to the protocol.
"""

import copy
from abc import ABC
from typing import Any, Callable, ClassVar, Mapping, Optional

from . import coroutines
from .errors import BadLine, Misuse
from .role import savable
from .worker import Mode, Worker

__all__ = ["End", "Received", "Role", "State"]

_AGAIN = "regenerate it with `rekindle protocol codegen` from the session's deployment file"


class Received:
    """A message that has come, and the connection for the state after it."""

    def __init__(self, worker: Worker) -> None:
        message = worker.receive()
        self.event = f"{message.from_}?{message.label}"
        """`peer?label`, as the protocol's machine has it."""
        self.payload: Any = message.payload
        """A value of JSON."""
        self.worker = worker

    def elements(self, count: int) -> list[Any]:
        """The payload of a message with several: a list of them."""
        if not isinstance(self.payload, list) or len(self.payload) != count:
            raise BadLine(f"the payload of `{self.event}` is not a list of {count} values, as the protocol requires")
        return self.payload

    def unexpected(self) -> Misuse:
        """The error for a message that the code does not know here."""
        return Misuse(f"the generated code does not expect the message `{self.event}` in this state; {_AGAIN}")


class State:
    """A state of a role. It lasts until its next event."""

    name: ClassVar[str]
    """What the worker API calls it."""

    def __init__(self, worker: Worker) -> None:
        self._worker: Optional[Worker] = worker

    def _leave(self) -> Worker:
        """Ends the state, and gives the connection for the next one."""
        worker, self._worker = self._worker, None
        if worker is None:
            raise Misuse(f"this `{type(self).__name__}` was already used: continue with the state that it returned")
        return worker

    def _send(self, to: str, label: str, payload: object = None) -> Worker:
        worker = self._leave()
        worker.send(to, label, payload)
        return worker

    def _receive(self) -> Received:
        return Received(self._leave())


class End(State):
    """The state in which a role is done."""

    name = "end"


class Role(ABC):
    """Plays a role of a protocol, from one handler to the next. `Shop().play()` is the whole program of a class `Shop`.

    What handlers need to know after a crash belongs in `state`: other attributes are lost, unless `__init__` makes them again.
    """

    state: Any = None
    """What the role knows: JSON data, tuples, and subclasses of these such as `Counter`, which keep their types. The class
    gives what the role begins with."""

    mode: ClassVar[str]
    """The recovery mode that the class is for."""
    handlers: ClassVar[Mapping[type[State], str]]
    """The states in which a process may begin, each with the method that goes on there. The start of the protocol is the first."""

    place: str
    """The state in which the present handler began, as the worker API calls it."""

    _worker: Optional[Worker] = None

    def play(self, worker: Optional[Worker] = None) -> None:
        """Plays the role to its end. Without a worker it is the one that this process was started as."""
        if worker is None:
            worker = Worker.start()
        self._worker = worker
        self._check_mode(worker.mode)
        self.state = copy.deepcopy(self.state) if worker.checkpoint is None else worker.checkpoint
        if worker.state == End.name:
            return
        at = self._begin(worker)
        while not isinstance(at, End):
            self.place = at.name
            if worker.mode in (Mode.CHECKPOINT, Mode.REPLAY):
                worker.at_border(lambda: savable(type(self), self.state))
            handler = self.handlers[type(at)]
            at = coroutines.complete(getattr(self, handler)(at), f"the handler `{handler}`")
            if not isinstance(at, End) and type(at) not in self.handlers:
                raise Misuse(f"`{handler}` returned {at!r}, which is neither `End` nor a state with a handler")

    def step(
        self,
        key: str,
        act: Callable[[], Any],
        *,
        unknown: Optional[Callable[[], Any]] = None,
        idempotent: bool = False,
    ) -> Any:
        """Does something to the world outside, at most once for this key: see `Worker.step`."""
        return self._connection().step(key, act, unknown=unknown, idempotent=idempotent)

    def input(self, key: str, read: Callable[[], Any]) -> Any:
        """Takes something in from the world, which is the same if it is asked for again after a crash: see `Worker.input`."""
        return self._connection().input(key, read)

    def sleep(self, key: str, seconds: float) -> None:
        """Waits for so long, crashes included: see `Worker.sleep`."""
        self._connection().sleep(key, seconds)

    def output(self, data: object) -> None:
        """Gives something out to the world, once no failure can undo it: see `Worker.output`."""
        self._connection().output(data)

    def publish(self, data: object) -> None:
        """Says something of this role to whoever asks: see `Worker.publish`."""
        self._connection().publish(data)

    def log(self, text: object) -> None:
        """Writes a line to the supervisor's log."""
        self._connection().log(text)

    def alive(self) -> None:
        """Says that the worker gets on, though it has no event to do: for roles with a `stall_timeout` and long steps."""
        self._connection().alive()

    def _connection(self) -> Worker:
        if self._worker is None:
            raise Misuse("the role has not started: call `play` first")
        return self._worker

    def _check_mode(self, runs_in: Mode) -> None:
        begins = {Mode.RESTART: 0, Mode.CHECKPOINT: 1, Mode.REPLAY: 1, Mode.STATELESS: 2}
        if begins[runs_in] > begins[Mode(self.mode)]:
            modes = f"for recovery mode `{self.mode}`, but the role runs in mode `{runs_in.value}`"
            raise Misuse(f"the generated code is {modes}; {_AGAIN}")

    def _begin(self, worker: Worker) -> State:
        for kind in self.handlers:
            if kind.name == worker.state:
                return kind(worker)
        raise Misuse(f"the generated code has no state `{worker.state}`, in which this process starts; {_AGAIN}")
