"""Pydantic AI's own suite for durable execution engines."""

import asyncio

import pytest
from pydantic_ai.durable_exec.conformance import DurableEngineSuite, EngineRun
from sessions import Sessions

import rekindle
from rekindle.pydantic_ai import Durability
from rekindle.testing.plan import Crash


class Engine:
    """A recovery rebuilds the journal from the recorded outcomes, and then crashes the role, which replays it."""

    name = "Rekindle"

    def __init__(self):
        self._sessions = Sessions()
        self._outputs = []

    def durability(self):
        return Durability()

    async def run(self, agent, prompt):
        app = rekindle.App("conformance")

        @app.workflow
        async def run(ctx):
            try:
                self._outputs.append((await agent.run(prompt)).output)
            except Exception as error:
                self._outputs.append(error)

        self._first = await asyncio.to_thread(self._sessions.run, run)
        self._steps = self._first.steps
        return self._describe(self._first)

    async def recover(self, run, *, after=None):
        self._first.steps = dict(list(self._steps.items())[:after])
        crash = Crash("run", len(self._first.steps))
        recovered = await asyncio.to_thread(self._sessions.again, self._first, crash)
        assert recovered.has_crashed
        return self._describe(recovered)

    def _describe(self, outcome):
        units = [(key, header["outcome"] == "ok") for (_, key), (header, _) in outcome.steps.items()]
        succeeded, failed = ([key for key, is_ok in units if is_ok is wanted] for wanted in (True, False))
        return EngineRun("test", self._outputs.pop(), succeeded, failed=failed)


@pytest.fixture
def anyio_backend():
    return "asyncio"


class TestRekindle(DurableEngineSuite):
    @pytest.fixture
    def engine(self):
        return Engine()
