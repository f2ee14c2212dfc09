"""Implements the waits of Pydantic AI's `HandleDeferredToolCalls` and `wait_for_external_event` as waits for a session's signal."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from datetime import timedelta

from pydantic import JsonValue
from pydantic_ai.durable_exec import ExternalEventError, ExternalEventWaiter, durable_unit_scope

from ..ai import steps
from ..worker.scope import role_context


class Waiter(ExternalEventWaiter):
    """The token is `SESSION/SIGNAL`. The signal's name is unique, so an answer counts only for its own wait."""

    def __init__(self, agent_name: str) -> None:
        self._agent_name = agent_name

    async def wait(
        self, name: str, *, ask: Callable[[str], Awaitable[JsonValue]], timeout: timedelta | None
    ) -> JsonValue:
        ctx = role_context()
        assert ctx is not None
        signal = f"event_{ctx.uuid().hex}"

        async def hand_out() -> JsonValue:
            with durable_unit_scope():
                return await ask(f"{ctx.session}/{signal}")

        answer: JsonValue = await steps.run(f"{self._agent_name}__ask.{name}", hand_out, steps.REPEATABLE)
        if answer is None:
            with steps.waiting():
                answer = await ctx.signal(signal, timeout=timeout)
        if answer is None:
            raise ExternalEventError(f"No answer arrived within {timeout}." if timeout else "The answer was empty.")
        return answer
