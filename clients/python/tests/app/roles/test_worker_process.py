"""A real worker process, with the test as its agent."""

import json
import mmap
import os
import re
import socket
import struct
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
from rekindle import codecs

APP = """
import asyncio, logging, os, time, rekindle
app = rekindle.App("demo")

@app.role()
async def echo(ctx):
    for _ in range(4):
        payload = (await ctx.receive()).payload
        await ctx.send("peer", "back", payload)
        payload[:] = 0

@app.role()
async def waiter(ctx, seconds):
    async def later():
        await asyncio.sleep(seconds)
        await ctx.output("slept")
    tasks = [asyncio.gather(ctx.receive(), later()), asyncio.create_task(ctx.sleep(5))]
    await asyncio.wait(tasks)

@app.role()
async def stubborn(ctx):
    try:
        await asyncio.gather(ctx.receive(), asyncio.sleep(1000))
    finally:
        try:
            await asyncio.sleep(1000)
        finally:
            await ctx.step("cleanup", print)

@app.role()
async def failing(ctx):
    step = asyncio.create_task(ctx.step("slow", logging.getLogger("demo").warning, "in a %s", "thread"))
    await ctx.receive()
    logging.info("about to fail")
    raise ValueError("broken")

@app.role()
async def looping(ctx, is_opaque):
    await ctx.step("s", int, compensate=lambda *, held=object() if is_opaque else "seat": held)
    await ctx.checkpoint("state")

@app.role(checkpoint_every=2)
async def counting(ctx):
    for number in range(ctx.restored or 0, 5):
        await ctx.checkpoint(number)
        await ctx.output(number)

@app.role()
async def long_loop(ctx, padding=None):
    for number in range(ctx.restored[0] if ctx.restored else 0, 450):
        await ctx.checkpoint((number, object() if padding is None else "x" * padding))
        await ctx.output(number)

@app.role()
async def producer(ctx):
    while True:
        time.sleep(0.02)
        await ctx.send("peer", "item")

@app.role()
async def forking(ctx):
    # The first frame after a pause may be sent at once.
    await ctx.output("sent")
    await ctx.output("queued")
    if not (child := os.fork()):
        time.sleep(0.02)
        logging.info("in the child")
        os._exit(0)
    os.waitpid(child, 0)

@app.role()
async def blocking(ctx):
    os.dup2(os.open("stderr", os.O_WRONLY | os.O_CREAT), 2)
    while not os.fstat(2).st_size:
        time.sleep(0.05)

@app.role()
async def debugged(ctx):
    secret = 6 * 7
    breakpoint()
    await ctx.output(os.read(0, 1).decode())
"""


class Agent:
    def __init__(self, directory):
        (directory / "demo.py").write_text(APP)
        (directory / "in").write_text("p secret\ncontinue\n")
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(60)
        environment = {"REKINDLE_WORKER_FD": "0", "REKINDLE_DEBUG_STDIN": "in", "REKINDLE_DEBUG_STDOUT": "out"}
        command = [sys.executable, "-m", "rekindle", "worker", "demo.py"]
        with theirs:
            self.process = subprocess.Popen(command, stdin=theirs, cwd=directory, env=os.environ | environment)
        self.reader = self.socket.makefile("rb")

    def send(self, type, body=b"", instance=1, **header):
        head = json.dumps({"type": type, **header}).encode()
        self.socket.sendall(struct.pack(">QII", instance, len(head), len(body)) + head + body)

    def start(self, role, input=None, instance=1):
        content_type, body = codecs.join(codecs.encode(input))
        identity = {"session": "s", "generation": 1, "role": role, "incarnation": 1, "seed": "00", "now": 0}
        self.send("start", body, instance, content_type=content_type, ledger={"matching": {}}, **identity)

    def expect(self, type):
        while True:
            _, header_length, body_length = struct.unpack(">QII", self.reader.read(16))
            header = json.loads(self.reader.read(header_length)) | {"body": self.reader.read(body_length)}
            if header["type"] == "memo":
                continue
            if header["type"] != "idle" or type in ("idle", None):
                assert type in (header["type"], None), header
                return header

    def close(self):
        self.reader.close()
        self.socket.close()
        return self.process.wait(60)


@pytest.fixture
def agent(tmp_path):
    agent = Agent(tmp_path)
    try:
        assert agent.expect("hello")["protocol"] == 3
        yield agent
        assert agent.close() == 0
    finally:
        agent.process.kill()


def test_large_arrays_are_sent_intact_and_wait_for_credit(agent):
    array = np.arange(600_000)
    content_type, body = codecs.join(codecs.encode(array))
    agent.start("echo")
    for round in range(4):
        request = agent.expect("receive")["request"]
        agent.send("message", body, request=request, label="x", content_type=content_type, **{"from": "peer"})
        if round >= 2:
            while agent.expect("idle")["seen"] != 2 * round:
                pass
            agent.send("credit", bytes=len(body) + 64)
        assert agent.expect("send")["body"] == body
    agent.expect("done")


def test_a_shared_buffer_changes_only_after_it_is_released_for_reuse(agent):
    def echo(number):
        content_type, body = codecs.join(codecs.encode(np.full(100_000, number)))
        agent.send("message", body, request=number, label="x", content_type=content_type, **{"from": "peer"})
        frames, descriptors = b"", []
        # The worker would drop a message for a request that it has yet to make.
        while not re.search(rb'"type":"send".*"type": ?"(receive|done)"', frames, re.DOTALL):
            data, attached, _, _ = socket.recv_fds(agent.socket, 1 << 16, 1)
            frames, descriptors = frames + data, descriptors + attached
        header = json.loads(re.search(rb'{"type":"shared".*?}', frames)[0])
        with open(descriptors[0], "rb") as file:
            memory = mmap.mmap(file.fileno(), header["length"], access=mmap.ACCESS_READ)
        assert memory[:] == body
        return header["buffer"], memory, body

    agent.send("share", instance=0)
    agent.start("echo")
    agent.expect("receive")
    (first, reused, _), (second, retired, second_body) = echo(1), echo(2)
    agent.send("release", instance=0, buffer=second, reuse=False)
    _, lent, third_body = echo(3)
    agent.send("release", instance=0, buffer=first, reuse=True)
    _, _, fourth_body = echo(4)
    assert (retired[:], lent[:], reused[:]) == (second_body, third_body, fourth_body)


def test_an_instance_is_idle_only_when_it_waits_for_nothing_but_the_agent(agent):
    agent.start("waiter", 0.5)
    assert {agent.expect(None)["type"] for _ in range(3)} == {"receive", "sleep", "output"}
    assert agent.expect("idle")["seen"] == 1
    agent.send("due")
    assert agent.expect("idle")["seen"] == 2


def test_abort_ends_every_task_without_another_frame(agent):
    agent.start("stubborn")
    agent.expect("receive")
    agent.send("abort")
    agent.expect("aborted")
    agent.send("abort", instance=99)
    agent.expect("aborted")


def test_a_failure_is_reported_after_running_steps_and_logs_reach_the_agent(agent):
    agent.start("failing")
    receive, step = agent.expect("receive"), agent.expect("step")
    agent.send("message", request=receive["request"], label="x", **{"from": "peer"})
    assert agent.expect("log")["text"] == "about to fail"
    agent.send("run", request=step["request"], unknown=False)
    assert agent.expect("log") == {"type": "log", "level": "warning", "text": "in a thread", "body": b""}
    agent.expect("complete")
    agent.send("result", request=step["request"], outcome="ok", order=1)
    failed = agent.expect("failed")
    assert failed["error"] == "ValueError: broken" and "demo.py" in failed["traceback"]
    agent.send("cancel")
    agent.expect("cancelled")
    assert agent.expect("failed") == failed


@pytest.mark.parametrize("is_opaque", [False, True])
def test_a_checkpoint_needs_compensations_that_can_be_saved(agent, is_opaque):
    agent.start("looping", is_opaque)
    agent.send("due")
    agent.send("result", request=agent.expect("step")["request"], outcome="ok", order=1)
    if is_opaque:
        assert "compensation of step `s` cannot be saved" in agent.expect("failed")["error"]
    else:
        agent.expect("checkpoint")
        assert agent.expect("done")["compensations"]


def test_checkpoint_every_saves_without_being_asked(agent):
    agent.start("counting")
    frames = [agent.expect(None) for _ in range(8)]
    assert [index for index, frame in enumerate(frames) if frame["type"] == "checkpoint"] == [1, 4]
    agent.send("restore", frames[4]["body"], instance=2, content_type=frames[4]["content_type"])
    agent.start("counting", instance=2)
    assert [agent.expect("output")["body"] for _ in range(2)] == [b"3", b"4"]


def frames_of_long_loop(agent, padding):
    agent.start("long_loop", padding)
    frames = []
    while (frame := agent.expect(None))["type"] != "done":
        assert frame["type"] in ("output", "checkpoint"), frame
        frames.append(frame)
    return frames


def test_a_small_state_is_saved_locally_to_shorten_a_replay(agent):
    frames = frames_of_long_loop(agent, 10)
    saved = {index: frame for index, frame in enumerate(frames) if frame["type"] == "checkpoint"}
    assert {index: frame["local"] for index, frame in saved.items()} == {200: True, 401: True}
    agent.send("restore", saved[401]["body"], instance=2, content_type=saved[401]["content_type"])
    agent.start("long_loop", 10, instance=2)
    assert agent.expect("output")["body"] == b"400"


@pytest.mark.parametrize("padding", [100_000, None])
def test_a_large_or_invalid_state_is_not_saved_locally(agent, padding):
    assert [frame["type"] for frame in frames_of_long_loop(agent, padding)] == ["output"] * 450


def test_a_role_that_never_waits_still_sends_and_can_be_aborted(agent):
    agent.start("producer")
    agent.expect("send")
    agent.send("abort")
    assert any(agent.expect(None)["type"] == "aborted" for _ in range(1000))


def test_breakpoint_uses_the_named_terminal_and_stdin_is_free(agent, tmp_path):
    agent.start("debugged")
    assert agent.expect("output")["body"] == b'""'
    assert "(Pdb) 42" in (tmp_path / "out").read_text()


def test_a_forked_child_sends_no_frames(agent):
    agent.start("forking")
    frames = []
    while (frame := agent.expect(None))["type"] != "done":
        frames.append(frame)
    assert [frame["body"] for frame in frames if frame["type"] == "output"] == [b'"sent"', b'"queued"']
    assert {frame["type"] for frame in frames} <= {"output", "idle"}


def test_a_blocked_event_loop_reports_its_stack(agent, tmp_path):
    agent.start("blocking", instance=7)
    agent.expect("done")
    report = json.loads((tmp_path / "stderr").read_text().removeprefix("rekindle-stall "))
    assert report["instance"] == 7 and "in blocking" in report["stack"]


def test_the_watchdog_of_an_idle_worker_sleeps(agent):
    def sleeps():
        tasks = Path(f"/proc/{agent.process.pid}/task")
        switches = [[line for line in path.read_text().splitlines() if "ctxt" in line] for path in tasks.glob("*/status")]
        time.sleep(0.6)
        return switches == [[it for it in path.read_text().splitlines() if "ctxt" in it] for path in tasks.glob("*/status")]

    assert any(sleeps() for _ in range(50))
