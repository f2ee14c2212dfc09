"""Models that need no API key. Like a real model, the coder answers differently each time."""

import random
from collections.abc import Callable

from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

TASKS = ["write the function", "write its test", "DONE"]


def scripted(answer: Callable[[str], str]) -> FunctionModel:
    async def respond(messages: list[ModelMessage], _info: AgentInfo) -> ModelResponse:
        prompt = next(str(part.content) for part in messages[-1].parts if isinstance(part, UserPromptPart))
        return ModelResponse(parts=[TextPart(answer(prompt))])

    return FunctionModel(respond)


def code(prompt: str) -> str:
    body = '"""Documented."""' if "docstring" in prompt else "pass"
    return f"def draft_{random.randrange(1000)}(): {body}"


PLANNER = scripted(lambda prompt: TASKS[min(prompt.count("\n"), len(TASKS) - 1)])
CODER = scripted(code)
REVIEWER = scripted(lambda prompt: "OK" if '"""' in prompt else "Add a docstring.")
