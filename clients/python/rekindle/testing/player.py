"""One role of one session through all its instances, and the frames that wait for its turn."""

from __future__ import annotations

from collections import deque

from ..worker.host import Host
from ..worker.replay.scope import current_run
from ..worker.transport import Header, introspection
from .cluster import Frame

# Nothing is recorded for these frames, so a crash after one equals a crash before it.
_NOT_EVENTS = frozenset(
    "restore adopt start run due credit abort complete stream log idle done failed cancelled aborted".split()
    + "withdraw publish label reply callback expect unread straggling memo drawn late undid".split()
)
_EVENTS = {
    "send": "sent `{label}` to `{to}`",
    "output": "emitted an output",
    "checkpoint": "saved a checkpoint",
    "message": "received `{label}` from `{from}`",
    "result": "finished step `{name}`",
    "child": "learned that the child `{id}` is {status}",
    "fired": "woke from a sleep",
    "signal": "received the signal `{name}`",
    "cancel": "was cancelled",
}


class _Fields(dict[str, object]):
    def __missing__(self, key: str) -> str:
        return "?"


class Player:
    """`name` is the role, after the session's id and a slash if that is a child session."""

    def __init__(self, name: str, family: str, host: Host) -> None:
        self.name = name
        self.family = family
        """The same for all players that run one function."""
        self.host = host
        self.app = host.app
        """The app or workflow that its session runs."""
        self.inbox: deque[Frame] = deque()
        self.outbox: deque[Frame] = deque()
        self.events: list[str] = []
        self.has_started = False
        self.exception: BaseException | None = None
        self.begin(0)

    def begin(self, instance: int) -> None:
        """Switches to a new instance."""
        self.instance = instance
        self.requests: dict[int, Header] = {}
        """Those that the cluster has not answered."""
        self.seen = 0
        """Frames that the cluster has written to the instance."""
        self.has_reported_idle = False

    def note_received(self, header: Header) -> None:
        """Accounts for a frame from the cluster."""
        self.has_started |= header["type"] == "start"
        self.has_reported_idle = False
        if header["type"] not in _NOT_EVENTS:
            self._note(self.requests.pop(header.get("request", -1), {}) | header)

    def note_sent(self, header: Header) -> None:
        """Accounts for a frame to the cluster."""
        self.has_reported_idle = False
        if header["type"] in ("cancelled", "done"):
            self.requests.clear()
        if header["type"] in _NOT_EVENTS:
            return
        if "request" in header:
            self.requests[header["request"]] = header | ({"name": "callback"} if header.get("callback") else {})
        else:
            self._note(header)

    def _note(self, header: Header) -> None:
        self.events.append(_EVENTS.get(header["type"], "{type}").format_map(_Fields(header)))

    def is_blocked(self) -> bool:
        """Whether only a frame from the cluster can make the role do anything."""
        instance = self.host.instances.get(self.instance)
        if instance is None:
            return True
        return instance.is_blocked() and instance.run not in introspection.with_timers(self.host.loop, current_run)

    def is_alive(self) -> bool:
        """Whether its current instance exists."""
        return self.instance in self.host.instances

    def describe_waits(self) -> str:
        """Completes "it waits for"."""
        waits = list(map(_describe_request, self.requests.values()))
        instance = self.host.instances.get(self.instance)
        if instance is not None and instance.run in introspection.with_timers(self.host.loop, current_run):
            waits.append("a timer of asyncio, which is neither durable nor skipped (use `ctx.sleep`)")
        return " and ".join(waits) or "something outside the session"


def _describe_request(header: Header) -> str:
    if header["type"] == "receive":
        return f"a message from `{header['from']}`" if header.get("from") else "a message"
    if header["type"] == "listen":
        return f"the signal `{header['name']}`"
    if header["type"] == "sleep":
        return "a timer"
    return f"{header['type']} `{header['name']}`" if "name" in header else f"the answer to `{header['type']}`"
