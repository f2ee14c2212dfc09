"""LangGraph's features, as programs for the differential test."""

import asyncio
import contextlib
import operator
import sqlite3
from dataclasses import dataclass
from typing import Annotated, Any, TypedDict

from differential import Features
from langchain_core.callbacks import get_usage_metadata_callback
from langchain_core.messages import AIMessage, HumanMessage, RemoveMessage
from langchain_core.tools import tool
from langchain_openai import ChatOpenAI
from langgraph.cache.memory import InMemoryCache
from langgraph.channels import UntrackedValue
from langgraph.channels.delta import DeltaChannel
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.config import get_stream_writer
from langgraph.errors import GraphRecursionError, NodeError, NodeTimeoutError
from langgraph.func import task
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.store.memory import InMemoryStore
from langgraph.types import CachePolicy, Command, RetryPolicy, Send, interrupt

from rekindle.langgraph import durable

features = Features()
THREAD = {"configurable": {"thread_id": "1"}}
EMPTY = {"log": []}
QUICK = RetryPolicy(initial_interval=0.001, jitter=False)
RESUMING = {"nodes": {"n0": {"idempotent": True}}, "tools": {"pay": {"idempotent": False}}}
RESUMING_SECOND = {"nodes": {"n1": {"idempotent": True}}}
IN_REPLAY = "in a replay, after a warning in the first run"


class State(TypedDict):
    log: Annotated[list, operator.add]


class Database(BaseCheckpointSaver):
    """A checkpointer that outlives sessions."""

    def __init__(self):
        super().__init__()
        store = InMemorySaver()
        for name in ("aget_tuple", "alist", "aput", "aput_writes", "get_next_version"):
            setattr(self, name, getattr(store, name))


def database(world):
    return world.services.setdefault("threads", Database())


def chain(*nodes, state=State, **options):
    builder, previous = StateGraph(state), START
    for index, node in enumerate(nodes):
        builder.add_node(f"n{index}", node, **options).add_edge(previous, previous := f"n{index}")
    return builder


def build(world, builder, options=None, **arguments):
    if world.is_durable:
        return durable(builder.compile(**arguments), **options or {})
    return builder.compile(**({"checkpointer": InMemorySaver()} if world.answers else {}) | arguments)


async def invoke(world, graph, input=EMPTY, **arguments):
    result = await graph.ainvoke(input, THREAD, **arguments)
    while "__interrupt__" in result:
        result = await graph.ainvoke(Command(resume=world.answers.pop(0)), THREAD, **arguments)
    return result


def noting(world, name):
    return lambda state: {"log": [world.effect(name)]}


def failing_once(world):
    def node(state):
        if world.effect("try") == "try 1":
            raise ConnectionError("down")
        return {"log": ["up"]}

    return node


def ask(state):
    return {"log": [interrupt(state["log"])]}


def calling(graph):
    async def node(state):
        return {"log": [(await graph.ainvoke(EMPTY))["log"]]}

    return node


def agent(world, *tools, before=None, **options):
    clients = {"async_client": world.client.chat.completions, "root_async_client": world.client}
    model = ChatOpenAI(model="mock", **clients, **options).bind_tools(tools)

    async def think(state):
        if before is not None and len(state["messages"]) > 1:
            await before()
        return {"messages": [await model.ainvoke(state["messages"])]}

    builder = StateGraph(MessagesState).add_node(think).add_node("tools", ToolNode(tools))
    return builder.add_edge(START, "think").add_conditional_edges("think", tools_condition).add_edge("tools", "think")


def payment(world, crashes=False):
    async def pay(amount: int) -> str:
        """Pays."""
        receipt = world.effect("pay")
        if crashes:
            await world.crash()
        return receipt

    world.calls(("pay", {"amount": 3}))
    return pay


async def chat(world, graph):
    with get_usage_metadata_callback() as counter:
        result = await invoke(world, graph, {"messages": ["go"]})
    return [it.text for it in result["messages"]], counter.usage_metadata


def delegating(graph):
    async def node(state):
        return await graph.ainvoke(state)

    return chain(node, state=MessagesState)


@features.add()
async def tools(world):
    """`ToolNode`, `tools_condition` and `get_usage_metadata_callback`."""
    return await chat(world, build(world, agent(world, payment(world))))


@features.add()
async def tool_lookup(world):
    """A crash in a tool that has `unknown`."""
    options = {"tools": {"pay": {"unknown": lambda amount: f"pay {len(world.effects)}"}}}
    return await chat(world, build(world, agent(world, payment(world, crashes=True)), options))


@features.add()
async def node_lookup(world):
    """A crash in a node that has `unknown`."""

    async def pay(state):
        return {"log": [await payment(world, crashes=True)(3)]}

    options = {"nodes": {"n0": {"unknown": lambda state: {"log": ["pay 1"]}}}}
    return await invoke(world, build(world, chain(pay, noting(world, "ship")), options))


@features.add()
async def stream_error(world):
    """A server error inside a model's stream, which is retried."""
    graph = build(world, agent(world, payment(world), streaming=True), {"nodes": {"think": {"readonly": True}}})
    return await world.with_failing_stream(lambda: chat(world, graph))


@features.add("editor", "lawyer")
async def invoked_graph(world):
    """A graph that an idempotent node invokes, with interrupts."""
    review = chain(noting(world, "draft"), ask, ask).compile()
    return await invoke(world, build(world, chain(calling(review)), RESUMING))


@features.add("before", "inside", "after")
async def invoked_graphs(world):
    """Several invoked graphs, two levels deep, in a synchronous node with its own interrupts."""
    first, inner = chain(noting(world, "first")).compile(), chain(noting(world, "inner"), ask).compile()
    second = chain(lambda state: inner.invoke(EMPTY)).compile()

    def node(state):
        return {"log": [interrupt("?"), first.invoke(EMPTY), second.invoke(EMPTY), interrupt("?")]}

    return await invoke(world, build(world, chain(node), RESUMING))


@features.add("yes")
async def blocking_graphs(world):
    """`invoke` in an asynchronous node, and `checkpointer=False`."""
    review = chain(noting(world, "draft"), ask).compile()
    stateless = chain(noting(world, "send")).compile(checkpointer=False)

    async def node(state):
        return {"log": [review.invoke(EMPTY), await stateless.ainvoke(EMPTY)]}

    return await invoke(world, build(world, chain(node)))


UNRECORDED = {"stop": "its effect may have happened", "when": "after a crash"}


@features.add()
async def invoked_agent(world):
    """An agent that an idempotent node invokes, with a crash after its tool."""
    return await chat(world, build(world, delegating(agent(world, payment(world), before=world.crash).compile()), RESUMING))


@features.add(stop="tool `pay` was interrupted", when="after the crash")
async def invoked_agent_in_doubt(world):
    """The same, with a crash in the tool."""
    return await chat(world, build(world, delegating(agent(world, payment(world, crashes=True)).compile()), RESUMING))


@features.add(**UNRECORDED)
async def undeclared_invoked_agent(world):
    """An agent that any other node invokes."""
    return await chat(world, build(world, delegating(agent(world, payment(world), before=world.crash).compile())))


@features.add(**UNRECORDED)
async def stateless_agent(world):
    """An invoked agent with `checkpointer=False`."""
    inner = agent(world, payment(world), before=world.crash).compile(checkpointer=False)
    return await chat(world, build(world, delegating(inner)))


@features.add(stop="its effect may have happened", when="after a crash")
async def stateless_agent_at_most_once(world):
    """The same, in a node with `"idempotent": False`."""
    inner = agent(world, payment(world), before=world.crash).compile(checkpointer=False)
    return await chat(world, build(world, delegating(inner), {"nodes": {"n0": {"idempotent": False}}}))


@features.add()
async def stateless_agent_with_idempotent_tool(world):
    """The same, in an idempotent node."""
    inner = agent(world, payment(world)).compile(checkpointer=False)
    return await chat(world, build(world, delegating(inner), {"nodes": {"n0": {"idempotent": True}}}))


@features.add(**UNRECORDED)
async def agent_with_own_thread(world):
    """An invoked agent with its own `thread_id`."""
    inner = agent(world, payment(world), before=world.crash).compile(checkpointer=InMemorySaver())

    async def node(state):
        return await inner.ainvoke(state, {"configurable": {"thread_id": "own"}})

    return await chat(world, build(world, chain(node, state=MessagesState)))


@features.add(**UNRECORDED)
async def blocking_tools(world):
    """`invoke` of a graph with tools in an asynchronous node, even if it handles their errors."""
    tools = ToolNode([tool("pay", description="Pays.")(lambda: world.effect("pay"))], handle_tool_errors=True)
    inner = chain(tools, state=MessagesState).compile()

    async def node(state):
        result = inner.invoke({"messages": [AIMessage("", tool_calls=[{"name": "pay", "args": {}, "id": "1"}])]})
        await world.crash()
        return result

    return await chat(world, build(world, chain(node, state=MessagesState)))


@features.add()
async def direct_tool_calls(world):
    """Invoked graphs whose nodes call a tool themselves."""
    search = tool("search", description="Searches.")(lambda: world.effect("search"))
    inner = chain(lambda state: {"log": [search.invoke({})]}).compile()
    return await invoke(world, build(world, chain(lambda state: inner.invoke(inner.invoke(EMPTY))), RESUMING))


@features.add("yes")
async def graph_in_a_tool(world):
    """A graph that a tool invokes, with an interrupt."""
    review = chain(noting(world, "draft"), ask).compile()

    async def write() -> str:
        """Writes."""
        return str(await review.ainvoke(EMPTY))

    world.calls(("write", {}))
    return await chat(world, build(world, agent(world, write)))


@features.add("yes")
async def parent_commands(world):
    """`Command.PARENT`, from a subgraph and from an invoked graph."""
    first = chain(ask, lambda state: Command(graph=Command.PARENT, goto="second", update=state)).compile()
    second = chain(lambda state: Command(graph=Command.PARENT, goto="last")).compile()
    builder = chain(first).add_node("second", calling(second)).add_node("last", noting(world, "last"))
    return await invoke(world, build(world, builder))


async def remembering(world, saver):
    inner = chain(noting(world, "turn")).compile(checkpointer=True)

    async def twice(state):
        return {"log": [await inner.ainvoke(EMPTY), await inner.ainvoke(EMPTY)]}

    graph = build(world, chain(inner, twice), RESUMING_SECOND, checkpointer=saver)
    return [await invoke(world, graph) for _ in range(2)]


@features.add()
async def subgraph_memory(world):
    """Subgraphs with `checkpointer=True`, and an `InMemorySaver`."""
    return await remembering(world, InMemorySaver())


@features.add()
async def stored_subgraph_memory(world):
    """Subgraphs with `checkpointer=True`, and a database."""
    return await remembering(world, database(world))


@features.add()
async def failed_run(world):
    """Resuming the stored thread of a failed run."""
    inner = chain(noting(world, "inner"), failing_once(world)).compile()
    graph = build(world, chain(noting(world, "outer"), calling(inner)), RESUMING_SECOND, checkpointer=database(world))
    with contextlib.suppress(ConnectionError):
        await invoke(world, graph)
    state = await graph.aget_state(THREAD)
    return state.values, state.next, await invoke(world, graph, None)


@features.add()
async def pending_writes(world):
    """The finished branch of a failed run."""

    async def quick(state):
        return noting(world, "quick")(state)

    async def slow(state):
        while "quick" not in world.effects:
            await asyncio.sleep(0)
        # Lets LangGraph commit the other branch.
        for _ in range(200):
            await asyncio.sleep(0)
        return failing_once(world)(state)

    graph = build(world, chain(quick).add_node(slow).add_edge(START, "slow"), checkpointer=database(world))
    with contextlib.suppress(ConnectionError):
        await invoke(world, graph)
    return await invoke(world, graph, None)


@features.add()
async def recursion_limit(world):
    """`recursion_limit`, and the thread afterwards."""
    graph = build(world, chain(noting(world, "again")).add_edge("n0", "n0"), checkpointer=database(world))
    with contextlib.suppress(GraphRecursionError):
        await graph.ainvoke(EMPTY, {**THREAD, "recursion_limit": 2})
    return (await graph.aget_state(THREAD)).values


@features.add()
async def breakpoints(world):
    """`interrupt_before` and `aupdate_state`."""
    builder = chain(noting(world, "draft"), noting(world, "send"))
    graph = build(world, builder, checkpointer=database(world), interrupt_before=["n1"])
    return await invoke(world, graph), await graph.ainvoke(None, await graph.aupdate_state(THREAD, {"log": ["edit"]}))


async def travelling(world, saver):
    graph = build(world, chain(noting(world, "topic"), noting(world, "joke")), checkpointer=saver)
    await invoke(world, graph)
    [before] = [it async for it in graph.aget_state_history(THREAD) if it.next == ("n1",)]
    return await graph.ainvoke(None, before.config)


@features.add()
async def time_travel(world):
    """Time travel with an `InMemorySaver`."""
    return await travelling(world, InMemorySaver())


@features.add(stop="does not have the history of a stored thread", when="at once")
async def stored_time_travel(world):
    """Time travel with a database."""
    return await travelling(world, database(world))


class Deltas(TypedDict):
    log: Annotated[list, DeltaChannel(lambda items, writes: [*items, *(it for write in writes for it in write)])]


@features.add(stop="cannot store the `DeltaChannel`", when="at once")
async def delta_channel(world):
    """A `DeltaChannel` with a database."""
    graph = build(world, chain(noting(world, "turn"), state=Deltas), checkpointer=database(world))
    return [await invoke(world, graph) for _ in range(2)]


@features.add()
async def store(world):
    """An `InMemoryStore` with semantic search."""
    memories = InMemoryStore(index={"dims": 2, "embed": lambda it: [[len(world.effect(text)), 1] for text in it]})

    def remember(state, runtime):
        runtime.store.put(("user",), "food", {"text": "pizza"})
        memories.put(("user",), "drink", {"text": "tea"})

    def recall(state, runtime):
        return {"log": [(it.value, it.score) for it in runtime.store.search(("user",), query="dinner")]}

    builder = chain(remember, lambda state: memories.delete(("user",), "drink"), recall)
    return await invoke(world, build(world, builder, store=memories))


@features.add()
async def cache(world):
    """`cache_policy`."""
    shared = world.services.setdefault("cache", InMemoryCache())
    graph = build(world, chain(noting(world, "costly"), cache_policy=CachePolicy()), cache=shared)
    return [await graph.ainvoke(EMPTY, stream_mode="updates") for _ in range(2)]


@features.add()
async def retry_policy(world):
    """`RetryPolicy` and `node_attempt`."""

    def node(state, runtime):
        return {"log": [failing_once(world)(state), runtime.execution_info.node_attempt]}

    return await invoke(world, build(world, chain(node, retry_policy=QUICK)))


@features.add(stop="its effect may have happened", when="after the crash")
async def retry_in_doubt(world):
    """`RetryPolicy`, with a crash in a node that is not idempotent."""

    async def pay(state):
        return {"log": [await payment(world, crashes=True)(3)]}

    return await invoke(world, build(world, chain(pay, retry_policy=QUICK), {"nodes": {"n0": {"idempotent": False}}}))


@features.add()
async def timeout(world):
    """A node's `timeout` and `error_handler`."""

    async def hang(state):
        await asyncio.sleep(30)
        world.effect("late")

    def handle(state, error: NodeError):
        return {"log": [isinstance(error.error, NodeTimeoutError), error.error.kind, world.effect("handled")]}

    return await invoke(world, build(world, chain(hang, timeout=0.02, error_handler=handle)))


class Scratch(State):
    scratch: Annotated[Any, UntrackedValue]


@features.add()
async def untracked_data(world):
    """An `UntrackedValue` that holds data."""
    builder = chain(lambda it: {"scratch": world.effect("note")}, lambda it: {"log": [it["scratch"]]}, state=Scratch)
    return await invoke(world, build(world, builder))


@features.add(stop="untracked channel `scratch` cannot be saved", when=IN_REPLAY)
async def untracked_connection(world):
    """An `UntrackedValue` that holds a connection."""

    async def connect(state):
        return {"scratch": sqlite3.connect(":memory:")}

    async def query(state):
        return {"log": state["scratch"].execute("select 1").fetchall()}

    return (await invoke(world, build(world, chain(connect, query, state=Scratch))))["log"]


@features.add()
async def map_reduce(world):
    """`Send` and a deferred node."""
    builder = StateGraph(State).add_node("work", lambda item: {"log": [world.effect(item)]})
    builder.add_node("join", noting(world, "join"), defer=True).add_edge("work", "join")
    builder.add_conditional_edges(START, lambda state: [Send("work", world.effect("item")) for _ in range(2)])
    return await invoke(world, build(world, builder))


@dataclass
class Budget:
    spent: int = 0


@features.add()
async def changes_in_place(world):
    """Changes in place to the state and to the runtime's `context`."""

    def spend(state, runtime):
        runtime.context.spent += 1
        state["log"].append(runtime.context.spent)

    budget = Budget()
    return await invoke(world, build(world, chain(spend, spend)), {"log": [0]}, context=budget), budget.spent


@features.add()
async def remove_messages(world):
    """`RemoveMessage`."""
    builder = chain(
        lambda state: {"messages": [AIMessage("first"), ("ai", "second")]},
        lambda state: {"messages": [RemoveMessage(it.id) for it in state["messages"][:-1]]},
        state=MessagesState,
    )
    input = {"messages": ["a", HumanMessage("b"), {"role": "user", "content": "c"}]}
    return [it.text for it in (await invoke(world, build(world, builder), input))["messages"]]


@features.add("yes")
async def tasks(world):
    """A `@task` before an interrupt."""

    @task
    def draft():
        return world.effect("draft")

    return await invoke(world, build(world, chain(lambda state: {"log": [draft().result(), interrupt("?")]})))


@features.add("yes", stop="calls `interrupt`: call it in the node", when="at once")
async def interrupt_in_a_task(world):
    """An interrupt inside a `@task`."""

    async def node(state):
        return await task(ask)(state)

    return await invoke(world, build(world, chain(node)))


@features.add()
async def stream_modes(world):
    """The stream modes `updates`, `values` and `custom`, with `subgraphs=True`."""

    def report(state):
        get_stream_writer()(world.effect("progress"))
        return {"log": ["done"]}

    graph = build(world, chain(report, calling(chain(report).compile())), RESUMING_SECOND)
    events = graph.astream(EMPTY, stream_mode=["updates", "values", "custom"], subgraphs=True)
    return sorted([(len(namespace), mode, str(value)) async for namespace, mode, value in events])


@features.add()
async def stream_messages(world):
    """The text of the stream mode `messages`."""
    texts = {}
    graph = build(world, agent(world, payment(world)))
    async for message, metadata in graph.astream({"messages": ["go"]}, stream_mode="messages"):
        texts[metadata["langgraph_node"]] = texts.get(metadata["langgraph_node"], "") + message.text
    return texts


@features.add(stop="cannot repeat the events of `astream_events`", when=IN_REPLAY)
async def stream_events(world):
    """`astream_events`."""
    events = build(world, agent(world, payment(world))).astream_events({"messages": ["go"]})
    return [it["data"]["chunk"].text async for it in events if it["event"] == "on_chat_model_stream"]
