"""The death of one worker is one recovery, however many roles it ran."""

import os
import signal

import pytest

from tools.cluster import TIMEOUT, Supervisor, until

APP = '''
import asyncio, os
from pathlib import Path
import rekindle

PROTOCOL = """global protocol P(role lead, role member[N], role person) {{
  go(str) from lead to member[*]; ready() from member[*] to lead; done() from person to lead; stop() from lead to member[*];
}}"""
app = rekindle.App("{name}", protocol=rekindle.Protocol(PROTOCOL), evict_after=600, takeover=2)
app.external("person")

@rekindle.step(idempotent=True)
async def hold(directory):
    if not (file := Path(directory, "pid")).exists():
        file.write_text(str(os.getpid()))
        await asyncio.Event().wait()

@app.role()
async def lead(ctx, directory: str):
    await ctx.ask("member[*]", "go", directory)
    await ctx.publish("ready")
    await ctx.receive("person")
    await ctx.send("member[*]", "stop")

@app.role(count=3, processes=1, deterministic={is_deterministic})
async def member(ctx):
    directory = (await ctx.receive("lead")).payload
    await ctx.send("lead", "ready")
    if ctx.index == 2:
        await hold(directory)
    await ctx.receive("lead")
'''
MEMBERS = ["member[1]", "member[2]", "member[3]"]


def recoveries_after_a_kill(client, name, directory):
    """Returns the first ones that a client sees, and the final ones. A step is running at the kill."""
    handle = client.start(name, str(directory))
    handle.query(wait=TIMEOUT)
    os.kill(int(until(lambda: (directory / "pid").exists() and (directory / "pid").read_text())), signal.SIGKILL)
    first = until(lambda: handle.status().recoveries)
    handle.signal("person", "done")
    handle.result(TIMEOUT, or_paused=True)
    return [[(it.restarted, it.unaffected) for it in seen] for seen in (first, handle.status().recoveries)]


@pytest.mark.parametrize("is_deterministic", [True, False])
def test_a_hosted_worker(cluster, client, tmp_path, is_deterministic):
    (tmp_path / "app.py").write_text(APP.format(name="hosted-death", is_deterministic=is_deterministic))
    _, final = recoveries_after_a_kill(client, cluster.deploy(tmp_path / "app.py"), tmp_path)
    assert final == [(MEMBERS, ["lead"]) if is_deterministic else (["lead", *MEMBERS], [])]


@pytest.mark.slow
@pytest.mark.parametrize("is_deterministic", [True, False])
def test_an_attached_worker(cluster, client, tmp_path, is_deterministic):
    name = f"attached-death-{is_deterministic}".lower()
    (tmp_path / "app.py").write_text(APP.format(name=name, is_deterministic=is_deterministic))
    with Supervisor(cluster, tmp_path / "log", tmp_path / "app.py"):
        until(lambda: any(app["name"] == name and app["workers"] for app in cluster.json("app", "list")["apps"]))
        assert recoveries_after_a_kill(client, name, tmp_path) == [[(["lead", *MEMBERS], [])]] * 2
