"""The thread that keeps a worker attached to one agent."""

from __future__ import annotations

import logging
import math
import random
import threading
import time

from ..errors import ClientError, Forbidden, InvalidRequest, Unauthenticated, printable
from ..worker.transport import Header
from ..worker.transport.grant import Grant
from ..worker.transport.lease import Lease, now
from . import dialing
from .connection import LeasedConnection
from .origin import origin
from .registry import Registry
from .roles import RoleThread

_REFUSALS: dict[str, type[ClientError]] = {
    "unauthenticated": Unauthenticated,
    "forbidden": Forbidden,
    "invalid": InvalidRequest,
}
_RENEWALS_PER_LEASE = 10
_IDLE_INTERVAL = 0.5
_SETTLE_INTERVAL = 0.02
_EXPIRY_INTERVAL = 0.1
_MIN_BACKOFF = 0.05
_MAX_BACKOFF = 2.0
_REFUSED_BACKOFF = 5.0
CANCEL_TIMEOUT = 1.0
"""How long steps that are cancelled after the grace period may take to end."""
_PROXY_HINT = "a worker's connection is not gRPC, so a proxy in between must forward plain TCP"

_logger = logging.getLogger("rekindle")
_jitter = random.Random()


class AgentLink:
    """Redials for as long as the agent has an `address`. Roles replay on a new connection; only attempts continue."""

    def __init__(self, name: str, address: str, registry: Registry, roles: RoleThread, news: threading.Event) -> None:
        self.address: str | None = address
        self.lease: Lease | None = None
        """Is set while the worker is attached."""
        self.refusal: ClientError | None = None
        self.problem = ""
        self.blocked_since = math.inf
        """Since when the roles' loop has kept the worker from reconnecting."""
        self.was_stopped = False
        """The agent would have killed a worker of its own."""
        self._name = name
        self._registry = registry
        self._roles = roles
        self._news = news
        self._changed = threading.Event()
        self._stop_at = math.inf
        self._last_route = ""
        self._unconfirmed: dict[str, Lease] = {}
        """Earlier connections, whose sessions wait for `ended` or for the expiry of their lease."""
        self.thread = threading.Thread(target=self._run, name="rekindle-agent", daemon=True)
        self.thread.start()

    def stop(self, deadline: float) -> None:
        """Takes no new work, and cancels the steps that still run at this time."""
        self._stop_at = min(self._stop_at, deadline)
        self._changed.set()

    def _run(self) -> None:
        backoff = 0.0
        while now() < self._stop_at and (address := self.address) is not None:
            began = now()
            if self._needs_agent() and self._can_work():
                self._note(self._attend(address))
                self._news.set()
            backoff = _MIN_BACKOFF if now() - began > _MAX_BACKOFF else min(2 * backoff + _MIN_BACKOFF, _MAX_BACKOFF)
            self._changed.clear()
            if now() < self._stop_at:
                self._wait(_REFUSED_BACKOFF if self.refusal else backoff * _jitter.uniform(0.5, 1))
                self._registry.reload_credentials()

    def _needs_agent(self) -> bool:
        return self._stop_at == math.inf or (now() < self._stop_at and self._roles.attempts.awaits_agent())

    def _can_work(self) -> bool:
        # An embedded cluster takes a closed socket for the end of the steps without a grant, and would repeat them.
        has_unfenced_steps = any(lease.is_running and not lease.seconds for lease in self._unconfirmed.values())
        stall = self._roles.stall()
        self.blocked_since = min(self.blocked_since, now()) if stall and stall.entries else math.inf
        return not has_unfenced_steps and stall is None

    def _attend(self, address: str) -> Header:
        """Serves one connection, and returns why it ended. A node relays to an agent that is unreachable from here."""
        settings, failures = self._registry.settings, []
        may_be_proxy = False
        for route in sorted([address, *settings.endpoints], key=lambda route: route != self._last_route):
            if not self._needs_agent():
                break
            attach = self._registry.attach_frame(self._name) | {"process": self._roles.attempts.process}
            attach["origin"], attach["editions"] = origin(), self._roles.editions
            if self._roles.places is not None:
                attach["max_steps"] = self._roles.places.count
            try:
                greeting = dialing.dial(route, settings.authority, attach, settings.identity)
            except (OSError, ValueError) as error:
                failures.append(f"{route}: {error}")
                may_be_proxy |= route != address and not isinstance(error, ConnectionRefusedError)
                continue
            if greeting.header["type"] == "attached" and self._needs_agent():
                self._last_route = route
                return self._serve(greeting)
            greeting.stream.close()
            if greeting.header.get("code") != "unavailable":
                return greeting.header
            failures.append(f"{route}: {greeting.header.get('message')}")
        if may_be_proxy and not self._last_route:
            failures.append(_PROXY_HINT)
        return {"message": "; ".join(failures)}

    def _serve(self, greeting: dialing.Greeting) -> Header:
        id = greeting.header["connection"]
        lease = Lease(greeting.header["lease_ms"] / 1000, greeting.requested, self._roles.step_loop)
        is_paced = bool(greeting.header.get("parts") and lease.seconds)
        connection = self._roles.host(greeting.stream, lease, self._changed, is_paced=is_paced)
        _logger.info("attached to agent `%s`", self._name)
        self.lease, self.refusal, self.problem = lease, None, ""
        self._news.set()
        try:
            self._keep(connection)
            farewell = connection.farewell or {"message": "the lease has expired"}
            lease.end()
            self._roles.attempts.note_disconnection()
            self._unconfirmed[id] = lease
            if now() >= self._stop_at:
                self._roles.attempts.give_up()
            elif farewell.get("code") == "drained":
                self._roles.attempts.give_up(lease)
            elif lease.grants and lease.seconds:
                threading.Thread(target=_expire_grants, args=[lease], name="rekindle-takeover", daemon=True).start()
            limit = now() + CANCEL_TIMEOUT
            # The agent closes the connection when it has the confirmation.
            while now() >= self._stop_at and connection.is_open and now() < limit:
                self._confirm(connection)
                self._wait(_SETTLE_INTERVAL)
            return farewell
        finally:
            connection.disconnect()
            self.lease = None

    def _keep(self, connection: LeasedConnection) -> None:
        """Renews the lease until it or the grace period ends."""
        lease, is_draining, reported = connection.lease, False, ""
        renew_at = now() if lease.seconds else math.inf
        while lease.is_valid() and now() < self._stop_at:
            if now() >= renew_at:
                renew_at = now() + lease.seconds / _RENEWALS_PER_LEASE
                connection.renew()
            if self._stop_at != math.inf and not is_draining:
                is_draining = True
                connection.send({"type": "drain", "grace_ms": max(0, round((self._stop_at - now()) * 1000))})
            self._confirm(connection)
            reported = self._report_stall(connection, reported)
            interval = _SETTLE_INTERVAL if self._unconfirmed else _IDLE_INTERVAL
            self._wait(min(now() + interval, renew_at, lease.deadline, self._stop_at) - now())
            connection.poll()

    def _confirm(self, connection: LeasedConnection) -> None:
        for id in [id for id, lease in self._unconfirmed.items() if lease.is_settled()]:
            del self._unconfirmed[id]
            connection.send({"type": "ended", "connection": id})

    def _report_stall(self, connection: LeasedConnection, reported: str) -> str:
        """Tells the agent once why its probes get no answer, and returns that text."""
        if (stall := self._roles.stall()) is None or not connection.lease.seconds:
            return ""
        if reported:
            return reported
        text = printable("".join(reversed(stall.entries)).rstrip()) or "a debugger has stopped the roles"
        instance = stall.run.link.id if stall.run and stall.run.resources.lease is connection.lease else 0
        connection.send({"type": "blocked", "text": text}, instance)
        return text

    def _note(self, farewell: Header) -> None:
        code, message = farewell.get("code", ""), farewell.get("message", "")
        self.refusal = _REFUSALS[code](message) if code in _REFUSALS else None
        self.was_stopped = code == "stopped"
        if code in ("unauthenticated", "forbidden"):
            for lease in self._unconfirmed.values():
                self._roles.attempts.give_up(lease)
        if code == "unregistered":
            self._registry.is_outdated.set()
        if self._stop_at == math.inf and message != self.problem:
            level = logging.ERROR if self.refusal else logging.WARNING
            _logger.log(level, "not attached to agent `%s`: %s; retrying", self._name, message)
        self.problem = message

    def _wait(self, seconds: float) -> None:
        if self._changed.wait(max(seconds, 0)):
            self._changed.clear()


def _expire_grants(lease: Lease) -> None:
    """Cancels each attempt of a lost connection before its takeover, also while the roles' loop is blocked."""
    while [it for it in lease.grants.copy() if isinstance(it, Grant) and it.lease is lease and it.is_valid()]:
        time.sleep(_EXPIRY_INTERVAL)
