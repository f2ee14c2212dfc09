import asyncio
from dataclasses import dataclass, field
from datetime import timedelta

import pytest
from mcp.server.mcpserver import MCPServer
from mock_model import API_KEY, Reply
from pydantic_ai import Agent, ModelRetry, RunContext
from pydantic_ai.capabilities import HandleDeferredToolCalls
from pydantic_ai.mcp import MCPToolset
from support import calling, workflow

import rekindle
from rekindle.pydantic_ai import Durability
from rekindle.testing import run, simulate
from rekindle.testing.plan import Crash

MODEL = "openai-chat:mock"


@dataclass
class Deps:
    total: int = 0
    items: list = field(default_factory=list)
    key: str = API_KEY


def test_a_replay_repeats_what_tools_changed_in_deps(model, sessions):
    agent = Agent(MODEL, deps_type=Deps, capabilities=[Durability()])
    model.script = calling(("add", {"price": 3}), ("add", {"price": 4}))

    @agent.tool
    def add(ctx: RunContext[Deps], price: int) -> str:
        ctx.deps.total += price
        ctx.deps.items.append(price)
        return "added"

    @workflow
    async def shop(ctx):
        items = []
        await agent.run("buy", deps=(deps := Deps(items=items)))
        return [deps.total, items]

    assert run(shop, crash="everywhere") == [7, [3, 4]]
    sessions.run(shop)
    assert API_KEY not in repr(sessions.frames)


def test_model_retry_is_a_result_and_not_a_failed_step(model, sessions):
    agent = Agent(MODEL, capabilities=[Durability(tool_step={"retry": 5})])
    model.script = calling(("find", {"name": "x"}))
    calls = []

    @agent.tool_plain
    async def find(name: str) -> str:
        calls.append(name)
        raise ModelRetry("use the full name")

    outcome = sessions.run(workflow(lambda ctx: _output(agent.run("find x"))))
    assert "use the full name" in sessions.result(outcome) and calls == ["x"]
    assert {header["outcome"] for header, _ in outcome.steps.values()} == {"ok"}


def test_a_replay_does_not_contact_an_mcp_server(model, sessions):
    server, calls = MCPServer("stock"), []

    @server.tool()
    def stock(item: str) -> str:
        calls.append(item)
        return f"3 of {item}"

    agent = Agent(MODEL, toolsets=[MCPToolset(server, id="stock")], capabilities=[Durability()])
    model.script = calling(("stock", {"item": "pens"}))
    first = sessions.run(workflow(lambda ctx: _output(agent.run("pens?"))))
    assert any("get_tools" in key for _, key in first.steps)
    server.remove_tool("stock")
    again = sessions.again(first, Crash("main", len(first.steps)))
    assert sessions.result(again) == sessions.result(first) == "3 of pens" and calls == ["pens"]


def test_run_stream_publishes_tokens_and_a_plain_run_does_not(model):
    agent = Agent("openai-responses:mock", capabilities=[Durability()])
    model.script = lambda request: Reply(f"hello {request.prompts[-1]}")

    @workflow
    async def chat(ctx):
        async with agent.run_stream("one") as streamed:
            first = await streamed.get_output()
        return [first, (await agent.run("two", message_history=streamed.all_messages())).output]

    report = simulate(chat, crash="everywhere")
    assert (report.result, report.streams["main"]) == (["hello one", "hello two"], ["hello ", "one"])


def test_a_wait_for_a_resume_token_times_out_durably(model):
    tokens = []
    handler = HandleDeferredToolCalls(lambda ctx, requests, token: tokens.append(token), timeout=timedelta(days=2))
    agent = Agent(MODEL, capabilities=[handler, Durability()])
    agent.tool_plain(name="pay", requires_approval=True)(lambda: "paid")
    model.script = calling(("pay", {}))
    report = simulate(workflow(lambda ctx: _output(agent.run("pay"))))
    assert "No decision" in report.result and report.elapsed == timedelta(days=2)
    assert len(tokens) == 1 and tokens[0].startswith("test/event_")


def test_outside_a_session_the_agent_runs_as_before(model):
    model.script = lambda request: Reply("plain")
    assert asyncio.run(_output(Agent(MODEL, capabilities=[Durability()]).run("hi"))) == "plain"


def test_model_calls_wait_for_a_declared_limit(model):
    app, agent = rekindle.App("limited"), Agent(MODEL, capabilities=[Durability(model_step={"limit": "provider"})])
    model.script = lambda request: Reply("hello")

    @app.workflow
    async def twice(ctx):
        return [(await agent.run("hi")).output for _ in range(2)]

    with pytest.raises(rekindle.SessionPaused, match="which no `app.limit` declares"):
        run(twice)
    app.limit("provider", rate="1/h")
    assert simulate(twice).elapsed >= timedelta(minutes=59)


def test_a_model_call_costs_what_its_prompt_says(model):
    limits = ["provider", rekindle.Permit("tokens", key=lambda _: rekindle.labels()["tenant"], cost=len)]
    agent = Agent(MODEL, capabilities=[Durability(model_step={"limit": limits})])
    app = rekindle.App("limited")
    app.limit("provider", concurrent=1)
    app.limit("tokens", rate="1/h")
    model.script = lambda request: Reply("hello")

    @app.workflow
    async def twice(ctx):
        return [(await agent.run("seven c")).output for _ in range(2)]

    assert round(simulate(twice, labels={"tenant": "ada"}).elapsed / timedelta(hours=1)) == 7


def test_an_unknown_step_option_is_refused():
    with pytest.raises(rekindle.UsageError, match="unknown step option 'idempotant'"):
        Durability(tool_step={"idempotant": True})


async def _output(running):
    return (await running).output
