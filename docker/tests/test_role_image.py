"""A role in a container image. `make compose` runs this, with the image that it has built."""

import json
import subprocess

import pytest

from tools.cluster import Commands, until

pytestmark = [pytest.mark.slow, pytest.mark.compose]

APP = """
import os, signal
import rekindle

app = rekindle.App("boxed", protocol="boxed.scr", max_restarts=2)

def has_examples():
    return os.path.isdir("/examples/crawler")

@app.role("outside")
async def outside(ctx):
    await ctx.send("inside", "ask", bytes(3 << 20))
    reply = (await ctx.receive("inside")).payload
    data = (await ctx.receive("inside")).payload
    return {"outside": has_examples(), "bytes": len(data), **reply}

@app.role("inside", image=os.environ["IMAGE"])
async def inside(ctx):
    data = (await ctx.receive("outside")).payload
    print("standard output is not part of the protocol")
    if ctx.incarnation == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    await ctx.send("outside", "reply", {"inside": has_examples(), "incarnation": ctx.incarnation})
    await ctx.send("outside", "data", data)
"""
PROTOCOL = """
global protocol Boxed(role outside, role inside) {
  ask(Data) from outside to inside;
  reply(Reply) from inside to outside;
  data(Data) from inside to outside;
}
"""


def run(directory, image):
    (directory / "boxed.py").write_text(APP)
    (directory / "boxed.scr").write_text(PROTOCOL)
    flags = f"--pull=never --label=test={directory}"
    arguments = ["run", directory / "boxed.py", "--env", f"IMAGE={image}"]
    return Commands().run(*arguments, IMAGE=image, REKINDLE_CONTAINER_FLAGS=flags)


def test_a_role_recovers_in_its_image_and_leaves_no_container(tmp_path):
    process = run(tmp_path, "rekindle:local")
    assert process.returncode == 0, process.stderr
    assert json.loads(process.stdout) == {"outside": False, "inside": True, "incarnation": 2, "bytes": 3 << 20}
    containers = ["docker", "ps", "--quiet", f"--filter=label=test={tmp_path}"]
    until(lambda: not subprocess.check_output(containers), "the containers to end with their agent")


def test_a_missing_image_pauses_the_session_with_the_cause(tmp_path):
    process = run(tmp_path, "rekindle:missing")
    assert process.returncode == 1 and "paused" in process.stderr and "rekindle:missing" in process.stderr
