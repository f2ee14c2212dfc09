"""Pydantic AI's features, as programs for the differential test."""

import asyncio
from dataclasses import dataclass, field

from differential import Features
from mock_model import Reply
from pydantic import BaseModel
from pydantic_ai import (
    Agent,
    DeferredToolRequests,
    FunctionToolset,
    ModelRetry,
    RunContext,
    Tool,
    ToolReturn,
    UsageLimitExceeded,
    UsageLimits,
)
from pydantic_ai.capabilities import ProcessHistory
from pydantic_ai.models.fallback import FallbackModel
from pydantic_ai.models.openai import OpenAIChatModel, OpenAIResponsesModel
from pydantic_ai.providers.openai import OpenAIProvider

import rekindle
from rekindle.pydantic_ai import Durability

features = Features()


def mock(world, api=OpenAIChatModel, name="mock"):
    return api(name, provider=OpenAIProvider(openai_client=world.client))


def build(world, *tools, model=None, capabilities=(), **options):
    capabilities = [*capabilities, *[Durability()] * world.is_durable]
    return Agent(model or mock(world), name="agent", tools=tools, capabilities=capabilities, **options)


def summary(result):
    return repr(result.output), repr(result.usage), [[it.part_kind for it in m.parts] for m in result.all_messages()]


def payment(world, **options):
    world.calls(("pay", {}))
    return Tool(lambda: world.effect("pay"), name="pay", **options)


def delegation(world):
    async def research(ctx: RunContext, topic: str) -> str:
        output = (await Agent(mock(world)).run(topic, usage=ctx.usage)).output
        if topic == "dogs":
            raise ModelRetry("not dogs")
        return output

    calls = [("research", {"topic": topic}) for topic in ("cats", "dogs")]
    world.model.script = lambda it: Reply("", calls) if it.tools and not it.results else Reply(it.prompts[0])
    return build(world, research)


@features.add()
async def delegated_usage(world):
    """Delegation with `usage=ctx.usage`, in parallel tools."""
    return summary(await delegation(world).run("go"))


@features.add()
async def usage_limits(world):
    """`UsageLimits` that delegated requests exceed."""
    try:
        return summary(await delegation(world).run("go", usage_limits=UsageLimits(request_limit=3)))
    except UsageLimitExceeded as error:
        return str(error)


async def streamed(world, api):
    async def run():
        async with build(world, model=mock(world, api)).run_stream("go") as result:
            return await result.get_output(), repr(result.usage)

    return await world.with_failing_stream(run)


@features.add()
async def chat_stream_error(world):
    """`run_stream` on Chat Completions, with a server error inside the stream, which is retried."""
    return await streamed(world, OpenAIChatModel)


@features.add()
async def responses_stream_error(world):
    """The same on the Responses API."""
    return await streamed(world, OpenAIResponsesModel)


async def interrupted(world, is_paid):
    async def pay(amount: int) -> str:
        if not is_paid:
            await world.crash()
        world.effect("pay")
        await world.crash()
        return f"paid {amount}"

    def find(amount):
        if not world.effects:
            raise rekindle.NotExecuted
        return f"paid {amount}"

    world.calls(("pay", {"amount": 3}))
    return summary(await build(world, Tool(pay, metadata={"rekindle": {"unknown": find}})).run("go"))


@features.add()
async def lookup(world):
    """A crash in a tool that has `unknown`, after its effect."""
    return await interrupted(world, is_paid=True)


@features.add()
async def lookup_not_executed(world):
    """The same, before its effect."""
    return await interrupted(world, is_paid=False)


@dataclass
class Cart:
    items: list = field(default_factory=list)


@features.add()
async def dependencies(world):
    """Dynamic instructions and `prepare`, on `deps` that a tool changes."""

    def add(ctx: RunContext[Cart]) -> None:
        ctx.deps.items.append(world.effect("item"))

    async def unless_full(ctx, definition):
        return definition if len(ctx.deps.items) < 2 else None

    world.calls(("add", {}), ("add", {}))
    agent = build(world, Tool(add, prepare=unless_full), instructions=lambda ctx: f"Cart: {ctx.deps.items}")
    return summary(await agent.run("go", deps=(cart := Cart()))), cart.items


class City(BaseModel):
    name: str


@features.add()
async def structured_output(world):
    """Structured output, and an output validator with `ModelRetry`."""
    agent = build(world, output_type=City)

    @agent.output_validator
    def check(city: City) -> City:
        if city.name.islower():
            raise ModelRetry("capitalize it")
        return city

    world.calls(("final_result", {"name": "oslo"}), ("final_result", {"name": "Oslo"}))
    return summary(await agent.run("go"))


@features.add()
async def output_function(world):
    """An output function that hands off to another durable agent."""

    async def hand_off(ctx: RunContext, topic: str) -> str:
        return (await build(world).run(topic, usage=ctx.usage)).output

    world.calls(("final_result", {"topic": "cats"}))
    return summary(await build(world, output_type=hand_off).run("go"))


@features.add()
async def history(world):
    """`message_history` and a history processor."""
    agent, messages = build(world, capabilities=[ProcessHistory(lambda messages: messages[-3:])]), []
    for prompt in "abc":
        result = await agent.run(prompt, message_history=messages)
        messages = result.all_messages()
    return summary(result)


@features.add()
async def invalid_arguments(world):
    """Invalid tool arguments, and a model as a tool's result."""

    def find(number: int) -> City:
        return City(name=world.effect("city"))

    world.calls(("find", {"number": "x"}), ("find", {"number": 1}))
    return summary(await build(world, find).run("go"))


@features.add()
async def tool_return(world):
    """`ToolReturn` with content and metadata."""

    def click() -> ToolReturn:
        return ToolReturn(world.effect("click"), content=["a screenshot"], metadata={"x": 1})

    world.calls(("click", {}))
    result = await build(world, click).run("go")
    return summary(result), result.all_messages()[2].parts[0].metadata


@features.add()
async def tool_timeout(world):
    """A tool's `timeout`."""

    async def hang() -> str:
        await asyncio.sleep(30)
        return world.effect("late")

    world.calls(("hang", {}))
    return summary(await build(world, Tool(hang, timeout=0.02, metadata={"rekindle": {"idempotent": True}})).run("go"))


@features.add()
async def deferred_tools(world):
    """`DeferredToolRequests`."""
    agent = build(world, payment(world, requires_approval=True), output_type=[str, DeferredToolRequests])
    first = await agent.run("go")
    results = first.output.build_results(approve_all=True)
    return summary(await agent.run(message_history=first.all_messages(), deferred_tool_results=results))


@features.add()
async def toolsets(world):
    """A prefixed toolset."""
    toolset = FunctionToolset([payment(world)], id="bank").prefixed("bank")
    world.calls(("bank_pay", {}))
    return summary(await build(world, toolsets=[toolset]).run("go"))


@features.add(stop="at runtime", when="at once")
async def runtime_toolset(world):
    """A toolset that is passed to a run."""
    return summary(await build(world).run("go", toolsets=[FunctionToolset([payment(world)], id="bank")]))


@features.add()
async def fallback(world):
    """`FallbackModel`."""
    world.model.script = lambda _: Reply("hello", status=200 if world.model.bodies[-1]["model"] == "spare" else 503)
    return summary(await build(world, model=FallbackModel(mock(world), mock(world, name="spare"))).run("go"))


@features.add()
async def iteration(world):
    """`agent.iter`."""
    async with build(world, payment(world)).iter("go") as run:
        return [type(node).__name__ async for node in run], summary(run.result)


@features.add()
async def stream_events(world):
    """The tool events and the result of `run_stream_events`."""
    async with build(world, payment(world)).run_stream_events("go") as stream:
        events = [event async for event in stream]
    return [it.event_kind for it in events if "tool" in it.event_kind], summary(events[-1].result)
