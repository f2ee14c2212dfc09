import travel
from agents import Agent, function_tool

import rekindle
from rekindle.openai_agents import Runner

app = rekindle.App("with_openai_agents")
agent = Agent(
    "assistant", model="mock", tools=[function_tool(travel.weather), function_tool(travel.book, needs_approval=True)]
)


@app.workflow
async def assist(ctx, prompt: str) -> str:
    result = await Runner.run(agent, prompt, stream=True, approver="approve", tools={"weather": {"idempotent": True}})
    return result.final_output
