"""An agent of each framework, with a scripted model. Each calls `search`, waits for the approval of `book`, and answers with both results."""

from collections.abc import AsyncIterator
from typing import Any

import agents
import pydantic_ai
from effects import CENTURY, perform
from langchain_core.messages import AIMessage, HumanMessage, ToolMessage
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import interrupt
from openai.types.responses import ResponseFunctionToolCall, ResponseOutputMessage, ResponseOutputText
from pydantic_ai.messages import ModelMessage, ModelResponse, TextPart, ToolCallPart, ToolReturnPart
from pydantic_ai.models.function import AgentInfo, FunctionModel

import rekindle
from rekindle.langgraph import durable
from rekindle.openai_agents import Runner
from rekindle.pydantic_ai import Durability

agents.set_tracing_disabled(True)
app = rekindle.App("assistants", keep=CENTURY, evict_after="100ms", environment={"LANGSMITH_TRACING_V2": "false"})


def search(session: str) -> str:
    """Finds a trip."""
    return perform(session, "search")


def book(session: str) -> str:
    """Books the trip."""
    return perform(session, "book")


def next_tool(session: str, results: list[str]) -> str | None:
    perform(session, f"model {len(results)}")
    return ["search", "book", None][len(results)]


def pydantic_model(messages: list[ModelMessage], info: AgentInfo) -> ModelResponse:
    results = [str(part.content) for message in messages for part in message.parts if isinstance(part, ToolReturnPart)]
    if tool := next_tool("pydantic-ai", results):
        return ModelResponse([ToolCallPart(tool, {"session": "pydantic-ai"}, tool_call_id=tool)])
    return ModelResponse([TextPart(", ".join(results))])


pydantic_agent = pydantic_ai.Agent(
    FunctionModel(pydantic_model), name="assistant", capabilities=[Durability(approver="approve")]
)
pydantic_agent.tool_plain(search)
pydantic_agent.tool_plain(requires_approval=True)(book)


@app.workflow
async def with_pydantic_ai(ctx: rekindle.Context) -> str:
    return (await pydantic_agent.run("Book a trip")).output


class OpenAIModel(agents.Model):
    async def get_response(self, *args: Any, **request: Any) -> agents.ModelResponse:
        results = [item["output"] for item in request["input"] if item.get("type") == "function_call_output"]
        if tool := next_tool("openai-agents", results):
            arguments = '{"session": "openai-agents"}'
            call = ResponseFunctionToolCall(type="function_call", name=tool, call_id=tool, arguments=arguments)
            return agents.ModelResponse([call], agents.Usage(), None)
        text = ResponseOutputText(type="output_text", text=", ".join(results), annotations=[])
        answer = ResponseOutputMessage(type="message", id="last", role="assistant", status="completed", content=[text])
        return agents.ModelResponse([answer], agents.Usage(), None)

    def stream_response(self, *args: Any, **request: Any) -> AsyncIterator[Any]:
        raise rekindle.TerminalError("the stored run does not stream")


openai_agent = agents.Agent(
    "assistant",
    model=OpenAIModel(),
    tools=[agents.function_tool(search), agents.function_tool(book, needs_approval=True)],
)


@app.workflow
async def with_openai_agents(ctx: rekindle.Context) -> str:
    return str((await Runner.run(openai_agent, "Book a trip", approver="approve")).final_output)


def book_if_approved(session: str) -> str:
    """Books the trip."""
    return book(session) if interrupt("book") is True else "not approved"


def think(state: MessagesState) -> MessagesState:
    results = [str(message.content) for message in state["messages"] if isinstance(message, ToolMessage)]
    if tool := next_tool("langgraph", results):
        call = {"name": tool.replace("book", "book_if_approved"), "args": {"session": "langgraph"}, "id": tool}
        return {"messages": [AIMessage("", tool_calls=[call])]}
    return {"messages": [AIMessage(", ".join(results))]}


builder = StateGraph(MessagesState).add_node(think).add_node("tools", ToolNode([search, book_if_approved]))
builder.add_edge(START, "think").add_conditional_edges("think", tools_condition).add_edge("tools", "think")
graph = durable(builder.compile(), question="approve")


@app.workflow
async def with_langgraph(ctx: rekindle.Context) -> str:
    return str((await graph.ainvoke({"messages": [HumanMessage("Book a trip")]}))["messages"][-1].content)
