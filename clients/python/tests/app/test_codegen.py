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


def test_mypy_rejects_exactly_the_faulty_programs(project):
    for name, (right, wrong) in FAULTS.items():
        (project / f"{name}.py").write_text(APP.replace(right, wrong))
    output = python(project, "-m", "mypy", "--strict", "--follow-imports=silent", ".").stdout
    assert {line.partition(".py")[0] for line in output.splitlines() if ": error:" in line} == set(FAULTS), output
