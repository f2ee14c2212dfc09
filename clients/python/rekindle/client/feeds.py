"""The client's calls that return a stream of values, such as a session's outputs or logs.

Each feed updates its request as it reads, so that a retry continues where the last attempt ended.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Generic, TypeVar

from . import apps_pb2 as pb
from . import messages
from .models import LogLine, StreamEvent

T = TypeVar("T")


class Feed(Generic[T]):
    """A resumable streaming call."""

    method: str
    request: Any

    def read(self, reply: Any) -> Iterator[T]:
        """Yields the items of one reply."""
        raise NotImplementedError


class Outputs(Feed[Any]):
    """The outputs of a role."""

    method = "Outputs"

    def __init__(self, id: str, role: str | None, annotation: Any, follow: bool, after: int) -> None:
        self.request = pb.AppOutputsRequest(id=id, role=role, after=after, follow=follow)
        self._annotation = annotation

    def read(self, reply: pb.AppOutput) -> Iterator[Any]:
        """Yields the value."""
        if reply.number > self.request.after:
            self.request.after = reply.number
            yield messages.value(reply.payload, self._annotation)


class Stream(Feed[StreamEvent]):
    """Provisional output."""

    method = "Stream"

    def __init__(self, id: str, role: str | None, annotation: Any, children: bool = False) -> None:
        self.request = pb.AppStreamRequest(id=id, role=role, children=children)
        self._annotation = annotation
        self._lengths: dict[tuple[str, str, str], int] = {}

    def read(self, reply: pb.AppStreamEvent) -> Iterator[StreamEvent]:
        """Yields the event.

        A value that replaces earlier ones, as after a change of leader, follows their retraction.
        """
        self.request.after = reply.cursor
        scope = (reply.session, reply.role, reply.scope)
        place = (reply.role, reply.scope, reply.index, reply.session or None)
        if reply.index < self._lengths.get(scope, 0):
            self._lengths[scope] = reply.index
            yield StreamEvent(None, True, *place)
        if not reply.retracted:
            self._lengths[scope] = reply.index + 1
            yield StreamEvent(messages.value(reply.payload, self._annotation), False, *place)


class Logs(Feed[LogLine]):
    """The log of a session."""

    method = "Logs"

    def __init__(self, id: str, follow: bool) -> None:
        self.request = pb.AppLogsRequest(id=id, follow=follow)

    def read(self, reply: pb.AppLogLine) -> Iterator[LogLine]:
        """Yields the line."""
        self.request.after = reply.number
        yield LogLine(messages.moment(reply.time_ms), reply.role, reply.level, reply.text)
