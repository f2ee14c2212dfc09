"""Runs the `rekindle` binary, and `rekindle dev` on free ports, for the end-to-end tests."""

import contextlib
import json
import os
import queue
import shutil
import subprocess
import sys
import threading
import time
from pathlib import Path

PACKAGE = Path(__file__).resolve().parents[2]
DEADLINE = 120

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


def binary():
    found = os.environ.get("REKINDLE") or shutil.which("rekindle")
    assert found, "set REKINDLE to the built binary, as `make test` does"
    return os.path.abspath(found)


def environment(**extra):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("REKINDLE_")}
    return {**inherited, "REKINDLE_PYTHON": sys.executable, "PYTHONPATH": str(PACKAGE), **extra}


def cli(*arguments, status=0, stdin="", **variables):
    """Runs a command and checks its exit status."""
    command = [binary(), *map(str, arguments)]
    env = environment(REKINDLE_TIMEOUT=f"{DEADLINE}s", **variables)
    process = subprocess.run(command, input=stdin, env=env, capture_output=True, text=True, timeout=2 * DEADLINE)
    assert process.returncode == status, process.stdout + process.stderr
    return process


def eventually(probe):
    """Returns the first true value of `probe`."""
    deadline = time.monotonic() + DEADLINE
    while not (value := probe()):
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.05)
    return value


class Dev:
    """A running `rekindle dev`."""

    def __init__(self, process, variables):
        self.process = process
        self.errors = []
        self._events = queue.Queue()
        threading.Thread(target=self._read_events, daemon=True).start()
        threading.Thread(target=lambda: [self.errors.append(line) for line in process.stderr], daemon=True).start()
        ready = self.event()
        self.endpoints, self.web = ready["endpoints"], ready["web"]
        self.variables = {**variables, "REKINDLE_ENDPOINTS": ",".join(self.endpoints)}

    def _read_events(self):
        for line in self.process.stdout:
            self._events.put(json.loads(line))
        self._events.put({"event": "exited"})

    def event(self):
        event = self._events.get(timeout=DEADLINE)
        assert event.get("event", "exited") != "exited", (event, self.errors)
        return event

    def cli(self, *arguments, **options):
        return cli(*arguments, **self.variables, **options)

    def json(self, *arguments, **options):
        return json.loads(self.cli(*arguments, "-o", "json", **options).stdout)

    def start(self, id, order, *flags, **options):
        arguments = ["session", "start", "--app", "shop", "--session", id, "--input", json.dumps(order)]
        return self.json(*arguments, *flags, **options)

    def question(self, id):
        return eventually(lambda: self.json("session", "show", id)["questions"])[0]


@contextlib.contextmanager
def dev(file, *flags, nodes=1, **variables):
    endpoints = ",".join(["127.0.0.1:0"] * nodes)
    command = [binary(), "dev", str(file), "--endpoints", endpoints, "--web", "127.0.0.1:0", "-o", "json", *flags]
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, env=environment(**variables), stdin=pipe, stdout=pipe, stderr=pipe, text=True)
    try:
        yield Dev(process, variables)
    finally:
        process.terminate()
        try:
            process.wait(DEADLINE)
        finally:
            process.kill()
            process.stdin.close()
