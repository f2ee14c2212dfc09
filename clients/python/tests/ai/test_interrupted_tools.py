"""The ways on from a pause in a call that may have acted."""

import asyncio
import contextlib
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import agents
import openai
import pydantic_ai
import pytest
from features_langgraph import chain
from langchain_core.tools import StructuredTool, ToolException
from langchain_openai import ChatOpenAI
from langgraph.graph import MessagesState
from langgraph.prebuilt import ToolNode, create_react_agent
from mock_model import MockModel, Reply
from sessions import Sessions
from support import calling, workflow

import rekindle
from rekindle.langgraph import durable
from rekindle.openai_agents import Runner
from rekindle.pydantic_ai import Durability
from rekindle.testing.plan import Crash
from tools.cluster import TIMEOUT, Cluster, until

Tool = Callable[[], str]
Options = dict[str, Any]


async def node(refund: Tool, options: Options) -> Any:
    graph = durable(chain(lambda _: {"log": [refund()]}).compile(), nodes={"n0": options})
    return (await graph.ainvoke({"log": []}))["log"][0]


async def tool_node(refund: Tool, options: Options) -> Any:
    graph = durable(chain(ToolNode([refund]), state=MessagesState).compile(), tools={"refund": options})
    call = {"role": "assistant", "content": "", "tool_calls": [{"name": "refund", "args": {}, "id": "1"}]}
    return (await graph.ainvoke({"messages": [call]}))["messages"][-1].content


async def pydantic_tool(refund: Tool, options: Options) -> Any:
    tools = [pydantic_ai.Tool(refund, metadata={"rekindle": options})]
    return (await pydantic_ai.Agent("openai-chat:mock", tools=tools, capabilities=[Durability()]).run("go")).output


async def openai_tool(refund: Tool, options: Options) -> Any:
    agent = agents.Agent("shop", model="mock", tools=[agents.function_tool(refund)])
    return (await Runner.run(agent, "go", tools={"refund": options})).final_output


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("held"), nodes=1) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("run", "remedy"),
    [
        *((it, "supply") for it in (node, tool_node, pydantic_tool, openai_tool)),
        *((node, it) for it in ("declare", "look up", "run again", "cancel")),
    ],
)
def test_a_call_in_doubt_waits_for_a_remedy(cluster: Cluster, model: MockModel, run: Any, remedy: str) -> None:
    model.script = calling(("refund", {}))
    app, refunds, options = rekindle.App(f"held-{uuid.uuid4().hex[:8]}"), list[None](), Options()

    def refund() -> str:
        """Refunds."""
        refunds.append(None)
        if len(refunds) == 1:
            raise rekindle.OutcomeUnknown("the reply was lost")
        return "refunded"

    @app.workflow
    async def main(ctx: rekindle.Context) -> Any:
        with contextlib.suppress(rekindle.OutcomeUnknown):
            return await run(refund, options)

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(main)
        for is_first in True, False:
            with pytest.raises(rekindle.SessionPaused, match="was interrupted") as paused:
                handle.result(TIMEOUT, or_paused=True)
            if is_first:
                handle.resume()
        assert len(refunds) == 1
        step = str(paused.value).partition("--step ")[2].split()[0].strip("'")
        if remedy == "cancel":
            handle.cancel()
            until(lambda: handle.status().status == "cancelled")
        else:
            options |= {"declare": {"idempotent": True}, "look up": {"unknown": lambda _: {"log": ["refunded"]}}}.get(remedy, {})
            result = ["--result", '{"log": ["refunded"]}' if run is node else '"refunded"'] if remedy == "supply" else ["--confirm", "n0"]
            cluster.cli("session", *(["resume", handle.id] if options else ["repair", handle.id, "--step", step, *result]))
            assert handle.result(TIMEOUT, or_paused=True) == "refunded"
    assert len(refunds) == (2 if remedy in ("declare", "run again") else 1)


def crash_in(sessions: Sessions, main: Any, name: str) -> Any:
    first = sessions.run(main)
    key = next(key for _, key in first.steps if f"/{name}" in key)
    return sessions.result(sessions.again(first, Crash("main", step=key)))


def test_a_crash_in_a_node_pauses_unless_it_is_declared(sessions: Sessions) -> None:
    assert crash_in(sessions, workflow(lambda ctx: node(lambda: "done", {"idempotent": True})), "n0") == "done"
    with pytest.raises(rekindle.SessionPaused, match=r'node `n0` was interrupted.*nodes=\{"n0": \{"idempotent": True'):
        crash_in(sessions, workflow(lambda ctx: node(lambda: "done", {})), "n0")


@pytest.mark.filterwarnings("ignore:create_react_agent")
def test_the_model_call_of_a_prebuilt_agent_runs_again(sessions: Sessions, model: MockModel) -> None:
    model.script = calling()
    graph = durable(create_react_agent(ChatOpenAI(model="mock"), []))

    async def ask(ctx: rekindle.Context) -> int:
        return len((await graph.ainvoke({"messages": ["go"]}))["messages"])

    assert crash_in(sessions, workflow(ask), "agent") == 2


def handling_agent(refund: Tool) -> Any:
    return create_react_agent(ChatOpenAI(model="mock"), ToolNode([refund], handle_tool_errors=True))


async def handling_node(refund: Tool, options: Options) -> Any:
    return await durable(handling_agent(refund), tools={"refund": options}).ainvoke({"messages": ["go"]})


async def handling_tool(refund: Tool, options: Options) -> Any:
    agent = create_react_agent(ChatOpenAI(model="mock"), [StructuredTool.from_function(refund, handle_tool_error=True)])
    return await durable(agent, tools={"refund": options}).ainvoke({"messages": ["go"]})


async def invoked_agent(refund: Tool, options: Options) -> Any:
    agent = handling_agent(refund)
    graph = chain(lambda state: agent.invoke(state), state=MessagesState).compile()
    return await durable(graph, tools={"refund": options}).ainvoke({"messages": ["go"]})


@pytest.mark.filterwarnings("ignore:create_react_agent")
@pytest.mark.parametrize(
    ("run", "handled"),
    [
        (openai_tool, RuntimeError),
        (handling_node, RuntimeError),
        (handling_tool, ToolException),
        (invoked_agent, RuntimeError),
        (pydantic_tool, pydantic_ai.ModelRetry),
        (pydantic_tool, pydantic_ai.exceptions.ToolFailed),
    ],
)
def test_only_a_repeatable_tool_tells_the_model_of_a_lost_reply(sessions: Sessions, model: MockModel, run: Any, handled: Any) -> None:
    def count_requests(cause: Exception, options: Options) -> int:
        def refund() -> str:
            """Refunds."""
            raise handled("the refund failed") from cause

        async def main(ctx: rekindle.Context) -> None:
            await run(refund, options)

        model.requests.clear()
        sessions.run(workflow(main))
        return len(model.requests)

    model.script = calling(("refund", {}))
    assert count_requests(ConnectionRefusedError(), {}) == count_requests(ConnectionResetError(), {"idempotent": True}) == 2
    with pytest.raises(rekindle.SessionPaused, match="was interrupted"):
        count_requests(ConnectionResetError(), {})
    assert len(model.requests) == 1


@pytest.mark.parametrize("framework", ["pydantic_ai", "openai_agents"])
def test_the_model_does_not_learn_of_a_framework_s_own_timeout(sessions: Sessions, model: MockModel, framework: str) -> None:
    async def refund() -> str:
        """Refunds."""
        return await asyncio.Future[str]()

    async def main(ctx: rekindle.Context) -> None:
        if framework == "pydantic_ai":
            tools = [pydantic_ai.Tool(refund, timeout=0.02)]
            await pydantic_ai.Agent("openai-chat:mock", tools=tools, capabilities=[Durability()]).run("go")
        else:
            await Runner.run(agents.Agent("shop", model="mock", tools=[agents.function_tool(refund, timeout=0.02)]), "go")

    model.script = calling(("refund", {}))
    with pytest.raises(rekindle.SessionPaused, match="tool `refund` timed out"):
        sessions.run(workflow(main))
    assert len(model.requests) == 1


@pytest.mark.parametrize(("options", "runs"), [({}, 1), ({"idempotent": True}, 2)])
def test_a_rate_limit_repeats_only_a_declared_node(model: MockModel, options: Options, runs: int) -> None:
    replies = [Reply("slow down", status=429), Reply("done")]
    refunds = list[None]()

    def refund_and_explain() -> str:
        refunds.append(None)
        return ChatOpenAI(model="mock", max_retries=0).invoke("explain").text

    async def main(ctx: rekindle.Context) -> None:
        with contextlib.suppress(openai.RateLimitError):
            await node(refund_and_explain, options)

    model.script = lambda request: replies.pop(0)
    rekindle.testing.run(workflow(main))
    assert len(refunds) == runs


def test_a_crash_in_a_hand_off_pauses_only_if_it_has_a_callback(sessions: Sessions, model: MockModel) -> None:
    model.script = calling(("transfer_to_billing", {}))

    def transferring(**options: Any) -> Any:
        async def ask(ctx: rekindle.Context) -> str:
            handoff = agents.handoff(agents.Agent("billing", model="mock"), **options)
            return str((await Runner.run(agents.Agent("desk", model="mock", handoffs=[handoff]), "go")).last_agent.name)

        return workflow(ask)

    assert crash_in(sessions, transferring(), "handoff") == "billing"
    with pytest.raises(rekindle.SessionPaused, match="the `on_handoff` of `transfer_to_billing` was interrupted"):
        crash_in(sessions, transferring(on_handoff=lambda _: None), "handoff")
