import asyncio
import contextlib
import threading
import uuid

import pytest
from helpers.journals import write_edition

import rekindle
from tools.cluster import TIMEOUT, until


class Provider:
    """An app, and the effects of its steps. A step whose name is in `gates` waits before it acts."""

    def __init__(self, cluster, **options):
        self.cluster = cluster
        self.app = rekindle.App(f"stop-{uuid.uuid4().hex}", **{"cancel_grace": TIMEOUT} | options)
        self.effects, self.started, self.gates = [], [], {}
        provider = self

        async def act(what):
            provider.started.append(what)
            while what in provider.gates and not provider.gates[what].is_set():
                await asyncio.sleep(0.01)
            provider.effects.append(what)
            return what

        self.act = PROVIDERS[self.app.name] = act

        @self.app.workflow
        async def ping(ctx):
            pass

        self._ping = ping

    def hold(self, *names):
        self.gates |= {name: threading.Event() for name in names}

    def release(self, name):
        self.gates[name].set()

    def reach(self, name):
        until(lambda: name in self.started)

    def catch_up(self, client):
        """Returns once the agent has handled the earlier requests, which it gets in the order of the log."""
        client.start(self._ping).result(TIMEOUT)

    @contextlib.contextmanager
    def serve(self):
        with self.app.serve(endpoints=self.cluster.endpoints) as client:
            try:
                yield client
            finally:
                for gate in self.gates.values():
                    gate.set()

    @staticmethod
    def end(handle):
        """Returns the final status and the listed calls."""
        until(lambda: handle.status().finished or handle.status().status == "paused")
        info = handle.status()
        return info.status, [(step.name, step.fate) for step in info.orphaned_steps]

    @staticmethod
    async def do(what):
        return await _do(what)

    @staticmethod
    async def book(what):
        return await _book(what)

    @staticmethod
    async def charge(what):
        return await _charge(what)

    @contextlib.asynccontextmanager
    async def locked(self):
        await _do("lock")
        try:
            yield
        finally:
            await _do("unlock")


PROVIDERS = {}


async def _act(what):
    return await PROVIDERS[rekindle.current().app.partition(".")[0]](what)


async def _undo(what):
    await _act(f"undo {what}")


_do = rekindle.step(name="do", idempotent=True)(_act)
_book = rekindle.step(name="book", idempotent=True, compensate=_undo)(_act)
_charge = rekindle.step(name="charge")(_act)


@pytest.fixture
def make_provider(cluster, monkeypatch):
    def make(edition=3, **options):
        write_edition(monkeypatch, edition)
        return Provider(cluster, **options)

    return make


@pytest.fixture
def provider(make_provider):
    return make_provider()
