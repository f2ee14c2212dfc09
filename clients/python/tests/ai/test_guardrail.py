"""`ctx.allowed`, and the tools that follow the protocol."""

import contextlib
import json
import os
import random
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pydantic_ai
import pytest
from guarded import Order, refunds, with_framework
from mock_model import Reply
from support import calling

import rekindle
import rekindle.pydantic_ai
from rekindle.testing import run, simulate
from tools.cluster import TIMEOUT, Dev

FRAMEWORKS = ["pydantic_ai", "openai_agents"]
# `GUARDRAIL_SEQUENCES=1000` makes a long run.
SEQUENCES = int(os.environ.get("GUARDRAIL_SEQUENCES", 40))
# One sequence in so many begins by killing a worker.
KILL_EVERY = min(100, SEQUENCES)


@pytest.fixture(params=FRAMEWORKS)
def app(request, model):
    return with_framework(request.param)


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
CALLS += [("check", {"id": 1, "idd": 2})]


def legal(calls):
    """A model of the protocol, written without the SDK: whether each call takes effect."""
    is_checked = False
    for name, arguments in calls:
        is_valid = arguments in ({"id": 1}, {"id": 2}, {"payload": 5}) or name == "drop"
        takes_effect = is_valid and (name == "check") != is_checked
        if takes_effect:
            is_checked = arguments == {"id": 1}
        yield takes_effect


class Sequence:
    """Random turns of a model, each with one or more calls."""

    def __init__(self, seed):
        self.seed, self.draw = seed, random.Random(seed)
        self.turns = [
            self.draw.choices(CALLS, k=self.draw.choice([1, 1, 2, 3])) for _ in range(self.draw.randint(1, 4))
        ]
        self.calls = [call for turn in self.turns for call in turn]
        self.expected = list(legal(self.calls))
        self.starts = {sum(map(len, self.turns[:at])): turn for at, turn in enumerate(self.turns)}

    def reply(self, request):
        self.results = request.results
        return Reply("done", self.starts.get(len(request.results), []))

    def verify(self, received):
        """Compares what the billing role has received, and what the model was told."""
        effects = [
            [name, next(iter(arguments.values()), None)]
            for (name, arguments), ok in zip(self.calls, self.expected)
            if ok
        ]
        assert received == effects, self.seed
        for result, takes_effect in zip(self.results, self.expected, strict=True):
            is_explained = any(it in result for it in ("now allows: `", "arguments are invalid: ", "Invalid JSON"))
            assert (result.startswith('{"sent"'), is_explained) == (takes_effect, not takes_effect), (self.seed, result)


def test_no_random_sequence_of_calls_breaks_the_protocol(app, model):
    for sequence in map(Sequence, range(10)):
        model.script = sequence.reply
        model.requests.clear()
        # Each turn is an event, so the agent always has this one.
        event = sequence.draw.randint(1, len(sequence.turns) + sum(sequence.expected))
        sequence.verify(simulate(app, "go", kill=("agent", event)).outputs["billing"])
        assert len(model.requests) == len(sequence.turns) + 1, sequence.seed


@pytest.mark.slow
@pytest.mark.independent
@pytest.mark.timeout(300 + SEQUENCES)
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_many_sequences_at_once_under_crashes(framework, model, tmp_path):
    """Each agent also crashes once, because a random one of its model calls is refused."""
    sequences, kills = [Sequence(seed) for seed in range(SEQUENCES)], []
    crashes = {it.seed: it.draw.choice([*it.starts, len(it.calls)]) for it in sequences}

    def script(request):
        seed = int(request.prompts[0])
        if crashes.get(seed) == len(request.results):
            del crashes[seed]
            return Reply("refused", status=400)
        return sequences[seed].reply(request)

    def play(sequence):
        handle = client.start("refunds", str(sequence.seed))
        if sequence.seed % KILL_EVERY == KILL_EVERY // 2:
            pid_file = tmp_path / f"effects.{'billing' if sequence.seed % 300 == 150 else 'agent'}"
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                os.kill(int(pid_file.read_text()), signal.SIGKILL)
                kills.append(sequence.seed)
        assert handle.result(TIMEOUT, or_paused=True) == "done"
        sequence.verify(list(handle.outputs("billing")))
        return len(handle.status().recoveries)

    model.script = script
    with Dev(Path(__file__).parent / "apps/guarded.py", FRAMEWORK=framework) as cluster:
        with cluster.client() as client, ThreadPoolExecutor(16) as pool:
            recoveries = list(pool.map(play, sequences))
    assert min(recoveries) >= 1 and kills and not crashes
    calls = [takes_effect for sequence in sequences for takes_effect in sequence.expected]
    print(
        f"\n{framework}: {len(sequences)} sequences, {sum(calls)} calls sent, {calls.count(False)} refused, "
        f"{len(kills)} workers killed, {sum(recoveries)} recoveries"
    )


def test_a_misspelt_exclusion_is_an_error(model):
    agent = pydantic_ai.Agent("openai-chat:mock", capabilities=[rekindle.pydantic_ai.ProtocolTools(exclude=["clsoe"])])
    with pytest.raises(rekindle.SessionPaused, match="no message `clsoe` to exclude"):
        run(refunds(lambda ctx, prompt: agent.run("go")))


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
