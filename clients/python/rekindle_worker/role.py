"""Roles as classes: a handler for each message, and a state that is saved at borders by itself."""

import copy
import inspect
from typing import Any, Callable, Final, Optional, TypeVar, final

from . import coroutines
from .errors import Misuse, NotSendable
from .undoing import Undoing, Undone
from .worker import Message, Mode, Worker

__all__ = ["DONE", "Role", "on"]

_Handler = TypeVar("_Handler", bound=Callable[..., Any])
# Label and sender; `None` is any sender.
_Event = tuple[str, Optional[str]]
_MARK = "_rekindle_events"
# What is saved of a role whose steps can be undone: its state, and the mark of that.
_STATE, _SETTLED = "rekindle:state", "rekindle:settled"


@final
class _Done:
    def __repr__(self) -> str:
        return "DONE"


DONE: Final = _Done()
"""What a handler returns when the role has done its last event."""


def on(label: str, from_: Optional[str] = None) -> Callable[[_Handler], _Handler]:
    """Marks the method of a `Role` that handles the messages of this label: those of one peer, or of all that have no
    handler of their own.

    It is called with the payload, or with nothing if it takes nothing. It may be an `async def`.
    """
    if not isinstance(label, str):
        raise Misuse('`on` takes the label of a message: @on("order")')

    def mark(method: _Handler) -> _Handler:
        coroutines.refuse_generator(method, f"the handler of `{label}`")
        setattr(method, _MARK, (*getattr(method, _MARK, ()), (label, from_)))
        return method

    return mark


class Role:
    """Plays a role of a protocol, round by round. `Shop.play()` is the whole program of a class `Shop`.

    Before each round the role asks whether to save its `state`, and after a crash it goes on with the one that was saved. A
    round is one message with its handler, unless the class says otherwise in `round`. What the handlers of later rounds need
    to know belongs in `state`: other attributes are lost in a crash.

    An exception ends the program, with a traceback in the supervisor's log. That is a failure like any other: Rekindle
    starts the role again.
    """

    state: Any = None
    """What the role knows: JSON data, tuples, and subclasses of these such as `Counter`, which keep their types. The class
    gives what the role begins with."""

    message: Message
    """The message that is being handled."""

    _handlers: dict[_Event, str] = {}
    # The coroutines that `handle` has left for an `async def round` to await.
    _handed_over: tuple[Any, ...] = ()

    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self.send = worker.send
        self.receive = worker.receive
        self.step = worker.step
        self.input = worker.input
        self.sleep = worker.sleep
        self.output = worker.output
        self.publish = worker.publish
        self.log = worker.log
        self.alive = worker.alive
        self._settled: Any = None
        saved = worker.checkpoint
        if isinstance(saved, dict) and _SETTLED in saved:
            saved, self._settled = saved[_STATE], saved[_SETTLED]
        self.state = copy.deepcopy(type(self).state) if saved is None else saved
        self._undoing: Optional[Undoing] = None

    def __init_subclass__(cls, **others: Any) -> None:
        super().__init_subclass__(**others)
        cls._handlers = dict(cls._handlers)
        own: dict[_Event, str] = {}
        for name, method in vars(cls).items():
            for event in getattr(method, _MARK, ()):
                if event in own:
                    raise Misuse(
                        f"{cls.__name__} handles {_text(event)} twice, in `{own[event]}` and `{name}`; remove one"
                    )
                own[event] = name
        cls._handlers.update(own)

    @classmethod
    def play(cls, worker: Optional[Worker] = None) -> None:
        """Plays the role to its end. Without a worker it is the one that this process was started as."""
        if worker is None:
            worker = Worker.start()
        role = cls(worker)
        if cls.undo is not Role.undo:
            role._read_undoable()
        if worker.state == "end":
            role._settle(at_end=True)
            return
        if worker.mode is Mode.STATELESS and worker.base > 0:
            role._complete(role.resume, "`resume`")
        while True:
            worker.at_border(role._state_to_save)
            if role._complete(role.round, "`round`") is DONE:
                role._settle(at_end=True)
                return

    def round(self) -> object:
        """What the role does from one border of the protocol to the next; `DONE` if that was the last.

        By itself it waits for a message and handles it. A role that acts first says here what it does.
        """
        return self.handle(self.receive())

    def handle(self, message: Message) -> object:
        """Gives a message to its handler, and what the handler returns."""
        name = self._handlers.get((message.label, message.from_)) or self._handlers.get((message.label, None))
        if name is None:
            way_out = f'write one: @on("{message.label}", from_="{message.from_}")'
            raise Misuse(f"{type(self).__name__} has no handler for `{message.label}` from {message.from_}; {way_out}")
        handler = getattr(self, name)
        self.message = message
        result = handler(message.payload) if inspect.signature(handler).parameters else handler()
        if inspect.iscoroutine(result) and coroutines.loop_is_running():
            self._handed_over = (*self._handed_over, result)
            return result
        return coroutines.complete(result, f"the handler `{name}`")

    def _complete(self, method: Callable[[], object], what: str) -> object:
        result = coroutines.complete(method(), what)
        handed_over, self._handed_over = self._handed_over, ()
        for handler in handed_over:
            if inspect.getcoroutinestate(handler) == inspect.CORO_CREATED:
                handler.close()
                raise Misuse(f"the async handler `{handler.__name__}` was never run; write `await self.handle(message)`")
        return result

    def undoable(
        self,
        key: str,
        act: Callable[[], Any],
        *,
        about: object = None,
        unknown: Optional[Callable[[], Any]] = None,
        idempotent: bool = False,
    ) -> Any:
        """As `step`, for what `undo` can undo: it is called if a failure has undone what led to this step, and the role does not come to
        it again when it has done as much as then. `about` says what there is to undo."""
        if self._undoing is None:
            raise Misuse(f"cannot undo `{key}`: write a method `undo` in {type(self).__name__}; start with `play`")
        return self._undoing.step(key, act, about=about, unknown=unknown, idempotent=idempotent)

    def undo(self, step: Undone) -> object:
        """Undoes a step that was done with `undoable`."""
        raise NotImplementedError

    def _read_undoable(self) -> None:
        worker = self.worker
        if worker.mode is Mode.STATELESS or (worker.base > 0 and worker.checkpoint is None):
            raise Misuse(
                f"{type(self).__name__} needs checkpoints to compensate steps: give it recovery mode `checkpoint`, "
                "without `fresh_at_borders`"
            )
        self._undoing = Undoing(worker, self.undo, self._settled)

    def _settle(self, *, at_end: bool = False) -> None:
        if self._undoing is not None:
            self._settled = self._undoing.settle(at_end=at_end)

    def resume(self) -> None:
        """Only for recovery mode `stateless`, where a process may begin in the middle of a round: does what is left of the
        round. `worker.next` says where it is.

        By itself it does nothing, which is right where the role only waits for messages that have handlers.
        """
        sends = [event for event in self.worker.next if "!" in event]
        if sends or type(self).round is not Role.round:
            raise Misuse(
                f"{type(self).__name__} begins in the middle of a round, where {' or '.join(self.worker.next)} comes next; "
                "finish the round in a method `resume`, or give the role another recovery mode in the deployment file"
            )

    def _state_to_save(self) -> object:
        self._settle()
        state = savable(type(self), self.state)
        return state if self._undoing is None else {_STATE: state, _SETTLED: self._settled}


def savable(role: type[Any], state: object) -> object:
    """The state of a role, if the next process would be given the same."""
    if state is None and role.state is not None:
        fault = "None would be restored as the class's initial state; wrap it in a dict or list"
        raise NotSendable(f"the state of {role.__name__} cannot be saved as it is: {fault}")
    return state


def _text(event: _Event) -> str:
    label, from_ = event
    return f"`{label}`" if from_ is None else f"`{label}` from {from_}"
