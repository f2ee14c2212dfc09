"""An agent whose tools follow `refunds.scr`. With `FRAMEWORK`, the file is an app."""

import os
from dataclasses import dataclass
from pathlib import Path

import rekindle

PROTOCOL = Path(__file__).parent / "refunds.scr"


@dataclass
class Order:
    """Checks an order."""

    id: int


def refunds(play):
    """Odd orders are eligible."""
    app = rekindle.App("refunds", protocol=PROTOCOL)

    @app.role("agent")
    async def agent(ctx, prompt=""):
        result = await play(ctx, prompt)
        await ctx.send("billing", "close")
        return result

    @app.role("billing")
    async def billing(ctx):
        while (message := await ctx.receive("agent", {"check": Order, "refund": int})).label != "close":
            await ctx.output([message.label, getattr(message.payload, "id", message.payload)])
            if message.label == "check":
                await ctx.send("agent", *(("eligible", 40) if message.payload.id % 2 else ("ineligible",)))
            elif message.label == "refund":
                await ctx.send("agent", "refunded")

    return app


def with_framework(name):
    if name == "pydantic_ai":
        from pydantic_ai import Agent

        from rekindle.pydantic_ai import Durability, ProtocolTools

        agent = Agent("openai-chat:mock", capabilities=[ProtocolTools(exclude=["close"]), Durability()])

        async def play(ctx, prompt):
            return (await agent.run(prompt)).output
    else:
        from agents import Agent

        from rekindle.openai_agents import ProtocolTools, Runner

        agent = Agent("agent", model="mock", tools=[ProtocolTools(exclude=["close"])])

        async def play(ctx, prompt):
            return (await Runner.run(agent, prompt, max_turns=50)).final_output

    return refunds(play)


if "FRAMEWORK" in os.environ:
    app = with_framework(os.environ["FRAMEWORK"])
    for role in ("agent", "billing"):
        app.on_load(role)(lambda role=role: Path(f"{os.environ['EFFECTS']}.{role}").write_text(str(os.getpid())))
