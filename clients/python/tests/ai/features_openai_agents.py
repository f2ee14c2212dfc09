"""The features of the OpenAI Agents SDK, as programs for the differential test."""

import asyncio
from dataclasses import dataclass, field

import agents
from agents import Agent, GuardrailFunctionOutput, RunContextWrapper, SQLiteSession, function_tool, handoff
from agents.extensions.handoff_filters import remove_all_tools
from agents.memory import OpenAIResponsesCompactionSession
from differential import Features
from mock_model import Reply
from pydantic import BaseModel

import rekindle
from rekindle.openai_agents import Runner

features = Features()


def build(world, *tools, name="agent", api=agents.OpenAIResponsesModel, **options):
    return Agent(name, model=api("mock", world.client), tools=list(tools), **options)


def runner(world):
    return Runner if world.is_durable else agents.Runner


def summary(result):
    items = [item.type for item in result.new_items]
    return repr(result.final_output), result.last_agent.name, items, repr(result.context_wrapper.usage)


async def run(world, agent, input="go", **options):
    return summary(await runner(world).run(agent, input, **options))


def payment(world, **options):
    world.calls(("pay", {}))
    return function_tool(lambda: world.effect("pay"), name_override="pay", **options)


async def chat(world, session):
    return [await run(world, build(world), prompt, session=session) for prompt in "ab"]


@features.add()
async def memory_session(world):
    """A `SQLiteSession` in memory, and `pop_item`."""
    session = SQLiteSession("chat")
    first, popped = await run(world, build(world), session=session), await session.pop_item()
    return first, popped, await run(world, build(world), session=session), await session.get_items()


@features.add()
async def global_session(world):
    """A `SQLiteSession` in memory that outlives the role's instance."""
    return await chat(world, world.services.setdefault("session", SQLiteSession("chat")))


@features.add()
async def file_session(world):
    """A `SQLiteSession` in a file, with a `limit`."""
    session = SQLiteSession("chat", world.directory / "chat.db", session_settings={"limit": 2})
    return await run(world, build(world, payment(world)), session=session), await run(
        world, build(world), session=session
    )


class ListSession:
    session_id, session_settings = "chat", None

    def __init__(self):
        self.items = []

    async def get_items(self, limit=None):
        return self.items[-(limit or 0) :]

    async def add_items(self, items):
        self.items += items

    async def pop_item(self):
        return self.items.pop()

    async def clear_session(self):
        self.items.clear()


@features.add(stop="has lost the conversation", when="in a replay")
async def custom_session(world):
    """A session class of the app that keeps its items in memory."""
    return await chat(world, ListSession())


@features.add()
async def declared_session(world):
    """The same, with `rekindle_in_memory = True`."""
    session = ListSession()
    session.rekindle_in_memory = True
    return await chat(world, session)


@features.add(stop="cannot repeat the compactions", when="in a replay, after a warning in the first run")
async def compaction(world):
    """`OpenAIResponsesCompactionSession` in memory."""
    options = {"client": world.client, "should_trigger_compaction": lambda _: True}
    return await chat(world, OpenAIResponsesCompactionSession("chat", SQLiteSession("chat"), **options))


@features.add(stop="cannot repeat the compactions", when="in a replay, after a warning in the first run")
async def stored_compaction(world):
    """The same in a file."""
    options = {"client": world.client, "should_trigger_compaction": lambda _: True}
    stored = SQLiteSession("chat", world.directory / "chat.db")
    return await chat(world, OpenAIResponsesCompactionSession("chat", stored, **options))


@features.add()
async def compaction_in_a_step(world):
    """`run_compaction` in a step, between runs on the underlying session."""
    stored = SQLiteSession("chat", world.directory / "chat.db")

    @rekindle.step(idempotent=True)
    async def compact():
        own = SQLiteSession("chat", world.directory / "chat.db")
        await OpenAIResponsesCompactionSession("chat", own, client=world.client).run_compaction({"force": True})

    first = await run(world, build(world), session=stored)
    await compact()
    return first, await run(world, build(world), session=stored)


async def streamed(world, api):
    async def consume():
        result = runner(world).run_streamed(build(world, api=api), "go")
        texts = [getattr(getattr(event, "data", None), "delta", "") async for event in result.stream_events()]
        return "".join(texts), summary(result)

    return await world.with_failing_stream(consume)


@features.add()
async def responses_stream_error(world):
    """`run_streamed` on the Responses API, with a server error inside the stream, which is retried."""
    return await streamed(world, agents.OpenAIResponsesModel)


@features.add()
async def chat_stream_error(world):
    """The same on Chat Completions."""
    return await streamed(world, agents.OpenAIChatCompletionsModel)


@features.add()
async def lookup(world):
    """A crash in a tool that has `unknown`."""

    @function_tool
    async def pay(amount: int) -> str:
        world.effect("pay")
        await world.crash()
        return f"paid {amount}"

    async def find(amount):
        return f"paid {amount}"

    world.calls(("pay", {"amount": 3}))
    return await run(world, build(world, pay), **{"tools": {"pay": {"unknown": find}}} if world.is_durable else {})


@dataclass
class Notes:
    lines: list = field(default_factory=list)


@features.add()
async def handoffs(world):
    """A hand-off with `on_handoff`, an input filter and dynamic instructions."""
    seats = build(world, name="seats", instructions=lambda ctx, agent: str(ctx.context.lines))
    transfer = handoff(
        seats, on_handoff=lambda ctx: ctx.context.lines.append(world.effect("flight")), input_filter=remove_all_tools
    )
    world.calls(("transfer_to_seats", {}))
    return await run(world, build(world, handoffs=[transfer]), context=Notes())


@features.add()
async def agent_as_tool(world):
    """An agent as a tool."""
    world.calls(("translate", {"input": "cat"}))
    return await run(world, build(world, build(world, name="translator").as_tool("translate", "Translates.")))


@features.add()
async def delegated_usage(world):
    """A tool that runs an agent, and adds its usage."""

    @function_tool
    async def research(ctx: RunContextWrapper) -> str:
        result = await agents.Runner.run(build(world), "cats")
        ctx.usage.add(result.context_wrapper.usage)
        return result.final_output

    world.calls(("research", {}))
    return await run(world, build(world, research))


@features.add()
async def guardrails(world):
    """Input and output guardrails that change the context."""

    def check(ctx, agent, text):
        ctx.context.lines.append(world.effect("check"))
        return GuardrailFunctionOutput(len(ctx.context.lines), tripwire_triggered=len(ctx.context.lines) == 2)

    agent = build(
        world, input_guardrails=[agents.input_guardrail(check)], output_guardrails=[agents.output_guardrail(check)]
    )
    try:
        return await run(world, agent, context=(notes := Notes()))
    except agents.OutputGuardrailTripwireTriggered as error:
        return error.guardrail_result.output.output_info, notes.lines


@features.add()
async def tool_guardrail(world):
    """A tool guardrail."""

    @agents.tool_input_guardrail
    def forbid(data):
        return agents.ToolGuardrailFunctionOutput.reject_content(world.effect("forbidden"))

    return await run(world, build(world, payment(world, tool_input_guardrails=[forbid])))


class City(BaseModel):
    name: str


@features.add()
async def structured_output(world):
    """`output_type`."""
    world.model.script = lambda _: Reply('{"name": "Oslo"}')
    return await run(world, build(world, output_type=City))


@features.add()
async def stop_at_tool(world):
    """`tool_use_behavior`."""
    return await run(world, build(world, payment(world), tool_use_behavior="stop_on_first_tool"))


@features.add()
async def tool_errors(world):
    """`failure_error_function`, and invalid tool arguments."""

    @function_tool(failure_error_function=lambda ctx, error: type(error).__name__)
    def find(number: int) -> str:
        raise KeyError(world.effect("find"))

    world.calls(("find", "{"), ("find", {"number": 1}))
    return await run(world, build(world, find))


@features.add()
async def tool_timeout(world):
    """A tool's `timeout`."""

    @function_tool(timeout=0.02)
    async def hang() -> str:
        await asyncio.sleep(30)
        return world.effect("late")

    world.calls(("hang", {}))
    options = {"tools": {"hang": {"idempotent": True}}} if world.is_durable else {}
    return await run(world, build(world, hang), **options)


@features.add()
async def approvals(world):
    """Approvals through a serialized `RunState`."""
    agent = build(world, payment(world, needs_approval=True))
    state = await agents.RunState.from_string(agent, (await runner(world).run(agent, "go")).to_state().to_string())
    state.approve(state.get_interruptions()[0])
    return await run(world, agent, state)


@features.add()
async def max_turns(world):
    """`max_turns`, and `RunHooks` without effects."""
    seen = []

    class Hooks(agents.RunHooks):
        async def on_tool_end(self, context, agent, tool, result):
            seen.append((result, context.usage.total_tokens))

    try:
        return await run(world, build(world, payment(world)), max_turns=1, hooks=Hooks())
    except agents.MaxTurnsExceeded as error:
        return str(error), seen


@features.add()
async def previous_response(world):
    """`previous_response_id`."""
    first = await runner(world).run(build(world), "a")
    return await run(world, build(world), "b", previous_response_id=first.last_response_id)


@features.add(stop="cannot record the calls of a `LocalShellTool`", when="at once")
async def local_shell(world):
    """`LocalShellTool`."""
    return await run(world, build(world, agents.LocalShellTool(executor=lambda request: "")))
