"""Steps that the cluster performs: a signal to another session, or the cancellation of a child."""

from __future__ import annotations

import json
from typing import Any, NamedTuple

from ...codecs import Body
from ...errors import InvalidRequest, QueueFull, UnknownSession

REFUSAL = "application/vnd.rekindle.refusal+json"
_ERRORS = {error.code: error for error in (QueueFull, UnknownSession)}


class Post(NamedTuple):
    """Without a name, it cancels the child `session`."""

    session: str
    name: str | None = None
    role: str | None = None
    content_type: str = ""
    body: bytes = b""

    def field(self) -> str:
        """Its part of the `call` in a `step` frame."""
        return ',"post":' + json.dumps(dict(zip(self._fields[:-1], self, strict=False)))


def post(session: str, payload: Any = None) -> None:
    """Never runs. It names the arguments of the step, which a mock receives."""


def decode_refusal(body: Body) -> tuple[Exception, bool]:
    """Returns the error, and whether the step is attempted again."""
    refusal = json.loads(bytes(body))
    return _ERRORS.get(refusal["code"], InvalidRequest)(refusal["message"]), refusal["retry"]
