import travel
from langchain_openai import ChatOpenAI
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from langgraph.types import interrupt

import rekindle
from rekindle.langgraph import durable


def book(city: str) -> str:
    """Books a trip."""
    is_approved = interrupt({"tool": "book", "arguments": {"city": city}}) is True
    return travel.book(city) if is_approved else "The call was not approved."


model = ChatOpenAI(model="mock").bind_tools([travel.weather, book])


def think(state: MessagesState):
    return {"messages": [model.invoke(state["messages"])]}


builder = StateGraph(MessagesState).add_node(think).add_node("tools", ToolNode([travel.weather, book]))
builder.add_edge(START, "think").add_conditional_edges("think", tools_condition).add_edge("tools", "think")
repeatable = {"nodes": {"think": {"readonly": True}}, "tools": {"weather": {"idempotent": True}}}
graph = durable(builder.compile(), stream=True, question="approve", **repeatable)
app = rekindle.App("with_langgraph")


@app.workflow
async def assist(ctx, prompt: str) -> str:
    return (await graph.ainvoke({"messages": [("user", prompt)]}))["messages"][-1].content
