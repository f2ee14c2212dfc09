import asyncio
import contextlib
import operator
import random
import threading
from typing import Annotated, TypedDict

import pytest
from features_langgraph import THREAD, Database, calling, chain
from langchain_core.messages import AIMessage, HumanMessage, RemoveMessage
from langgraph.cache.memory import InMemoryCache
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.types import CachePolicy, Command, RetryPolicy, Send, interrupt
from support import workflow

import rekindle
from rekindle.langgraph import durable, policies
from rekindle.testing import run, simulate
from rekindle.testing.plan import Crash
from rekindle.worker.replay.scope import current_run


class State(TypedDict):
    log: Annotated[list, operator.add]


def single(node, state=State):
    return StateGraph(state).add_node("node", node).add_edge(START, "node")


def invoking(graph, input=None):
    return workflow(lambda ctx: graph.ainvoke(input or {"log": []}))


def test_the_permits_of_a_node_get_its_input():
    limit = rekindle.Permit("tokens", cost=lambda state: len(state["log"]))
    graph = durable(single(lambda state: {"log": []}).compile(), nodes={"node": {"limit": limit}})
    app = rekindle.App("limited")
    app.limit("tokens", rate="1/h")

    @app.workflow
    async def twice(ctx):
        for _ in range(2):
            await graph.ainvoke({"log": [1, 2, 3]})

    assert round(simulate(twice).elapsed.total_seconds() / 3600) == 3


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


@pytest.mark.parametrize("entries", ["lost", "kept", "shared", "expired"])
def test_a_journal_without_cache_lookups_replays(sessions, monkeypatch, entries):
    """Release 0.3 let LangGraph use the cache directly. Its hits came from the session itself, or from a shared cache."""
    calls, cache = [], InMemoryCache()

    async def costly(state):
        calls.append(state["log"][0])
        return {"log": [state["log"][0].upper()]}

    policy = CachePolicy(ttl=-1 if entries == "expired" else None)
    builder = StateGraph(State).add_node(costly, cache_policy=policy).add_edge(START, "costly")
    graph = durable(builder.compile(cache=cache))
    # The first run and the one that crashes are those of the release.
    wrappers = [lambda it, _: it, lambda it, _: it, policies.RecordedCache]

    async def ask():
        return [(await graph.ainvoke({"log": [text]}))["log"][-1] for text in "aab"]

    async def body(ctx):
        monkeypatch.setattr(policies, "RecordedCache", wrappers.pop(0))
        current_run.get().signs = not wrappers
        if entries == "lost" or (entries == "kept" and wrappers):
            cache.clear()
        answers = await ask()
        await ctx.step("after", len, "")
        return answers

    asyncio.run(ask())
    first = sessions.run(workflow(body), replay=False)
    calls.clear()
    assert sessions.result(sessions.again(first, Crash("main", len(first.events["main"])))) == ["A", "A", "B"]
    assert (calls, wrappers) == ([], [])


def test_the_replay_of_a_new_session_stops_at_a_cache_lookup_that_it_has_not_recorded():
    starts, cache = [], policies.RecordedCache(InMemoryCache(), has_ttl=False)

    async def body(ctx):
        starts.append(None)
        if len(starts) > 1:
            await cache.aget([(("node",), "key")])
        await ctx.step("after", len, "")
        if len(starts) == 1:
            raise ConnectionError("crash")

    with pytest.raises(rekindle.RekindleError, match="had to run step `after`"):
        run(workflow(body))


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


@pytest.mark.parametrize("saver", [InMemorySaver, Database])
def test_a_thread_continues_and_a_replay_adds_nothing_to_it(saver, sessions):
    graph = durable(single(lambda state: {"log": [len(state["log"])]}).compile(checkpointer=saver()))

    @workflow
    async def twice(ctx):
        if ctx.restored is None:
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


def test_a_failed_run_is_stored_and_a_restart_retries_only_its_node():
    seen = []

    async def flaky(state):
        seen.append(await saver.aget_tuple(THREAD))
        if len(seen) < 3:
            raise ConnectionError
        return {"log": ["up"]}

    saver, policy = Database(), RetryPolicy(initial_interval=100, max_attempts=2, jitter=False)
    graph = durable(chain(lambda state: {"log": [len(seen)]}, flaky, retry_policy=policy).compile(checkpointer=saver), nodes={"n1": {"idempotent": True}})
    report = simulate(workflow(lambda ctx: graph.ainvoke({"log": []}, THREAD)))
    assert report.result == asyncio.run(graph.aget_state(THREAD)).values == {"log": [0, "up"]}
    assert seen[2].checkpoint["channel_values"]["log"] == [0] and report.elapsed.total_seconds() >= 100


def test_a_stream_that_is_closed_early_stores_its_thread():
    graph = durable(chain(*[lambda state: {"log": ["x"]}] * 3).compile(checkpointer=Database()))

    @workflow
    async def main(ctx):
        async with contextlib.aclosing(graph.astream({"log": []}, THREAD)) as updates:
            await anext(updates)

    run(main)
    assert asyncio.run(graph.aget_state(THREAD)).values == {"log": ["x"]}


def test_a_session_continues_the_subgraph_memory_of_a_plain_run():
    inner = chain(lambda state: {"log": [len(state["log"])]}).compile(checkpointer=True)
    plain = chain(calling(inner)).compile(checkpointer=Database())
    asyncio.run(plain.ainvoke({"log": []}, THREAD))
    assert run(workflow(lambda ctx: durable(plain).ainvoke({"log": []}, THREAD))) == {"log": [[0], [0, 1]]}


def test_only_an_idempotent_node_resumes_a_graph_after_a_crash_and_keeps_its_key():
    keys, inner = [], chain(*[lambda state: {"log": [rekindle.step_cancelled()]}] * 2).compile()

    def node(state):
        keys.append(rekindle.idempotency_key())
        return inner.invoke(state)

    graph = chain(node).compile()
    assert run(invoking(durable(graph)), crash="everywhere") == {"log": [False, False]}
    assert len(keys) == 1
    keys.clear()
    assert run(invoking(durable(graph, nodes={"n0": {"idempotent": True}})), crash="everywhere") == {"log": [False, False]}
    assert len(keys) > 3 and len(set(keys)) == 1


def test_an_invoked_graph_whose_state_cannot_be_saved_runs_but_does_not_resume():
    def main(last):
        inner = chain(lambda state: {"log": [threading.Lock()]}, last).compile()
        return invoking(durable(chain(lambda state: {"log": inner.invoke(state)["log"][1:]}).compile()))

    assert run(main(lambda state: {"log": [1]}), crash="everywhere") == {"log": [1]}
    with pytest.raises(rekindle.SessionPaused, match="a graph that `n0` invokes cannot resume"):
        run(main(lambda state: interrupt("?")))


def test_an_invoked_graph_asks_again_after_an_invalid_answer():
    inner = chain(lambda state: {"log": [interrupt("?", response_schema=int), interrupt("?")]}).compile()
    signals = [("resume", answer) for answer in ("many", 4, "yes")]
    main = invoking(durable(chain(calling(inner)).compile()))
    assert run(main, signals=signals, crash="everywhere") == {"log": [[4, "yes"]]}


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
