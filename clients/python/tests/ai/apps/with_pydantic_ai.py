import travel
from pydantic_ai import Agent, Tool

import rekindle
from rekindle.pydantic_ai import Durability

app = rekindle.App("with_pydantic_ai")
agent = Agent(
    "openai-chat:mock",
    tools=[
        Tool(travel.weather, metadata={"rekindle": {"idempotent": True}}),
        Tool(travel.book, requires_approval=True),
    ],
    capabilities=[Durability(stream=True, approver="approve")],
)


@app.workflow
async def assist(ctx, prompt: str) -> str:
    return (await agent.run(prompt)).output
