"""A support chat that lasts for weeks as one session. The model cannot refund an order that it has not checked."""

import logging
import os
import time
from dataclasses import dataclass

from pydantic_ai import Agent
from pydantic_ai.messages import ModelMessagesTypeAdapter
from scripted import MODEL

import rekindle
from rekindle.pydantic_ai import Durability, ProtocolTools

REMEMBERED_TURNS = 10
PRICES = {"A-1": 40, "A-2": 250}

app = rekindle.App("support-chat", protocol="protocol.scr")
agent = Agent(
    os.environ.get("MODEL") or MODEL,
    instructions="You help the customers of a shop. Check an order before you refund it.",
    capabilities=[ProtocolTools(to="billing", exclude=["close"]), Durability(stream=True)],
)


@dataclass
class Order:
    """Checks whether an order can be refunded, and returns its price."""

    id: str


@dataclass
class Refund:
    """Refunds the order that was just checked, if a manager approves."""

    reason: str


@dataclass
class Review:
    order: str
    amount: int
    reason: str


@app.role("assistant")
async def assistant(ctx: rekindle.Context) -> int:
    count: int
    turns: list[bytes]
    count, turns = ctx.restored or (0, [])
    while True:
        # A wake-up replays only the turns since this checkpoint.
        await ctx.checkpoint((count, turns))
        message = await ctx.receive("customer", str)
        if message.label == "leave":
            await ctx.send("billing", "close")
            return count
        history = [item for turn in turns for item in ModelMessagesTypeAdapter.validate_json(turn)]
        result = await agent.run(message.payload, message_history=history)
        await ctx.send("customer", "answer", result.output)
        count, turns = count + 1, [*turns, result.new_messages_json()][-REMEMBERED_TURNS:]


@rekindle.step(idempotent=True, retry=5)
async def pay_back(order: str, amount: int) -> None:
    """Call your payment provider here, with the idempotency key."""
    logging.info("refunded %s for %s with the key %s", amount, order, rekindle.idempotency_key())


@app.role("billing")
async def billing(ctx: rekindle.Context) -> None:
    order, refunded = ctx.restored or ("", set[str]())
    while True:
        await ctx.checkpoint((order, refunded))
        message = await ctx.receive("assistant", {"check": Order, "refund": Refund})
        if message.label == "close":
            return await ctx.send("manager", "closed")
        if message.label == "check":
            order = message.payload.id
            if order in PRICES and order not in refunded:
                await ctx.send("assistant", "eligible", PRICES[order])
            else:
                await ctx.send("assistant", "ineligible", "it was refunded" if order in refunded else "no such order")
            continue
        await ctx.send("manager", "review", Review(order, PRICES[order], message.payload.reason))
        if (await ctx.receive("manager")).label == "approve":
            await pay_back(order, PRICES[order])
            refunded.add(order)
            await ctx.send("assistant", "refunded", PRICES[order])
        else:
            await ctx.send("assistant", "declined")


app.external("customer")
app.external("manager")


def play_one_turn(client: rekindle.Client, text: str) -> None:
    """Plays the customer, and a manager who approves every refund."""
    chat = client.start(app)
    print(f"customer: {text}")
    chat.signal("customer", "say", text)
    while (session := chat.status()).status in ("queued", "running", "waiting"):
        for question in session.questions:
            if question.label == "review":
                print(f"manager: approves {question.payload}")
                chat.signal("manager", "approve", question=question)
            elif question.label == "answer":
                print(f"assistant: {question.payload}")
                chat.signal("customer", "leave", question=question)
        time.sleep(0.1)
    chat.result(or_paused=True)


if __name__ == "__main__":
    with app.serve(max_steps=16) as client:
        play_one_turn(client, "Order A-1 arrived broken")
