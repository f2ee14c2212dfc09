"""Runs a program with a plain framework, and then in a session that is replayed at each of its events.

A program builds its agents, stores and caches itself, so each replay has lost them as a new process would have.
"""

import asyncio
import contextlib
import contextvars
import json
import ssl
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import openai
from mock_model import MockModel, Reply
from support import calling

import rekindle
from rekindle import codecs
from rekindle.codecs.references import local_objects
from rekindle.testing import runner
from rekindle.testing.cluster import Cluster
from rekindle.testing.deployment import deploy
from rekindle.testing.plan import Crash
from rekindle.testing.session import Session

# Loading the certificates would be most of the cost of a client.
NO_CERTIFICATES = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


@dataclass
class Feature:
    """The docstring of the program is its row in the manual."""

    program: Callable[..., Any]
    answers: tuple[Any, ...]
    stop: str
    """Part of the error with which a session may stop instead."""
    when: str


class Features(list[Feature]):
    def add(self, *answers: Any, stop: str = "", when: str = "") -> Callable[..., Any]:
        return lambda program: self.append(Feature(program, answers, stop, when))


class World:
    """Everything that outlives a worker."""

    def __init__(self, feature: Feature, model: MockModel, directory: Path, is_durable: bool) -> None:
        model.reset(None)
        model.script = lambda request: Reply("+".join(request.prompts))
        self.model, self.is_durable, self.answers = model, is_durable, list(feature.answers)
        self.directory = Path(tempfile.mkdtemp(dir=directory))
        self.client = openai.AsyncOpenAI(http_client=openai.DefaultAsyncHttpxClient(verify=NO_CERTIFICATES))
        self.effects: list[str] = []
        self.services: dict[str, Any] = {}
        self.warnings: list[str] = []
        self.crashes = 0
        self.is_crashing = False

    def effect(self, name: str) -> str:
        """Returns another text each time."""
        self.effects.append(name)
        return f"{name} {self.effects.count(name)}"

    def calls(self, *calls: tuple[str, Any]) -> None:
        """An agent with tools makes these calls, one in each turn."""
        self.model.script = lambda it: calling(*calls)(it) if it.tools else Reply(f"about {it.prompts[-1]}")

    async def crash(self) -> None:
        """Interrupts the running step, once."""
        if self.is_durable and not self.crashes:
            self.crashes, self.is_crashing = 1, True
            await asyncio.Future()

    async def with_failing_stream(self, run: Callable[[], Any]) -> Any:
        """Without a session, the program has to retry by itself."""
        self.model.script = lambda _: Reply("one two", error="server_error" * (len(self.model.requests) == 1))
        if not self.is_durable:
            with contextlib.suppress(Exception):
                await run()
        return await run()

    def observed(self, result: Any) -> dict[str, Any]:
        requests = sorted(json.dumps(body, sort_keys=True) for body in self.model.bodies)
        return {"result": result, "requests": requests, "effects": sorted(self.effects)}


class _Session(Session):
    """Every step runs for real. Parallel steps finish before a replay, which therefore must change nothing."""

    world: World

    def _on_write(self, id: int, header: str, parts: Any) -> None:
        if (fields := json.loads(header))["type"] == "log":
            self.world.warnings.append(fields["text"])
        super()._on_write(id, header, parts)

    async def _take_turns(self) -> bool:
        if self.world.is_crashing:
            planned, self._crash = self._crash, Crash("main")
            await self._strike(self._players["main"])
            self._crash = planned
            self._sync()
        return await super()._take_turns()

    async def _strike(self, player: Any) -> None:
        for frame in [frame for frame in player.inbox if frame.header["type"] == "run"]:
            self._deliver(player, frame)
        while self._attempts and not self.world.is_crashing:
            if (frame := self._attempts.release()) is None:
                await self._pause()
            else:
                self._cluster.send(frame)
        self.world.is_crashing = False
        await super()._strike(player)


def compare(feature: Feature, model: MockModel, directory: Path) -> None:
    """Fails unless each session equals the plain run, or stops as the feature declares."""
    world = World(feature, model, directory, is_durable=False)
    plain = world.observed(json.loads(json.dumps(asyncio.run(feature.program(world)))))
    print("plain:", plain["result"], plain["effects"], len(plain["requests"]), "requests")

    async def main(ctx: rekindle.Context) -> Any:
        return await feature.program(world)

    workflow = rekindle.App("differential", max_restarts=0).workflow(main)
    plan = runner.prepare(workflow, None, signals=[("resume", it) for it in feature.answers], strict=True)
    context, loop, stops = contextvars.copy_context(), asyncio.SelectorEventLoop(), []
    context.run(local_objects.set, {})
    with contextlib.closing(Cluster()) as cluster, contextlib.ExitStack() as stack:
        stack.callback(runner._close, loop)
        deploy(cluster, plan)
        crashes: list[Crash | None] = [None]
        for crash in crashes:
            session = _Session(plan, cluster, loop, crash, None)
            world = session.world = World(feature, model, directory, is_durable=True)
            print("durable:", crash)
            try:
                outcome = context.run(loop.run_until_complete, session.run())
            except rekindle.SessionPaused as paused:
                if not feature.stop or feature.stop not in str(paused):
                    raise
                assert all(world.effects.count(it) <= plain["effects"].count(it) for it in world.effects)
                stops.append(crash)
            else:
                assert outcome.error is None, outcome.error
                for aspect, value in world.observed(codecs.decode(*outcome.result)).items():
                    assert value == plain[aspect], f"{aspect}: {value}\nplain: {plain[aspect]}"
            if crash is None:
                assert "warning" not in feature.when or any(feature.stop in it for it in world.warnings)
                crashes += [Crash("main", event + 1) for event in range(len(session._outcome.events["main"]))]
    assert bool(stops) == bool(feature.stop), "the feature no longer stops"
