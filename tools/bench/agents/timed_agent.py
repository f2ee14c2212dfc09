"""An agent whose model answers at once, and the workflow that times it."""

import time
from typing import Any

from pydantic_ai import Agent
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

import rekindle
from rekindle.pydantic_ai import Durability


async def answer(_messages: list[ModelMessage], _info: AgentInfo) -> ModelResponse:
    return ModelResponse(parts=[TextPart("An answer of about the length of a sentence.")])


def build(*capabilities: Any) -> Agent[None, str]:
    return Agent(FunctionModel(answer), name="timed", deps_type=type(None), capabilities=capabilities)


async def time_runs(agent: Agent[None, str], count: int) -> float:
    """Returns the milliseconds per run. A replay would measure again, which does no harm here."""
    start = time.perf_counter()
    for _ in range(count):
        await agent.run("A question")
    return 1000 * (time.perf_counter() - start) / count


app = rekindle.App("timed")
durable = build(Durability())


@app.workflow
async def timed(ctx: rekindle.Context, count: int) -> float:
    return await time_runs(durable, count)
