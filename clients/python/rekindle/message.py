"""Defines `Message`, which a role receives, the payload of an `on failure` branch, and helpers for names such as `trainer[3]`."""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from . import codecs
from .errors import PayloadError
from .worker.replay.decoding import decode_message

T = TypeVar("T", covariant=True)

_UNDECODED = object()


def family_of(role: str) -> str:
    """The family of a member such as `trainer[3]`, or the role itself."""
    return role.partition("[")[0]


def member_index(role: str) -> int | None:
    """The 3 of `trainer[3]`."""
    return int(role[role.index("[") + 1 : -1]) if role.endswith("]") else None


def names_several(name: str, families: Container[str]) -> bool:
    """Whether a receiver is a whole family, as `W` or `W[*]`, or a range such as `W[2..5]`."""
    return name in families or name.endswith("[*]") or ".." in name


class Message(Generic[T]):
    """A message from another role.

    Attributes:
        sender: The role that sent it.
        label: Its label in the protocol.
        item: For a reply that `ctx.dispatch` returns, the index of the item that it answers, from 0.
    """

    __slots__ = ("_encoded", "_payload", "_type", "item", "label", "sender")
    __match_args__ = ("label", "payload")

    def __init__(self, sender: str, label: str, content_type: str, body: codecs.Body, type: Any = None) -> None:
        self.sender = sender
        self.label = label
        self.item: int | None = None
        self._encoded = (content_type, body) if content_type else None
        self._type = type
        self._payload: Any = _UNDECODED

    @property
    def payload(self) -> T:
        """The payload, or None if the message has none.

        It is decoded on first use, so the type given to `receive` need not fit the labels whose payload is ignored.

        Raises:
            PayloadError: It does not match the type.
        """
        if self._payload is _UNDECODED:
            self._payload = self.decode(self._type.get(self.label) if isinstance(self._type, dict) else self._type)
        payload: T = self._payload
        return payload

    @property
    def index(self) -> int | None:
        """The sender's index in its family, from 1."""
        return member_index(self.sender)

    def decode(self, type: Any) -> Any:
        """Returns the payload decoded by another annotation than the one given to `receive`."""
        if self._encoded is None:
            return None
        try:
            if type is None:
                return codecs.decode(*self._encoded)
            return decode_message(f"the message `{self.label}`", *self._encoded, type)
        except PayloadError as error:
            raise PayloadError(f"the payload of `{self.label}` from `{self.sender}` does not decode: {error}") from None

    def __getstate__(self) -> tuple[None, dict[str, Any]]:
        """A body in shared memory cannot be pickled or copied as it is."""
        state = {name: getattr(self, name) for name in Message.__slots__}
        if self._encoded is not None and not isinstance(self._encoded[1], bytes):
            state["_encoded"] = (self._encoded[0], bytearray(self._encoded[1]))
        return None, state

    def __repr__(self) -> str:
        return f"Message(sender={self.sender!r}, label={self.label!r})"


@dataclass(frozen=True)
class FailedMessage:
    """The message that a role was handling when it failed.

    Attributes:
        number: Its place among the sender's messages to that role, from 1.
        omitted: The payload exceeded 1 MiB, so `payload` is None.
        encoded: How a payload that is not JSON arrives. It is None once `payload` has been decoded from it.
    """

    sender: str
    label: str
    payload: Any
    number: int = 0
    omitted: bool = False
    encoded: dict[str, str] | None = field(default=None, repr=False)

    def __post_init__(self) -> None:
        if self.encoded is not None:
            from base64 import b64decode

            body = b64decode(self.encoded["base64"])
            object.__setattr__(self, "payload", codecs.decode(self.encoded["content_type"], body, None))
            object.__setattr__(self, "encoded", None)


@dataclass(frozen=True)
class Failure:
    """The payload of an `on failure` branch."""

    role: str
    error: str
    attempts: int
    message: FailedMessage | None
