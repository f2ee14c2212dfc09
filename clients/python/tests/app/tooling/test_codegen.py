"""Generated modules run, and let mypy reject programs that break the protocol."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import rekindle

PROTOCOL = """
global protocol Sum(role client, role server) {
  rec Loop {
    choice at client { add(Amount, int) from client to server; continue Loop; }
    or { stop() from client to server; total(Amount) from server to client; }
  }
}
"""
APP = """
from decimal import Decimal

import rekindle
import states
from rekindle.typed import Done

Amount = Decimal
app = rekindle.App("sum")


@app.role("client")
@states.client
async def client(state: states.ClientStart, amounts: list[Decimal]) -> Done[Decimal]:
    for amount in amounts:
        state = await state.send_add((amount, 2))
    reply = await (await state.send_stop()).receive()
    return reply.then.done(reply.payload)


@app.role("server")
@states.server
async def server(state: states.ServerStart) -> Done[None]:
    total = Decimal(0)
    while True:
        message = await state.receive()
        if message.label == "stop":
            return (await message.then.send_total(total)).done()
        total += message.payload[0] * message.payload[1]
        state = message.then
"""
FAULTS = {
    "wrong_label": ("state.send_stop()", "state.send_total()"),
    "wrong_payload": ("(amount, 2)", "amount"),
    "early_return": ("(await message.then.send_total(total)).done()", "message.then.done()"),
    "ignored_branch": ('message.label == "stop"', "total > 5"),
    "wrong_role": ("@states.server", "@states.client"),
}


def python(directory, *arguments):
    environment = os.environ | {"MYPYPATH": str(Path(rekindle.__file__).parents[1])}
    return subprocess.run([sys.executable, *arguments], cwd=directory, env=environment, capture_output=True, text=True)


@pytest.fixture
def project(tmp_path):
    (tmp_path / "sum.scr").write_text(PROTOCOL)
    (tmp_path / "adder.py").write_text(APP)
    process = python(tmp_path, "-m", "rekindle", "codegen", "sum.scr", "--types", "adder", "--out", "states.py")
    assert process.returncode == 0, process.stderr
    return tmp_path


def test_a_typed_app_runs(project):
    code = "import adder, rekindle; print(repr(rekindle.testing.run(adder.app, ['1.5', 2], crash='everywhere')))"
    process = python(project, "-c", code)
    assert process.stdout == "Decimal('7.0')\n", process.stderr


def test_a_state_cannot_be_used_twice(project):
    (project / "adder.py").write_text(APP.replace("state = await state.send_add", "await state.send_add"))
    assert (
        "`ClientStart` was already used"
        in python(project, "-m", "rekindle", "test", "adder.py", "--input", "[1]").stderr
    )


# In strict mode, an `ignore` that suppresses nothing is an error.
CALLERS = """
from typing import Any, assert_type
import rekindle

app = rekindle.App("callers")

@app.workflow
async def length(ctx: rekindle.Context, text: str) -> int:
    return len(text)

@app.map(load=dict)
async def double(item: int, model: object) -> int:
    return 2 * item

@app.workflow(timeout=5)
async def parent(ctx: rekindle.Context) -> None:
    assert_type(await ctx.call(length, "a", key=1), int)
    assert_type(await (await ctx.start(length, "a")), int)
    assert_type(await ctx.call(length, "a", type=float), Any)
    await ctx.call(double, [1])
    await ctx.call(length, 1)  # type: ignore
    await ctx.start(length)  # type: ignore

async def serve(client: rekindle.Client, aio: rekindle.AsyncClient) -> rekindle.Handle:
    assert_type(client.start(length, "a", id=1).result(5), int)
    assert_type(await (await aio.start(length, "a")).result(), int)
    assert_type(client.start("callers.length", 1).result(type=str), str)
    client.start(length, 1)  # type: ignore
    client.start(length, "a", priorty=1)  # type: ignore
    await aio.start(parent, 1)  # type: ignore
    return client.start(parent)
"""


@pytest.mark.slow
def test_mypy_rejects_exactly_the_faulty_programs(project):
    (project / "callers.py").write_text(CALLERS)
    for name, (right, wrong) in FAULTS.items():
        (project / f"{name}.py").write_text(APP.replace(right, wrong))
    output = python(project, "-m", "mypy", "--strict", "--follow-imports=silent", ".").stdout
    assert {line.partition(".py")[0] for line in output.splitlines() if ": error:" in line} == set(FAULTS), output


FAMILIES = """
global protocol Squares(role boss, role worker[N], role checker[N]) {
  choice at boss {
    number(int) from boss to worker[*];
    par i in worker { square(int) from worker[i] to checker[i]; }
    square(int) from checker[*] to boss;
    par i in checker { thanks() from boss to checker[i]; bye() from checker[i] to boss; }
  } or { nothing() from boss to worker[*]; par i in worker { nothing() from worker[i] to checker[i]; } }
}
"""
FAMILY_APP = """
import rekindle
import states
from rekindle.typed import Done

app = rekindle.App("squares")


async def thank(ctx: rekindle.Context) -> None:
    for index in range(ctx.size("checker"), 0, -1):
        await ctx.send(f"checker[{index}]", "thanks")
        await ctx.receive(f"checker[{index}]")


@app.role("boss")
@states.boss
async def boss(state: states.BossStart) -> Done[list[int]]:
    squares = await (await state.scatter_number(range(state.ctx.size("worker")))).receive()
    _, end = await squares.then.lanes(thank)
    return end.done(squares.payloads)


@app.role("worker", count=4)
@states.worker
async def worker(state: states.WorkerStart) -> Done[None]:
    message = await state.receive()
    if message.label == "nothing":
        return (await message.then.send_nothing()).done()
    return (await message.then.send_square(message.payload**2)).done()


@app.role("checker", count=4)
@states.checker
async def checker(state: states.CheckerStart) -> Done[None]:
    message = await state.receive()
    if message.label == "nothing":
        return message.then.done()
    thanks = await (await message.then.send_square(message.payload)).receive()
    return (await thanks.then.send_bye()).done()
"""


@pytest.mark.slow
def test_the_states_of_a_family_hold_for_any_size(tmp_path):
    (tmp_path / "squares.scr").write_text(FAMILIES)
    (tmp_path / "squares.py").write_text(FAMILY_APP)
    (tmp_path / "wrong.py").write_text(FAMILY_APP.replace("squares.payloads", "squares.payloads[0]"))
    process = python(tmp_path, "-m", "rekindle", "codegen", "squares.scr", "--out", "states.py")
    assert process.returncode == 0, process.stderr
    assert "--size" not in (tmp_path / "states.py").read_text()
    process = python(tmp_path, "-m", "rekindle", "test", "squares.py", "--crash", "nowhere")
    assert process.stdout.replace(" ", "") == "[0,1,4,9]\n", process.stderr
    output = python(tmp_path, "-m", "mypy", "--strict", "--follow-imports=silent", ".").stdout
    assert {line.partition(".py")[0] for line in output.splitlines() if ": error:" in line} == {"wrong"}, output


PATCHED_PROTOCOL = "global protocol P(role a, role b, role c) { patch greet { hello() from a to c; } else { hi() from a to b; } bye() from a to b; }"
PATCHED_APP = """
import rekindle
import states
from rekindle.typed import Done

app = rekindle.App("greeting", protocol="greeting.scr")


@app.role("a")
@states.a
async def a(start: states.AStart) -> Done[bool]:
    patch = await start.patched()
    state = await patch.then.send_hello() if patch.on else await patch.then.send_hi()
    return (await state.send_bye()).done(patch.on)


@app.role("b")
@states.b
async def b(start: states.BStart) -> Done[None]:
    patch = await start.patched()
    state = patch.then if patch.on else (await patch.then.receive()).then
    return (await state.receive()).then.done()


@app.role("c")
@states.c
async def c(start: states.CStart) -> Done[None]:
    return (await start.receive()).then.done()
"""


@pytest.fixture
def patched_project(tmp_path):
    (tmp_path / "greeting.scr").write_text(PATCHED_PROTOCOL)
    (tmp_path / "greeter.py").write_text(PATCHED_APP)
    process = python(tmp_path, "-m", "rekindle", "codegen", "greeting.scr", "--out", "states.py")
    assert process.returncode == 0, process.stderr
    return tmp_path


def test_a_typed_role_asks_for_a_patch(patched_project):
    process = python(patched_project, "-c", "import greeter, rekindle; print(rekindle.testing.run(greeter.app))")
    assert process.stdout == "True\n", process.stderr


@pytest.mark.slow
def test_mypy_rejects_the_wrong_block_of_a_patch(patched_project):
    (patched_project / "swapped.py").write_text(PATCHED_APP.replace("send_hello() if patch.on", "send_hello() if not patch.on"))
    report = python(patched_project, "-m", "mypy", "--strict", "--follow-imports=silent", "greeter.py", "states.py", "swapped.py")
    assert {line.partition(":")[0] for line in report.stdout.splitlines() if ": error:" in line} == {"swapped.py"}, report.stdout
