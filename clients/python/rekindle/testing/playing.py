"""Lets a test play a role in place of another service or a client: checks and encodes its payloads and choices, and collects its messages.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .. import codecs
from ..errors import UsageError
from ..message import Message
from ..worker.transport import Header
from .cluster import Cluster

Play = Mapping[str, Mapping[str, Any] | None] | Iterable[str] | None
Choices = Mapping[str, str | Sequence[str]] | None

MAX_RUNS = 100
MAX_ROUNDS = 2


@dataclass(frozen=True)
class Cast:
    """The options `play`, `choices` and `explore`."""

    payloads: dict[str, dict[str, Any]] = field(default_factory=dict)
    """A value or a function, by role and label."""
    choices: dict[str, list[str]] = field(default_factory=dict)
    bounds: dict[str, int] | None = None
    """Set for a search."""

    @classmethod
    def of(cls, play: Play, choices: Choices, explore: bool, max_runs: int, max_rounds: int) -> Cast:
        """Checks the options.

        Raises:
            UsageError: One has the wrong form.
        """
        bounds = {"max_runs": max_runs, "max_rounds": max_rounds}
        for name, bound in bounds.items():
            if type(bound) is not int or bound < 1:
                raise UsageError(f"`{name}` must be an integer of at least 1, but is {bound!r}")
        return cls(_payloads(play), _choices(choices), bounds if explore else None)

    def __bool__(self) -> bool:
        return bool(self.payloads or self.choices or self.bounds)

    def send(self, cluster: Cluster) -> Header:
        """Sends the payloads, and returns the fields of the request `search`."""
        for role, payloads in self.payloads.items():
            for label, payload in payloads.items():
                content_type, body = ("", b"") if callable(payload) else _encode(role, label, payload)
                fields = {"role": role, "label": label, "is_computed": callable(payload)}
                cluster.request("payload", body, content_type=content_type, **fields)
        return {"play": list(self.payloads), "choices": self.choices, "explore": self.bounds}

    def compute(self, cluster: Cluster, role: str, label: str, inbox: Inbox) -> None:
        """Answers the directive `compute`."""
        function: Callable[[list[Message[Any]]], Any] = self.payloads[role][label]
        received = next(iter(inbox.take().values()), [])
        content_type, body = _encode(role, label, function(received))
        cluster.request("computed", body, content_type=content_type)


class Inbox:
    """Collects the directives `received`, which precede a `compute` or an `outcome`."""

    def __init__(self) -> None:
        self._messages: dict[str, list[Message[Any]]] = {}

    def add(self, header: Header, body: bytes) -> None:
        """Adds one."""
        message: Message[Any] = Message(header["sender"], header["label"], header["content_type"], body)
        self._messages.setdefault(header["role"], []).append(message)

    def take(self) -> dict[str, list[Message[Any]]]:
        """Removes the messages, and returns them by their receivers."""
        messages, self._messages = self._messages, {}
        return messages


def _encode(role: str, label: str, payload: object) -> tuple[str, bytes]:
    return codecs.join(codecs.check_size(codecs.encode(payload), f"the payload of `{label}` from `{role}`"))


def _payloads(play: object) -> dict[str, dict[str, Any]]:
    if isinstance(play, str):
        play = [play]
    if isinstance(play, Iterable) and not isinstance(play, Mapping):
        names = list(play)
        play = dict.fromkeys(names) if all(isinstance(name, str) for name in names) else names
    if not (play is None or isinstance(play, Mapping)):
        raise UsageError(f'`play` must be like {{"bank": {{"paid": receipt}}}} or ["bank"], but is {play!r}')
    for role, payloads in (play or {}).items():
        if not (payloads is None or isinstance(payloads, Mapping)):
            raise UsageError(
                f"`play` gives `{role}` {payloads!r}, but it needs a dict of payloads by label\n"
                f'hint: to select a branch, pass `choices={{"{role}": [LABEL]}}`'
            )
        for label, payload in (payloads or {}).items():
            if callable(payload):
                _check_function(role, label, payload)
    return {role: dict(payloads or {}) for role, payloads in (play or {}).items()}


def _check_function(role: str, label: str, function: Callable[..., Any]) -> None:
    problem = (
        f"the function for `{label}` from `{role}` must not be async, "
        "and must take the list of messages that the role has received"
    )
    if inspect.iscoroutinefunction(function):
        raise UsageError(problem)
    try:
        inspect.signature(function).bind([])
    except TypeError:
        raise UsageError(problem) from None
    except ValueError:
        pass  # A builtin may have no signature.


def _choices(choices: object) -> dict[str, list[str]]:
    if choices is None:
        return {}
    if isinstance(choices, Mapping):
        lists = {role: [labels] if isinstance(labels, str) else labels for role, labels in choices.items()}
        if all(isinstance(it, list | tuple) and all(isinstance(label, str) for label in it) for it in lists.values()):
            return {role: list(labels) for role, labels in lists.items()}
    raise UsageError(f'`choices` must be like {{"bank": ["held", "paid"]}}, but is {choices!r}; `play` takes the payloads')
