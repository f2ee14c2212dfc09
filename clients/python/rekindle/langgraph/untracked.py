"""Keeps the unrecordable values of `UntrackedValue` channels, such as connections, out of the journal. Using a lost one raises."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NoReturn

from langgraph.channels import UntrackedValue
from langgraph.types import Send

from ..ai import steps
from ..codecs import exact
from ..errors import PayloadError, UsageError
from .values import Writes

_TAG = "$rekindle_untracked"


def _problem(channel: str) -> str:
    return (
        f"the value of the untracked channel `{channel}` cannot be saved, so it is lost after a wait or a crash: "
        "pass it in the graph's `context`"
    )


class _Lost:
    """Stands for such a value after a replay. Any use of it raises `UsageError`."""

    def __init__(self, channel: str) -> None:
        self._channel = channel

    def _refuse(self, *_args: Any, **_kwargs: Any) -> NoReturn:
        raise UsageError(_problem(self._channel))

    def __getattr__(self, name: str) -> NoReturn:
        # Libraries probe any object for private attributes.
        if name.startswith("_"):
            raise AttributeError(name)
        self._refuse()

    __bool__ = __str__ = __call__ = __len__ = __iter__ = __next__ = __aiter__ = __getitem__ = __setitem__ = _refuse
    __enter__ = __exit__ = __aenter__ = __aexit__ = _refuse


class Untracked:
    """Passes them from a node's step to the role, around the journal."""

    def __init__(self, channels: Mapping[str, object]) -> None:
        self._channels = {name for name, channel in channels.items() if isinstance(channel, UntrackedValue)}
        self._values: list[Any] = []

    def withhold(self, writes: Writes) -> Writes:
        """Replaces them with placeholders."""

        def replace(channel: str, value: Any) -> Any:
            try:
                exact.encode(value)
            except (PayloadError, UsageError):
                steps.warn(_problem(channel))
                self._values.append(value)
                return {_TAG: len(self._values) - 1}
            return value

        return self._map(writes, replace)

    def restore(self, writes: Writes) -> Writes:
        """The inverse of `withhold`, if that ran in this process."""

        def replace(channel: str, value: Any) -> Any:
            if not (isinstance(value, dict) and _TAG in value):
                return value
            return self._values[value[_TAG]] if self._values else _Lost(channel)

        return self._map(writes, replace)

    def without(self, writes: Writes) -> Writes:
        """The writes that a checkpointer may store."""
        return [(channel, value) for channel, value in writes if channel not in self._channels]

    def hide(self, state: Any) -> Any:
        """The state without untracked values. Serializing one, such as a generator, could consume it."""
        return dict(self.without(list(state.items()))) if self._channels and isinstance(state, dict) else state

    def _map(self, writes: Writes, replace: Callable[[str, Any], Any]) -> Writes:
        def visit(channel: str, value: Any) -> Any:
            if isinstance(value, Send) and isinstance(value.arg, dict):
                return Send(value.node, {key: visit(key, it) for key, it in value.arg.items()}, timeout=value.timeout)
            return replace(channel, value) if channel in self._channels else value

        return [(channel, visit(channel, value)) for channel, value in writes] if self._channels else writes
