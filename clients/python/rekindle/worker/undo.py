"""Stores a compensation's function and arguments with the outcome of its step, so that it can run even if the role never replays that step.

The content type gains `;undo=N`, and the last N bytes of the body are the description. Stored descriptions name
`LocalFunction` by this module's path, so the module cannot move.
"""

from __future__ import annotations

import inspect
import marshal
from dataclasses import dataclass
from importlib import import_module
from importlib.util import MAGIC_NUMBER
from types import CellType, FunctionType
from typing import Any

from .. import codecs
from ..codecs import Body, Encoded, exact
from ..errors import PayloadError

MARK = ";undo="
INCOMPLETE_MARK = ";arguments="
"""Replaces `MARK` if the description lacks values, so that only the role that replays the step can use it."""
_MAX_BYTES = 1 << 20


@dataclass
class LocalFunction:
    """A lambda or nested function in the journals and checkpoints of release 0.3."""

    module: str
    magic: bytes
    code: bytes
    defaults: tuple[Any, ...] | None
    keyword_defaults: dict[str, Any] | None
    cells: list[Any]

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Calls the function."""
        return self._build()(*args, **kwargs)

    @property
    def __signature__(self) -> inspect.Signature:
        return inspect.signature(self._build())

    def _build(self) -> FunctionType:
        if self.magic != MAGIC_NUMBER:
            raise PayloadError(
                "a compensation that is a local function was recorded by another version of Python; "
                "let the session finish under that version"
            )
        cells = tuple(map(CellType, self.cells))
        function = FunctionType(marshal.loads(self.code), vars(import_module(self.module)), None, self.defaults, cells)
        function.__kwdefaults__ = self.keyword_defaults
        return function


def attach_encoded(outcome: Encoded, encoded: Encoded, mark: str = MARK) -> Encoded:
    """Adds a compensation's encoded function, arguments and keywords to an outcome.

    Raises:
        PayloadError: They are too large.
    """
    content_type, body = codecs.join(codecs.check_size(encoded, "it", _MAX_BYTES))
    description = content_type.encode() + b"\n" + body
    return f"{outcome[0]}{mark}{len(description)}", [*outcome[1], description]


def detach(content_type: str, body: Body) -> tuple[str, Body, Body]:
    """Returns the content type and body without the description, and the description."""
    inner, _, length = content_type.partition(MARK if MARK in content_type else INCOMPLETE_MARK)
    if not length or length == "0":
        return inner, body, b""
    return inner, body[: -int(length)], body[-int(length) :]


def decode(description: Body) -> tuple[Any, tuple[Any, ...], dict[str, Any]]:
    """Returns the function, the arguments and the keywords."""
    content_type, _, body = bytes(description).partition(b"\n")
    function, arguments, keywords = exact.decode(content_type.decode(), body)
    return function, arguments, keywords
