"""The app of the tests of the CLI and the HTTP API."""

import json

from tools.cluster import Dev, until

PROTOCOL = """
global protocol Shop(role shop, role bank, role manager) {
  charge(Order) from shop to bank;
  paid(Receipt) from bank to shop;
  choice at shop {
    review(Order) from shop to manager;
    approve(Note) from manager to shop;
  } or {
    skip() from shop to manager;
  }
}
"""

APP = """
import logging
import os

import rekindle

VERSION = 1
app = rekindle.App("shop", protocol="shop.scr", max_restarts=1)
attempts = []


def charge(order):
    attempts.append(order)
    if order.get("flaky") and attempts.count(order) == 1:
        raise ConnectionError("the line is down")
    return VERSION


@app.role("shop")
async def shop(ctx, order: dict | bytes):
    if isinstance(order, bytes):
        order, data = {}, order
    else:
        data = None
    if "fail" in order:
        raise rekindle.TerminalError(order["fail"])
    if "debug" in order:
        breakpoint()
    logging.info("ordering %s", order.get("note", "nothing"))
    await ctx.send("bank", "charge", order)
    version = (await ctx.receive("bank")).payload
    for number in (1, 2):
        await ctx.output({"part": number})
    await ctx.stream("token")
    note = None
    if order.get("review"):
        await ctx.send("manager", "review", order)
        note = (await ctx.receive("manager")).payload
    else:
        await ctx.send("manager", "skip")
    return data[::-1] if data else {"version": version, "note": note, "region": os.environ.get("REGION")}


@app.role("bank")
async def bank(ctx):
    order = (await ctx.receive("shop")).payload
    if order.get("crash") == "always":
        raise RuntimeError("the bank is broken")
    if order.get("crash") == "once" and "crashed" not in attempts:
        attempts.append("crashed")
        raise RuntimeError("the bank stumbled")
    await ctx.send("shop", "paid", await ctx.step("charge", charge, order, idempotent=True, retry=3))


app.external("manager")
"""


def write_app(directory, name="shop"):
    """Writes the app into a directory, and returns its file."""
    directory.mkdir(exist_ok=True)
    (directory / "shop.scr").write_text(PROTOCOL)
    file = directory / "shop.py"
    file.write_text(APP.replace('App("shop"', f'App("{name}"'))
    return file


class Shop(Dev):
    """`rekindle dev` with this app."""

    def start(self, id, order, *flags, **options):
        arguments = ["session", "start", "--app", "shop", "--session", id, "--input", json.dumps(order)]
        return self.json(*arguments, *flags, **options)

    def question(self, id):
        return until(lambda: self.json("session", "show", id)["questions"])[0]
