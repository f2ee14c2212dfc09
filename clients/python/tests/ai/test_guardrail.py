"""`ctx.allowed`, and the tools that follow the protocol."""

import json
import os
import random
from dataclasses import dataclass
from pathlib import Path

import agents
import pydantic_ai
import pytest
from mock_model import Reply
from support import calling

import rekindle
import rekindle.openai_agents
import rekindle.pydantic_ai
from rekindle.testing import run, simulate

PROTOCOL = Path(__file__).parent / "apps/refunds.scr"
SEQUENCES = int(os.environ.get("GUARDRAIL_SEQUENCES", 10))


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


@pytest.fixture(params=["pydantic_ai", "openai_agents"])
def app(request, model):
    if request.param == "pydantic_ai":
        capabilities = [rekindle.pydantic_ai.ProtocolTools(exclude=["close"]), rekindle.pydantic_ai.Durability()]
        agent = pydantic_ai.Agent("openai-chat:mock", capabilities=capabilities)

        async def play(ctx, prompt):
            return (await agent.run(prompt)).output
    else:
        agent = agents.Agent("agent", model="mock", tools=[rekindle.openai_agents.ProtocolTools(exclude=["close"])])

        async def play(ctx, prompt):
            return (await rekindle.openai_agents.Runner.run(agent, prompt, max_turns=50)).final_output

    return refunds(play)


def test_allowed_follows_sends_receives_and_checkpoints():
    async def play(ctx, _):
        seen = ctx.restored or []
        if not seen:
            seen.append([(it.to, it.label, it.schema) for it in ctx.allowed()])
            await ctx.send("billing", "check", Order(1))
            seen.append(await ctx.allowed())
            await ctx.receive("billing")
        await ctx.checkpoint([seen[0], list(seen[1])])
        return [*seen, {it.label: it.schema for it in ctx.allowed()}]

    order = {"type": "object", "properties": {"id": {"type": "integer"}}, "required": ["id"]}
    first, waiting, checked = run(refunds(play), crash="everywhere")
    assert sorted(first) == [
        ["billing", "check", order | {"description": "Checks an order."}],
        ["billing", "close", None],
    ]
    assert waiting == []
    assert checked == {"refund": {"type": "integer"}, "drop": None, "close": None}


def test_allowed_has_a_multicast_and_refuses_lanes(tmp_path):
    (tmp_path / "pool.scr").write_text(
        """global protocol Pool(role boss, role worker[N]) {
          hello(str) from boss to worker[*];
          par i in worker { job() from boss to worker[i]; done() from worker[i] to boss; }
          bye() from boss to worker[*];
        }"""
    )
    app = rekindle.App("pool", protocol=tmp_path / "pool.scr")

    @app.role("boss")
    async def boss(ctx):
        [first] = ctx.allowed()
        await ctx.send("worker[*]", "hello", "hi")
        with pytest.raises(rekindle.UsageError, match="in the lanes"):
            ctx.allowed()
        await ctx.send("worker[*]", "job")
        await ctx.gather("worker")
        [last] = ctx.allowed()
        await ctx.send(last.to, last.label)
        return [first.to, first.label, last.label, ctx.allowed()]

    @app.role("worker", count=2)
    async def worker(ctx):
        while (label := (await ctx.receive("boss")).label) != "bye":
            if label == "job":
                await ctx.send("boss", "done")

    assert run(app) == ["worker[*]", "hello", "bye", []]


def test_the_tools_follow_the_state_and_an_illegal_call_names_the_legal_ones(app, model):
    model.script = calling(*[("refund", {"payload": 40})] * 3, ("check", {"id": 1}), ("refund", {"payload": 40}))
    report = simulate(app, "refund me")
    assert [sorted(it.tools) for it in model.requests] == [["check"]] * 4 + [["drop", "refund"], ["check"]]
    assert model.requests[0].tools["check"]["properties"] == {"id": {"type": "integer"}}
    *errors, checked, _ = model.requests[-1].results
    assert all(
        "`refund` is not allowed now and had no effect. The protocol now allows: `check`." in it for it in errors
    )
    assert json.loads(checked)["replies"] == [{"from": "billing", "label": "eligible", "payload": 40}]
    assert report.outputs["billing"] == [["check", 1], ["refund", 40]]


CALLS = [("check", {"id": 1}), ("check", {"id": 2}), ("check", {"id": "x"}), ("check", "{broken"), ("drop", {})]
CALLS += [("refund", {"payload": 5}), ("refund", {"payload": 5}), ("refund", {"payload": "all"}), ("refund", {})]


def legal(calls):
    """A model of the protocol, written without the SDK: whether each call takes effect."""
    is_checked = False
    for name, arguments in calls:
        is_valid = arguments in ({"id": 1}, {"id": 2}, {"payload": 5}) or name == "drop"
        takes_effect = is_valid and (name == "check") != is_checked
        if takes_effect:
            is_checked = arguments == {"id": 1}
        yield takes_effect


def test_no_random_sequence_of_calls_breaks_the_protocol(app, model):
    for seed in range(SEQUENCES):
        draw = random.Random(seed)
        turns = [draw.choices(CALLS, k=draw.choice([1, 1, 2, 3])) for _ in range(draw.randint(1, 4))]
        calls = [call for turn in turns for call in turn]
        starts = {sum(map(len, turns[:at])): turn for at, turn in enumerate(turns)}
        model.script = lambda it, starts=starts: Reply("done", starts.get(len(it.results), []))
        expected = list(legal(calls))
        model.requests.clear()
        # Each turn is an event, so the agent always has this one.
        report = simulate(app, "go", kill=("agent", draw.randint(1, len(turns) + sum(expected))))
        effects = [[name, next(iter(arguments.values()), None)] for (name, arguments), ok in zip(calls, expected) if ok]
        assert report.outputs["billing"] == effects, seed
        assert len(model.requests) == len(turns) + 1, seed
        for result, takes_effect in zip(model.requests[-1].results, expected, strict=True):
            is_explained = any(it in result for it in ("now allows: `", "arguments are invalid: ", "Invalid JSON"))
            assert (result.startswith('{"sent"'), is_explained) == (takes_effect, not takes_effect), (seed, result)


@pytest.mark.parametrize("answer, effects", [("approve", ["paid"]), ("reject", [])])
def test_an_external_role_approves_a_tool(tmp_path, model, answer, effects):
    (tmp_path / "pay.scr").write_text(
        """global protocol Pay(role agent, role manager) {
          rec Loop { choice at agent {
            review(Call) from agent to manager;
            choice at manager { approve() from manager to agent; } or { reject(bool) from manager to agent; }
            continue Loop;
          } or { done() from agent to manager; } }
        }"""
    )
    app, paid = rekindle.App("pay", protocol=tmp_path / "pay.scr"), []
    agent = pydantic_ai.Agent("openai-chat:mock", capabilities=[rekindle.pydantic_ai.Durability(approver="manager")])
    agent.tool_plain(name="pay", requires_approval=True)(lambda: paid.append("paid"))
    model.script = lambda it: Reply("done", [] if it.results else [("pay", {})])

    @app.role("agent")
    async def play(ctx):
        await agent.run("pay")
        await ctx.send("manager", "done")

    app.external("manager")
    run(app, signals=[("manager", answer, True)])
    assert paid == effects
