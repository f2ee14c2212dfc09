"""A scripted model and one tool. Replace `complete` with a call to your provider's streaming API."""

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass


@dataclass
class ToolCall:
    tool: str
    argument: str


async def complete(transcript: list[str]) -> AsyncIterator[str | ToolCall]:
    """Asks for the weather of each city in the question, and then answers with the results."""
    question, *results = transcript
    cities = [] if results else re.findall(r"(?<= )[A-Z]\w+", question)
    text = "Let me check. " if cities else " ".join(results) or "Name a city."
    for token in re.findall(r"\S+\s*", text):
        await asyncio.sleep(0.01)
        yield token
    for city in cities:
        yield ToolCall("weather", city)


async def weather(city: str) -> str:
    await asyncio.sleep(0.05)
    return f"{city} has {len(city) * 3} °C."


TOOLS: dict[str, Callable[[str], Awaitable[str]]] = {"weather": weather}
