"""Defines `Codec`, which converts one custom type to values that the SDK's encodings support, and back."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from ...errors import PayloadError
from ..envelope import Encoded, join

Conversion = Callable[[Any], Any]
Snapshot = tuple[Any, Conversion]
"""A copy of a value, and a function whose results for the two have the same exact encoding only while they are equal."""


class Codec(NamedTuple):
    """`encode` and `decode` serve the exact encoding, which records `name`."""

    name: str
    encode: Conversion
    decode: Conversion
    plain: tuple[Conversion, Conversion] | None = None
    """The same pair for the plain encoding. Only mutable types of libraries have one."""
    assign: Callable[[Any, Any], None] | None = None
    """Makes an object equal to another, to repeat what a step did to its argument."""
    contents: Conversion | None = None
    """Replaces `encode` in a comparison, if equal values may have different encodings."""
    snapshot: Callable[[Any], Snapshot | None] | None = None
    """Returns None if encoding the value twice is the only way to notice a change, or the faster one."""

    @property
    def is_registered(self) -> bool:
        """Whether it is the app's own."""
        return ":" in self.name

    def varies(self, value: Any, state: Any, serialise: Callable[[Any], Encoded]) -> bool:
        """Whether a second encoding differs from `state`, as with a random nonce. No digest can then stand for the value."""
        try:
            return self.is_registered and join(serialise(state)) != join(serialise(self.encode(value)))
        except PayloadError:
            return False

    def for_subclass(self, cls: type) -> Codec:
        """Returns a codec that refuses to record a value which would come back as another class."""

        def encode(value: Any) -> Any:
            if type(self.decode(self.encode(value))) is not cls:
                raise PayloadError(f"the codec of `{self.name}` does not restore `{cls.__qualname__}`: register another")
            return self.encode(value)

        return self._replace(encode=encode)


def reinitialise(target: Any, source: Any) -> None:
    """An `assign` for classes whose constructor takes an instance."""
    target.__init__(source)
