"""Hosts the roles of one test run in this process, on the real worker runtime. The `rekindle` binary injects the
crashes.
"""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Sequence

from ..app import App
from ..codecs.envelope import Part
from ..message import family_of
from ..worker.host import Host
from ..worker.instance import Instance
from ..worker.loading import Loader
from ..worker.replay.observation import FAILURE_LOGGER
from ..worker.replay.scope import current_run
from ..worker.stopping import stragglers
from ..worker.transport import Header, introspection
from ..worker.transport.lease import Lease
from . import children
from .cluster import Cluster, Frame
from .plan import Plan, step_loop
from .playing import Inbox
from .timers import Timers

_ABORT_POLL_INTERVAL = 0.001
_SETTLE_ITERATIONS = 1000
_POLLS_PER_TURN = 200
_POLLS_BEFORE_SKIP = 500
_POLLS_BEFORE_DEADLOCK = 10_000
_TIMER = "a timer of asyncio, which is not durable (use `ctx.sleep`)"

# A test provokes failures, and reports those that matter. Without a handler, Python would print each one.
logging.getLogger(FAILURE_LOGGER).addHandler(logging.NullHandler())


def background_polls() -> dict[str, int]:
    """How long a role with a background task delays the end of its turn, a skip of time, and the report of a deadlock."""
    return {"turn": _POLLS_PER_TURN, "skip": _POLLS_BEFORE_SKIP, "deadlock": _POLLS_BEFORE_DEADLOCK}


class Session:
    """Follows the directives between `begin` and `end`."""

    def __init__(self, plan: Plan, cluster: Cluster, loop: asyncio.AbstractEventLoop) -> None:
        self.exceptions: dict[str, BaseException] = {}
        """The last one of each role."""
        self.warnings: list[str] = []
        """Those that the roles have written to the session's log."""
        self._plan = plan
        self._cluster = cluster
        self._loop = loop
        self._timers = Timers(loop)
        self._hosts = {app: self._create_host(app) for app in plan.deployed}
        self._inbox = Inbox()
        self._instances: dict[int, tuple[Host, str]] = {}
        """The host and the role of each instance that has not crashed."""
        self._outbox: list[Frame] = []
        self._woken: asyncio.Future[None] | None = None

    async def run(self) -> None:
        """Hosts the roles until the run ends."""
        try:
            while (frame := self._cluster.read()).header["type"] != "end":
                await self._follow(frame)
        finally:
            for host in self._hosts.values():
                for id in list(host.instances):
                    await self._abort(host, id)
                host.resources.close()

    async def _follow(self, frame: Frame) -> None:
        id, header, body = frame
        kind = header["type"]
        if id:
            self._instances[id][0].receive(id, header, body)
        elif kind == "launched":
            self._instances[header["instance"]] = (self._hosts[self._owner(header)], header["role"])
        elif kind == "received":
            self._inbox.add(header, body)
        elif kind == "compute":
            self._plan.cast.compute(self._cluster, header["role"], header["label"], self._inbox)
        elif kind == "save":
            self._instances[header["instance"]][0].receive(header["instance"], {"type": "due"}, b"")
        elif kind == "advanced":
            self._timers.advance(header["elapsed_ms"])
        elif kind == "undo":
            stragglers.direct(header)
        elif kind == "crash" and header["instance"] in self._instances:
            host, _ = self._instances[header["instance"]]
            await self._abort(host, header["instance"])
            host.resources.has_injected_crash = True
        elif kind == "poll":
            self._cluster.request("polled", **await self._poll(header["instances"], header["wait_ms"] / 1000))

    def _owner(self, launched: Header) -> App:
        """Among the services of an app, the one with the role's code."""
        role, workflow = family_of(launched["role"].rpartition("/")[2]), launched.get("workflow")
        apps = [app for app in reversed(self._hosts) if app.name == launched["app"]]
        return next((app for app in apps if role in app.workflows.get(workflow or "", app).roles), apps[0])

    async def _poll(self, instances: list[int], wait_seconds: float) -> Header:
        if wait_seconds and not self._outbox:
            await self._pause(wait_seconds)
        await self._settle()
        frames, self._outbox = self._outbox, []
        for frame in frames:
            self._cluster.send(frame)
        refusal = self._plan.mocks.refusal
        return {"states": [self._state(id) for id in instances], "refusal": None if refusal is None else str(refusal), "timers": self._describe_timers()}

    def _describe_timers(self) -> Header:
        timeout_ms = self._timers.next_ms(is_sleep=False)
        instances = (instance for host in self._hosts.values() for instance in host.instances.values())
        is_quiet = timeout_ms is not None and all(it.is_blocked() and self._timers.are_simulated(it.run) for it in instances)
        return {"timeout_ms": timeout_ms, "sleep_ms": self._timers.next_ms(is_sleep=True), "is_quiet": is_quiet}

    def _state(self, id: int) -> object:
        instance = self._instances[id][0].instances.get(id) if id in self._instances else None
        if instance is None:
            return "gone"
        if instance.run in introspection.with_timers(self._loop, current_run):
            return {"busy": _TIMER}
        return "blocked" if instance.is_blocked() else {"busy": None}

    def _create_host(self, app: App) -> Host:
        host = Host(app, self._loop, self._on_write)
        host.on_exception = self._on_exception
        host.resources.mocks = self._plan.mocks
        host.resources.on_timer = self._timers.add
        host.loader = Loader(app.load_hooks, self._loop, host.context, self._plan.state, step_loop.get())
        if (loop := step_loop.get()) is not None:
            host.resources.lease = Lease(0, 0, loop)
        return host

    def _on_write(self, id: int, header: str, parts: Sequence[Part]) -> None:
        frame = Frame(id, json.loads(header), b"".join(parts))
        if id not in self._instances:
            if frame.header["type"] in ("late", "undid"):
                # The instance counts as crashed, so the step stays in doubt.
                self._loop.call_soon(stragglers.direct, {"id": frame.header["id"]})
        elif frame.header["type"] == "call":
            self._outbox.append(children.redirect(frame, self._plan.mocks))
        elif frame.header["type"] != "log":
            self._outbox.append(frame)
        elif frame.header["level"] == "warning":
            self.warnings.append(frame.header["text"])
        self._wake()

    def _on_exception(self, instance: Instance, error: BaseException) -> None:
        if instance.link.id in self._instances:
            self.exceptions[self._instances[instance.link.id][1]] = error

    def _wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    async def _pause(self, seconds: float) -> None:
        """Lets real time pass, until the next frame at most."""
        self._woken = self._loop.create_future()
        timer = self._loop.call_later(seconds, self._wake)
        await self._woken
        timer.cancel()

    async def _settle(self) -> None:
        for _ in range(_SETTLE_ITERATIONS):
            await asyncio.sleep(0)
            if not introspection.has_ready_callbacks(self._loop):
                return

    async def _abort(self, host: Host, id: int) -> None:
        self._instances.pop(id, None)
        host.receive(id, {"type": "abort"}, b"")
        await self._settle()
        while id in host.instances:
            await self._pause(_ABORT_POLL_INTERVAL)
            await self._settle()
