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
from functools import partial
from pathlib import Path
from typing import Any

import openai
from mock_model import MockModel, Reply
from support import calling

import rekindle
from rekindle import codecs
from rekindle.codecs.references import local_objects
from rekindle.testing import runner
from rekindle.testing.plan import Crash
from rekindle.testing.search import search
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
    """Collects the warnings, and crashes when the world asks for it."""

    def __init__(self, world: World, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.world = world

    def _on_write(self, id: int, header: str, parts: Any) -> None:
        if (fields := json.loads(header))["type"] == "log":
            self.world.warnings.append(fields["text"])
        super()._on_write(id, header, parts)

    async def _poll(self, instances: list[int], wait_seconds: float) -> dict[str, Any]:
        answer = await super()._poll(instances, wait_seconds)
        # The search waits only once it has passed on all frames.
        if self.world.is_crashing and wait_seconds:
            self.world.is_crashing = False
            answer["crash"] = max(self._instances)
        return answer


def compare(feature: Feature, model: MockModel, directory: Path) -> None:
    """Fails unless each session equals the plain run, or stops as the feature declares."""
    world = World(feature, model, directory, is_durable=False)
    plain = world.observed(json.loads(json.dumps(asyncio.run(feature.program(world)))))
    print("plain:", plain["result"], plain["effects"], len(plain["requests"]), "requests")

    async def main(ctx: rekindle.Context) -> Any:
        return await feature.program(world)

    workflow = rekindle.App("differential", max_restarts=0).workflow(main)
    plan = runner.prepare(workflow, None, signals=[("resume", it) for it in feature.answers], strict=True)
    context, stops = contextvars.copy_context(), []
    context.run(local_objects.set, {})
    crashes: list[Crash | None] = [None]
    for crash in crashes:
        world = World(feature, model, directory, is_durable=True)
        print("durable:", crash)
        findings = context.run(search, plan, inject=crash, create_session=partial(_Session, world))
        if findings.error is None:
            for aspect, value in world.observed(codecs.decode(*findings.result)).items():
                assert value == plain[aspect], f"{aspect}: {value}\nplain: {plain[aspect]}"
        elif isinstance(findings.error, rekindle.SessionPaused) and feature.stop and feature.stop in str(findings.error):
            assert all(world.effects.count(it) <= plain["effects"].count(it) for it in world.effects)
            stops.append(crash)
        else:
            raise findings.error
        if crash is None:
            assert "warning" not in feature.when or any(feature.stop in it for it in world.warnings)
            # Every step runs for real. Parallel steps finish before a replay, which therefore must change nothing.
            events = dict(findings.report["events"])["main"]
            crashes += [Crash("main", event + 1, spares_steps=True) for event in range(len(events))]
    assert bool(stops) == bool(feature.stop), "the feature no longer stops"
