import asyncio
import operator
import random
import threading
from typing import Annotated, TypedDict

import pytest
from langchain_core.messages import AIMessage, HumanMessage, RemoveMessage
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.types import Command, Send, interrupt
from support import workflow

import rekindle
from rekindle.langgraph import durable
from rekindle.testing import run, simulate
from rekindle.testing.plan import Crash


class State(TypedDict):
    log: Annotated[list, operator.add]


def single(node, state=State):
    return StateGraph(state).add_node("node", node).add_edge(START, "node")


def invoking(graph, input=None):
    return workflow(lambda ctx: graph.ainvoke(input or {"log": []}))


def test_branches_run_in_parallel_and_routers_are_recorded(sessions):
    meeting, calls = threading.Barrier(3, timeout=60), []

    def work(item):
        calls.append(item)
        meeting.wait()
        return {"log": [(item, random.random())]}

    def join(state):
        return {"log": [type(state["log"][0]).__name__]}

    builder = StateGraph(State).add_node(work).add_node(join).add_edge("work", "join")
    builder.add_conditional_edges(START, lambda state: [Send("work", random.random()) for _ in range(3)])
    first = sessions.run(invoking(durable(builder.compile())))
    for event in range(len(first.events["main"]) + 1):
        assert sessions.result(sessions.again(first, Crash("main", event))) == sessions.result(first)
    assert len(calls) == 3 and sessions.result(first)["log"][-1] == "tuple"


def test_interrupts_of_parallel_nodes_and_of_one_node_each_get_their_answer():
    builder = StateGraph(State).add_edge(START, "one").add_edge(START, "two")

    async def one(state):
        return {"log": [interrupt("a"), interrupt("b")]}

    async def two(state):
        return {"log": [interrupt("c")]}

    graph = durable(builder.add_node(one).add_node(two).compile())
    result = run(invoking(graph), signals=[("resume", number) for number in (1, 2, 3)], crash="everywhere")
    assert result == {"log": [1, 3, 2]}


def test_an_answer_that_fails_the_response_schema_is_asked_for_again():
    graph = durable(single(lambda state: {"log": [interrupt("how many?", response_schema=int)]}).compile())
    assert run(invoking(graph), signals=[("resume", "many"), ("resume", 4)]) == {"log": [4]}


def test_a_subgraph_has_its_own_steps_and_may_route_its_parent():
    inner = single(lambda state: {"log": [interrupt("?")]})
    inner.add_node("leave", lambda state: Command(graph=Command.PARENT, goto="after", update={"log": state["log"]}))
    outer = single(inner.add_edge("node", "leave").compile()).add_node("after", lambda state: {"log": ["after"]})
    report = simulate(invoking(durable(outer.compile())), signals={"resume": "yes"}, crash="everywhere")
    assert report.result == {"log": ["yes", "after"]}
    assert "finished step `leave`" in report.events["main"]


def test_an_interrupt_reaches_through_a_graph_that_a_node_invokes():
    inner = single(lambda state: {"log": [interrupt("?")]}).compile()
    graph = durable(single(lambda state: inner.invoke(state)).compile(checkpointer=InMemorySaver()))
    main = workflow(lambda ctx: graph.ainvoke({"log": []}, {"configurable": {"thread_id": "1"}}))
    assert run(main, signals={"resume": "yes"}, crash="everywhere") == {"log": ["yes"]}


def test_messages_keep_their_ids_on_replay(sessions):
    builder = single(lambda state: {"messages": [AIMessage("first"), ("ai", "second")]}, MessagesState)
    builder.add_node("trim", lambda state: {"messages": [RemoveMessage(it.id) for it in state["messages"][:-1]]})
    graph = durable(builder.add_edge("node", "trim").add_edge("trim", END).compile())

    @workflow
    async def main(ctx):
        input = {"messages": ["a", HumanMessage("b"), {"role": "user", "content": "c"}]}
        return [(it.id, it.content) for it in (await graph.ainvoke(input))["messages"]]

    first = sessions.run(main)
    assert [content for _, content in sessions.result(first)] == ["second"]
    for event in range(1, len(first.steps) + 1):
        assert sessions.result(sessions.again(first, Crash("main", event))) == sessions.result(first)


class Database(BaseCheckpointSaver):
    """A checkpointer that outlives sessions."""

    def __init__(self):
        super().__init__()
        store = InMemorySaver()
        self.aget_tuple, self.aput, self.get_next_version = store.aget_tuple, store.aput, store.get_next_version


@pytest.mark.parametrize("saver", [InMemorySaver, Database])
def test_a_thread_continues_and_a_replay_adds_nothing_to_it(saver, sessions):
    graph = durable(single(lambda state: {"log": [len(state["log"])]}).compile(checkpointer=saver()))

    @workflow
    async def twice(ctx):
        await graph.ainvoke({"log": ["in"]}, {"configurable": {"thread_id": "1"}})
        await ctx.checkpoint("between")
        return (await graph.ainvoke({"log": ["in"]}, {"configurable": {"thread_id": "1"}}))["log"]

    first = sessions.run(twice)
    assert sessions.result(first) == ["in", 1, "in", 3]
    assert ("saved a checkpoint" in first.events["main"]) == (saver is Database)
    assert sessions.result(sessions.again(first, Crash("main", 1))) == ["in", 1, "in", 3]
    assert len(run(twice)) == (8 if saver is Database else 4)


def test_the_state_of_a_stored_thread_is_read_and_updated_in_the_store():
    graph = durable(single(lambda state: {"log": [len(state["log"])]}).compile(checkpointer=Database()))
    thread = {"configurable": {"thread_id": "1"}}
    run(workflow(lambda ctx: graph.ainvoke({"log": []}, thread)))

    @workflow
    async def later(ctx):
        before = (await graph.aget_state(thread)).values
        await graph.aupdate_state(thread, {"log": ["edit"]})
        with pytest.raises(rekindle.UsageError, match="aget_state"):
            graph.get_state(thread)
        with pytest.raises(rekindle.UsageError, match="no stored checkpoint `gone`"):
            await graph.ainvoke(None, {"configurable": {"thread_id": "1", "checkpoint_id": "gone"}})
        return [before, await graph.ainvoke({"log": []}, thread)]

    assert run(later) == [{"log": [0]}, {"log": [0, "edit", 2]}]


def test_a_node_that_runs_tools_by_itself_is_not_repeated(sessions):
    graph = durable(single(lambda state: {"messages": []}, MessagesState).compile())
    call = AIMessage("", tool_calls=[{"name": "pay", "args": {}, "id": "1"}])

    @workflow
    async def main(ctx):
        await graph.ainvoke({"messages": [call]})

    first = sessions.run(main)
    with pytest.raises(rekindle.SessionPaused, match="OutcomeUnknown"):
        sessions.again(first, Crash("main", step=list(first.steps)[-1][1]))


def test_outside_a_session_the_graph_runs_as_before():
    graph = durable(single(lambda state: {"log": [interrupt("?")]}).compile(checkpointer=InMemorySaver()))
    thread = {"configurable": {"thread_id": "1"}}
    assert graph.invoke({"log": []}, thread)["__interrupt__"][0].value == "?"
    assert asyncio.run(graph.ainvoke(Command(resume="yes"), thread)) == {"log": ["yes"]}


def test_mistakes_are_named():
    builder = single(lambda state: state)
    with pytest.raises(rekindle.UsageError, match=r"takes the result of `StateGraph.compile\(\)`"):
        durable(builder)
    with pytest.raises(rekindle.UsageError, match="no node `nod`"):
        durable(builder.compile(), nodes={"nod": {"idempotent": False}})

    @workflow
    async def main(ctx):
        return durable(builder.compile()).invoke({"log": []})

    with pytest.raises(rekindle.SessionPaused, match="use the graph's `ainvoke`"):
        run(main)
