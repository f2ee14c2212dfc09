"""A model that needs no API key. It is impatient: it tries to refund an order before it checks it."""

import json
import re
from collections.abc import AsyncIterator

from pydantic_ai.messages import ModelMessage, ToolReturnPart, UserPromptPart
from pydantic_ai.models.function import AgentInfo, DeltaToolCall, DeltaToolCalls, FunctionModel


async def respond(messages: list[ModelMessage], _info: AgentInfo) -> AsyncIterator[str | DeltaToolCalls]:
    parts = [part for message in messages for part in message.parts]
    prompt = next(str(part.content) for part in reversed(parts) if isinstance(part, UserPromptPart))
    result = str(parts[-1].content) if isinstance(parts[-1], ToolReturnPart) else None
    order = re.search(r"[A-Z]-\d+", prompt)
    if order and (result is None or '"eligible"' in result):
        yield {0: DeltaToolCall("refund", json.dumps({"reason": prompt}))}
    elif order and result and "not allowed" in result:
        yield {0: DeltaToolCall("check", json.dumps({"id": order[0]}))}
    else:
        refund = "Your refund is on its way." if '"refunded"' in (result or "") else "I cannot refund that order."
        for token in re.findall(r"\S+\s*", refund if order else "Which order do you mean?"):
            yield token


MODEL = FunctionModel(stream_function=respond)
