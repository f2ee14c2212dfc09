"""Saves a round trip: lets a role continue after a step without waiting for the agent's `result` frame, if the agent has announced that
answer. This covers recorded outcomes in a replay, and the success of a quick step.

The step must be the role's only request, so that no other answer can come first.

Continuing before `result` needs a step of at most 2 ms, which bounds the time in which a stop can miss that step, and a
role that has set no timer of asyncio. Concurrent steps, voting roles, spread sessions and hosted apps with secrets do
not run ahead. The test kits use only forecasts. So do TypeScript and Rust, which queue their frames: with an early
result, a crash in the role could lose `complete`.

A read-only step keeps its `run`. That frame orders the step against a cancellation, takes its place under `max_steps`,
and carries the grant with which a model call outlasts its connection.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ... import codecs
from ...codecs import Body, Encoded
from ..replay.scope import current_run
from ..transport import Header, introspection, real_time

if TYPE_CHECKING:
    from ..replay.mailbox import Delivery
    from .call import Call

# A foreseen step does not yield. After this time, a round trip lets other roles and the timeouts of their steps run.
_FORECAST_SECONDS = 0.02
_MAX_EARLY_BYTES = 32 << 10
# Bounds how far the role's clock falls behind the agent's. A slower step would gain little.
_MAX_EARLY_SECONDS = 0.05
# A stop must hit the running step, and not the effect after it. One that has followed `run` may be unread until now.
_MAX_UNREAD_STOP_SECONDS = 0.002


class Forecast:
    """The recorded outcomes of the next steps."""

    def __init__(self, header: Header, body: Body) -> None:
        self._after: int = header["after"]
        self._steps: deque[Header] = deque(header["steps"])
        self._results = memoryview(body)
        self._expires: float | None = None

    def take(self, call: Call, signature: dict[str, Any]) -> Delivery | None:
        """Returns the answer to the request that is about to be sent. After any other request, the forecast is void."""
        run = call.run
        if not self._steps or run.link.last_request != self._after or run.tasks.running or run.has_requests():
            return None
        if not run.records_timers and run.crossings.awaits_marker():
            return None
        step = self._steps.popleft()
        recorded = step["key"], step["version"], step["arguments"], step["code"]
        if recorded != (call.key, signature["version"], signature["arguments"], signature.get("code")):
            return None
        now = real_time.monotonic()
        self._expires = self._expires or now + _FORECAST_SECONDS
        if now > self._expires or introspection.must_yield(run.loop, current_run):
            return None
        self._after += 1
        result, self._results = bytes(self._results[: step["length"]]), self._results[step["length"] :]
        return step | {"request": self._after, "outcome": "ok"}, result


@dataclass(slots=True)
class Early:
    """The permission of a `run` frame to continue with a success."""

    now_ms: int
    requested: float
    granted: float

    def answer(self, call: Call, request: int, result: Encoded) -> Delivery | None:
        """Returns None if the role has to wait for the agent all the same."""
        run, now = call.run, real_time.monotonic()
        if now - self.requested > _MAX_EARLY_SECONDS or codecs.size(result) > _MAX_EARLY_BYTES:
            return None
        if run.rules.settles_calls and now - self.granted > _MAX_UNREAD_STOP_SECONDS:
            return None
        if run.tasks.has_set_timer and (run.records_timers or run.rules.records_timeouts):
            return None
        if run.link.last_request != request or run.tasks.running or call.answer.done():
            return None
        now_ms = self.now_ms + int((now - self.granted) * 1000)
        header = {"request": request, "outcome": "ok", "content_type": result[0], "now": now_ms, "early": True}
        return header, b"".join(result[1])
