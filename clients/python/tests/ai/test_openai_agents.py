import asyncio
from dataclasses import dataclass

import agents
import pytest
from agents import Agent, GuardrailFunctionOutput, RunContextWrapper, function_tool, handoff
from agents.mcp import MCPServer
from mcp import types
from mock_model import Reply
from openai import AsyncOpenAI
from support import calling, workflow

import rekindle
from rekindle.openai_agents import Runner
from rekindle.testing import run, simulate
from rekindle.testing.plan import Crash


@dataclass
class Trip:
    seat: str = ""
    flight: str = ""


def replayed(sessions, model, main):
    """Returns the result and the steps, which a replay of the whole run must reproduce without a model call."""
    first = sessions.run(main)
    requests = len(model.requests)
    again = sessions.again(first, Crash("main", len(first.events["main"])))
    assert again.has_crashed and sessions.result(again) == sessions.result(first) and len(model.requests) == requests
    return sessions.result(first), [key.split("/")[2].partition(":")[0] for _, key in first.steps]


def test_hand_offs_and_tools_are_steps_whose_changes_a_replay_repeats(model, sessions):
    calls = []

    @function_tool
    def pick(ctx: RunContextWrapper[Trip], seat: str) -> str:
        ctx.context.seat = seat
        return "picked"

    def on_handoff(ctx):
        calls.append("handoff")
        ctx.context.flight = "FL-1"

    seats = Agent("seats", model=agents.OpenAIChatCompletionsModel("mock", AsyncOpenAI()), tools=[pick])
    triage = Agent("triage", model="mock", handoffs=[handoff(seats, on_handoff=on_handoff)])
    model.script = calling(("transfer_to_seats", {}), ("pick", {"seat": "3A"}))

    @workflow
    async def main(ctx):
        result = await Runner.run(triage, "a seat", context=(trip := Trip()))
        return [result.last_agent is seats, trip.seat, trip.flight]

    steps = ["model", "handoff.seats", "model", "tool.pick", "model"]
    assert replayed(sessions, model, main) == ([True, "3A", "FL-1"], steps)
    assert calls == ["handoff"]


def test_the_permits_of_a_model_get_its_prompt_and_those_of_a_tool_its_arguments(model):
    seen = []
    options = {"limit": rekindle.Permit("tokens", cost=lambda request: seen.append(request) or 2)}
    app = rekindle.App("limited")
    app.limit("tokens", rate="100/s")
    model.script = calling(("pick", {"seat": "3A"}))

    @function_tool
    def pick(seat: str) -> str:
        return "picked"

    @app.workflow
    async def main(ctx):
        await Runner.run(Agent("seats", model="mock", tools=[pick]), "a seat", model_step=options, tool_step=options)

    run(main, replay=False)
    assert seen == ["a seat", {"seat": "3A"}, 'a seat\n{"seat": "3A"}\npicked']


@dataclass
class Journey:
    trip: Trip
    stops: list
    failures: int = 0


def test_a_replay_changes_the_same_objects_as_a_tool_that_failed(model, sessions):
    @function_tool
    def pick(ctx: RunContextWrapper[Journey]) -> str:
        ctx.context.trip.seat = "3A"
        ctx.context.stops = [*ctx.context.stops, "Lisbon"]
        ctx.context.failures += 1
        raise LookupError("sold out")

    model.script = calling(("pick", {}))

    @workflow
    async def main(ctx):
        journey = Journey(trip := Trip(), stops := ["Oslo"])
        await Runner.run(Agent("seats", model="mock", tools=[pick]), "a seat", context=journey)
        return [trip.seat, stops, journey.stops, journey.failures]

    assert replayed(sessions, model, main)[0] == ["3A", ["Oslo"], ["Oslo", "Lisbon"], 1]


def test_the_model_is_not_told_to_repeat_a_tool_that_may_have_succeeded(model):
    class Receipt:
        def __str__(self):
            return "receipt 7"

    @function_tool
    def pay() -> object:
        return Receipt()

    @function_tool
    async def ship() -> None:
        await asyncio.Future()

    model.script = calling(("pay", {}), ("ship", {}))
    agent = Agent("shop", model="mock", tools=[pay, ship])
    main = workflow(lambda ctx: _output(Runner.run(agent, "buy", tools={"ship": {"timeout": 0.01}})))
    with pytest.raises(rekindle.SessionPaused, match="tool `ship` timed out"):
        run(main)
    assert [request.results for request in model.requests] == [[], ["receipt 7"]]


def test_an_agent_as_a_tool_and_a_guardrail_are_recorded(model, sessions):
    checks = []

    @agents.input_guardrail(run_in_parallel=False)
    def polite(ctx, agent, input):
        checks.append(input)
        return GuardrailFunctionOutput(None, tripwire_triggered=False)

    translator = Agent("translator", model="mock").as_tool("translate", "Translates.")
    outer = Agent("outer", model="mock", tools=[translator], input_guardrails=[polite])
    delegate = calling(("translate", {"input": "cat"}))
    model.script = lambda request: delegate(request) if request.tools else Reply("Katze")
    main = workflow(lambda ctx: _output(Runner.run(outer, "cat?")))
    assert replayed(sessions, model, main) == ("Katze", ["guardrail.polite", "model", "model", "model"])
    assert checks == ["cat?"]


class Stock(MCPServer):
    name = "stock"
    connect = cleanup = list_prompts = get_prompt = None

    def __init__(self):
        super().__init__()
        self.calls = []

    async def list_tools(self, run_context=None, agent=None):
        self.calls.append("list")
        return [types.Tool(name="stock", input_schema={"type": "object"})]

    async def call_tool(self, tool_name, arguments, meta=None):
        self.calls.append("call")
        return types.CallToolResult(content=[types.TextContent(type="text", text="3 pens")])


def test_a_replay_does_not_contact_an_mcp_server(model, sessions):
    server = Stock()
    model.script = calling(("stock", {}))
    main = workflow(lambda ctx: _output(Runner.run(Agent("assistant", model="mock", mcp_servers=[server]), "pens?")))
    assert replayed(sessions, model, main)[0] == "3 pens"
    assert server.calls == ["list", "call", "list"]


def test_a_tool_is_retried_only_if_the_user_says_so(model):
    attempts = []

    @function_tool
    def flaky() -> str:
        attempts.append(rekindle.step_attempt())
        if rekindle.step_attempt() < 3:
            raise ConnectionRefusedError("down")
        return "up"

    agent, model.script = Agent("assistant", model="mock", tools=[flaky]), calling(("flaky", {}))
    assert "error" in run(workflow(lambda ctx: _output(Runner.run(agent, "go"))))
    assert run(workflow(lambda ctx: _output(Runner.run(agent, "go", tools={"flaky": {"retry": 3}})))) == "up"
    assert attempts == [1, 1, 2, 3]


def test_without_an_approver_the_role_gets_the_interruptions_and_the_events(model):
    agent = Agent(
        "assistant", model="mock", tools=[function_tool(lambda: "was paid", name_override="pay", needs_approval=True)]
    )
    model.script = calling(("pay", {}))

    @workflow
    async def main(ctx):
        first = await Runner.run(agent, "pay")
        state = first.to_state()
        if await ctx.signal("go", bool):
            state.approve(first.interruptions[0])
        events = [event async for event in Runner.run_streamed(agent, state).stream_events()]
        return "".join(getattr(getattr(event, "data", None), "delta", "") for event in events)

    report = simulate(main, signals={"go": True}, crash="everywhere")
    assert (report.result, report.streams["main"]) == ("was paid", ["was ", "paid"])


def test_an_agent_still_runs_outside_a_session(model):
    agent = Agent("assistant", model="mock", tools=[function_tool(lambda: "pong", name_override="ping")])
    model.script = calling(("ping", {}))
    assert run(workflow(lambda ctx: _output(Runner.run(agent, "go")))) == "pong"
    assert (
        asyncio.run(_output(Runner.run(agent, "go"))) == asyncio.run(_output(agents.Runner.run(agent, "go"))) == "pong"
    )


async def _output(running):
    return (await running).final_output
