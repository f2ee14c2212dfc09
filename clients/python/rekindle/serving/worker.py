"""Runs an attached worker: it registers the app, keeps a connection to each listed agent, and lets running steps end at shutdown."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import os
import threading
import time
from concurrent.futures import Future
from typing import Any

from ..app import App
from ..client import greenlets
from ..codecs import references
from ..errors import Unavailable
from ..worker.transport.lease import now
from . import default_version
from .agents import CANCEL_TIMEOUT, AgentLink
from .embedded import EmbeddedCluster
from .manifest import Revision
from .options import Options
from .registry import Registry
from .roles import RoleThread

_MIN_INTERVAL = 0.02
_LOCATE_INTERVAL = 2.0
_DRAIN_INTERVAL = 0.1
_SLOW_STOP_SECONDS = 1.0
_BLOCKED_SECONDS = 5.0
_MAX_GRACE_SECONDS = 365 * 86400.0
_logger = logging.getLogger("rekindle")


class Worker:
    """Starts when it is created. All that blocks happens in its threads, so callers may wait in any way."""

    def __init__(
        self,
        app: App,
        options: Options,
        revision: Revision,
        embedded: EmbeddedCluster | None,
        step_loop: asyncio.AbstractEventLoop | None,
    ) -> None:
        self.process = os.getpid()
        self.ready: Future[dict[str, Any]] = Future()
        """Gets the arguments of `Client` once an agent can give this worker sessions."""
        self.stopped: Future[None] = Future()
        for future in (self.ready, self.stopped):
            future.set_running_or_notify_cancel()
        self._embedded = embedded
        self._registry: Registry | None = None
        self._links: dict[str, AgentLink] = {}
        self._news = threading.Event()
        self._stop_at = math.inf
        self._problem = "the cluster has not answered yet"
        self._code = 0 if options.run or options.version not in ("", "default") else default_version.digest(app)
        references.note_script(app.source)
        self._roles = RoleThread(app, options.state, step_loop, options.max_steps)
        threading.Thread(target=self._run, args=(options, revision), name="rekindle-worker", daemon=True).start()

    def stop(self, grace_seconds: float) -> None:
        """Begins the shutdown, or shortens it."""
        self._stop_at = min(self._stop_at, now() + min(grace_seconds, _MAX_GRACE_SECONDS))
        self._roles.attempts.is_draining = True
        for link in self._links.copy().values():
            link.stop(self._stop_at)
        self._news.set()
        if self._registry is not None:
            self._registry.close()

    def problem(self) -> str | None:
        """Why no agent can give this worker sessions now."""
        links = self._links.copy()
        if greenlets.is_patched():
            return greenlets.REFUSAL
        if self._stop_at != math.inf:
            return "the worker has stopped, or is shutting down"
        if any(link.lease is not None for link in links.values()):
            return None
        problems = [f"not attached to agent `{name}`: {link.problem or 'no answer yet'}" for name, link in links.items()]
        return self._problem or "; ".join(problems) or "the cluster has no agent that takes sessions"

    def run_registration(self) -> str:
        """Empty unless the cluster knows this worker as a call of `App.run`."""
        return self._registry.run_registration if self._registry else ""

    def is_blocked(self) -> bool:
        """Whether the roles' loop stays blocked, although an agent has stopped the worker or none waits for it."""
        links = self._links.copy().values()
        is_awaited = self._is_attached() or self._roles.attempts.awaits_agent()
        return any(now() > it.blocked_since + _BLOCKED_SECONDS and (it.was_stopped or not is_awaited) for it in links)

    def _run(self, options: Options, revision: Revision) -> None:
        failure: BaseException = Unavailable("the worker was stopped before it had attached")
        try:
            with contextlib.ExitStack() as cleanup:
                cleanup.enter_context(greenlets.refusing_patch())
                if self._embedded is not None:
                    cleanup.callback(self._embedded.leave)
                cleanup.callback(self._roles.close)
                cleanup.callback(self._drain, options.grace_seconds)
                client = options.client | (self._embedded.wait() if self._embedded else {})
                self._registry = Registry(revision, options, client, self._code)
                self._attach(self._registry)
                self.ready.set_result(client)
                self._follow(self._registry)
        except BaseException as error:
            failure = error
            if self.ready.done():
                # A patch that comes late can make any wait raise.
                _logger.error("the worker has stopped: %s", greenlets.REFUSAL if greenlets.is_patched() else error)
        if not self.ready.done():
            self.ready.set_exception(failure)
        self.stopped.set_result(None)

    def _attach(self, registry: Registry) -> None:
        deadline, interval = now() + registry.settings.timeout, _MIN_INTERVAL
        registry.is_outdated.set()
        while self._stop_at == math.inf and not self._is_attached():
            for link in self._links.values():
                if link.refusal is not None:
                    raise link.refusal
            self._refresh(registry)
            if now() > deadline:
                _logger.warning("no agent has accepted this worker yet, so sessions stay queued: %s; retrying", self.problem())
                return
            interval = self._wait(interval)

    def _follow(self, registry: Registry) -> None:
        interval = _MIN_INTERVAL
        while self._stop_at == math.inf:
            if self._is_attached():
                interval = _MIN_INTERVAL
                self._wait(_LOCATE_INTERVAL)
            else:
                interval = self._wait(interval)
            greenlets.require_threads()
            if self._stop_at != math.inf:
                continue
            try:
                self._refresh(registry)
            except Exception as error:
                if self._stop_at == math.inf and str(error) != self._problem:
                    _logger.warning("cannot look up the agents: %s; retrying", error)
                self._problem = str(error)
                registry.reload_credentials()

    def _refresh(self, registry: Registry) -> None:
        if registry.is_outdated.is_set():
            registry.register()
        agents = registry.locate()
        self._problem = ""
        links = self._links = {name: link for name, link in self._links.items() if link.thread.is_alive()}
        for name, link in links.items():
            link.address = agents.pop(name, None)
        for name, address in agents.items():
            links[name] = AgentLink(name, address, registry, self._roles, self._news)
            links[name].stop(self._stop_at)

    def _drain(self, grace_seconds: float) -> None:
        self.stop(grace_seconds)
        warn_at = now() + _SLOW_STOP_SECONDS
        attempts, search = self._roles.attempts, None
        while now() < self._stop_at + 2 * CANCEL_TIMEOUT:
            leases = [lease for link in self._links.copy().values() if (lease := link.lease) is not None]
            awaits_agent = now() < self._stop_at and attempts.awaits_agent()
            if not (leases or awaits_agent or self._is_attached()):
                break
            if awaits_agent and search is None and self._registry is not None:
                search = threading.Thread(target=self._search, args=[self._registry], name="rekindle-search", daemon=True)
                self._registry.reopen()
                search.start()
            if warn_at < now() < self._stop_at and (awaits_agent or any(it.grants or it.is_running for it in leases)):
                warn_at = math.inf
                _logger.warning("waiting up to %.0f s for running steps to finish", self._stop_at - now())
            self._wait(_DRAIN_INTERVAL)
        self.stop(0)
        attempts.give_up()

    def _search(self, registry: Registry) -> None:
        """Follows the list of agents during a shutdown, because attempts have lost theirs."""
        while now() < self._stop_at:
            with contextlib.suppress(Exception):
                self._refresh(registry)
            time.sleep(_LOCATE_INTERVAL / 4)

    def _is_attached(self) -> bool:
        return any(link.lease is not None for link in self._links.copy().values())

    def _wait(self, interval: float) -> float:
        """Waits for news of a link, and returns the next interval."""
        if self._news.wait(interval):
            self._news.clear()
        return min(2 * interval, _LOCATE_INTERVAL)
