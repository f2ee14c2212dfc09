"""The app of the attached workers. Its steps write the ledger that `checkers/attached.rs` audits.

It has a `takeover` of 10 s. Its orders are deterministic, with either kind of commit, or nondeterministic. A charge
runs in a thread, and has a lookup and a refund. A receipt is async, and has neither.

A fault on a worker waits up to 2 s for a step, and strikes before or after its effect. It lasts up to 17.5 s, so it may
end within the lease, before the takeover, or after it.
"""

import asyncio
import json
import os
import secrets
import time
from dataclasses import dataclass
from pathlib import Path

import rekindle

ROUNDS = 3
# A step takes this long before its effect and again after it, so that faults strike on both sides.
LATENCY_SECONDS = 0.2
# The harness reads the host from this name. A process id is not unique across PID namespaces.
PROCESS = f"{os.environ['REKINDLE_JEPSEN_HOST']}/{secrets.token_hex(4)}"

app = rekindle.App(
    "attached",
    takeover=os.environ["REKINDLE_JEPSEN_TAKEOVER"],
    max_restarts=1000,
    keep="36500d",
)


@dataclass
class Order:
    """The input of a session."""

    order: str
    ledger: str
    fails_in: int | None
    varies: bool


@dataclass
class Call:
    """One call of a step."""

    order: Order
    effect: str
    round: int
    amount: int

    @property
    def name(self) -> str:
        """Unique in its session, so that an entry of `orphaned_steps` excuses no other call."""
        return f"{self.effect}-{self.round}-{self.amount}"

    @property
    def fields(self) -> dict[str, object]:
        """The call as the ledger has it."""
        return {"order": self.order.order, "effect": self.effect, "round": self.round, "amount": self.amount}

    def log(self, event: str, booking: str = "") -> str:
        """Appends a line in a single write, and returns `booking`."""
        at_ms = time.monotonic_ns() // 1_000_000
        line = {"call": self.fields, "event": event, "booking": booking, "process": PROCESS, "at_ms": at_ms}
        with open(self.order.ledger, "ab", buffering=0) as ledger:
            ledger.write(json.dumps(line).encode() + b"\n")
        return booking


def draw_amount() -> int:
    """Returns another amount in each execution."""
    return 1 + secrets.randbelow(1 << 32)


def charge(call: Call) -> str:
    """Runs in a thread, which no cancellation stops."""
    call.log("began")
    time.sleep(LATENCY_SECONDS)
    booking = call.log("acted", secrets.token_hex(8))
    time.sleep(LATENCY_SECONDS)
    return booking


def look_up(call: Call) -> str:
    """Returns the booking of an interrupted charge."""
    call.log("doubted")
    *lines, _unfinished = Path(call.order.ledger).read_text().split("\n")
    for line in map(json.loads, lines):
        if line["call"] == call.fields and line["event"] == "acted":
            return str(line["booking"])
    raise rekindle.NotExecuted


def refund(booking: str, call: Call) -> None:
    """Undoes one booking, and not its duplicates."""
    call.log("refunded", booking)
    time.sleep(LATENCY_SECONDS)


async def file_receipt(call: Call) -> None:
    """Has neither a lookup nor a compensation."""
    call.log("began")
    await asyncio.sleep(LATENCY_SECONDS)
    call.log("acted", secrets.token_hex(8))
    await asyncio.sleep(LATENCY_SECONDS)


async def sell(ctx: rekindle.Context, order: Order, *, is_deterministic: bool) -> list[int]:
    """Plays the rounds of the role `shop`."""
    amounts: list[int] = ctx.restored or []
    for number in range(len(amounts), ROUNDS):
        await ctx.checkpoint(amounts)
        amount = await ctx.step("quote", draw_amount, idempotent=True) if is_deterministic else draw_amount()
        await ctx.send("bank", "charge", [number, amount])
        paid = (await ctx.receive("bank")).payload
        if order.fails_in == number:
            raise rekindle.TerminalError("the order is declined")
        receipt = Call(order, "receipt", number, amount)
        try:
            await ctx.step(receipt.name, file_receipt, receipt)
        except rekindle.OutcomeUnknown:
            receipt.log("doubted")
        await ctx.output(amount)
        await ctx.send("manager", "ask", [number, amount])
        approved = (await ctx.receive("manager")).payload
        if (paid, approved) != (amount, [number, amount]):
            raise rekindle.TerminalError(f"round {number} chose {amount}, paid {paid} and got approval for {approved}")
        amounts.append(amount)
    await ctx.send("bank", "close")
    await ctx.send("manager", "close")
    return amounts


async def shop(ctx: rekindle.Context, order: Order) -> list[int]:
    """Replays after a failure."""
    return await sell(ctx, order, is_deterministic=True)


async def random_shop(ctx: rekindle.Context, order: Order) -> list[int]:
    """Rolls back after a failure, together with the bank."""
    return await sell(ctx, order, is_deterministic=False)


async def bank(ctx: rekindle.Context, order: Order) -> None:
    """Charges each amount."""
    while (message := await ctx.receive("shop")).label == "charge":
        call = Call(order, "charge", *message.payload)
        await ctx.step(call.name, charge, call, unknown=look_up, compensate=refund)
        await ctx.send("shop", "paid", call.amount)


for protocol, seller in [
    (app.add_protocol("orders", "order.scr"), shop),
    (app.add_protocol("random-orders", "order.scr"), random_shop),
    (app.add_protocol("sync-orders", "order.scr", commit="sync"), shop),
]:
    protocol.role("shop", deterministic=seller is shop)(seller)
    protocol.role("bank")(bank)
    protocol.external("manager")
