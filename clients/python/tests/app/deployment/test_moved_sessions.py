"""Links, repairs, forks and exports of a session whose roles and branches a move has renumbered."""

import json
import urllib.request

import pytest

import rekindle
from rekindle import testing
from rekindle.loader import load
from tools.cluster import TIMEOUT, Dev, until

START = "job() from boss to helper; done() from helper to boss;"
ANSWERS = "yes() from person to boss; } or { no() from person to boss;"
PROTOCOLS = {
    "old": f"""(role boss, role spare, role helper, role person) {{
      {START} check(int) from boss to person; choice at person {{ {ANSWERS} }} bye() from boss to spare; }}""",
    # It drops a role, and adds a role and an answer before the others.
    "new": f"""(role boss, role clerk, role person, role helper) {{
      {START} check(int) from boss to person; choice at person {{ later() from person to boss; }} or {{ {ANSWERS} }}
      bye() from boss to clerk; }}""",
}
SOURCE = """
import asyncio
import contextlib

import rekindle

app = rekindle.App("edited", protocol=rekindle.Protocol({protocol!r}), evict_after=0.05)
app.external("person")

@rekindle.step(idempotent=True)
def quote() -> int:
    return 5

@app.role("boss")
async def boss(ctx):
    with contextlib.suppress(asyncio.TimeoutError):
        await asyncio.wait_for(ctx.signal("never"), 0.01)
    await ctx.ask("helper", "job")
    price = await quote()
    await ctx.publish(await ctx.link("person", "check", price))
    answer = (await ctx.receive("person")).label
    await ctx.send({last!r}, "bye")
    return [answer, price, {last!r}]

@app.role("helper")
async def helper(ctx):
    await ctx.receive("boss")
    await ctx.send("boss", "done")

@app.role({last!r})
async def last(ctx):
    await ctx.receive("boss")
"""


def write(directory, release):
    file = directory / release / "app.py"
    file.parent.mkdir(exist_ok=True)
    last = "spare" if release == "old" else "clerk"
    file.write_text(SOURCE.format(protocol=f"global protocol Job{PROTOCOLS[release]}", last=last))
    return file


def answer(url, label):
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    opener.open(url, json.dumps({"label": label}).encode()).close()


def asked(handle, price):
    """Waits until the session has left its agent with that question, and returns its link."""
    until(lambda: (it := handle.status()).status == "waiting" and [each.payload for each in it.questions] == [price])
    return handle.query()


@pytest.mark.slow
def test_a_moved_session_can_be_answered_repaired_forked_cancelled_and_moved_back(tmp_path):
    old, new = write(tmp_path, "old"), write(tmp_path, "new")
    with Dev(old) as cluster, cluster.client() as client:
        handles = {id: client.start("edited", id=id) for id in ["answered", "repaired", "cancelled", "returned"]}
        links = {id: asked(handle, 5) for id, handle in handles.items()}
        cluster.cli("session", "export", "answered", "--to", tmp_path / "before.json")
        cluster.deploy(new)
        for handle in handles.values():
            handle.upgrade()
            asked(handle, 5)
        cluster.cli("session", "export", "answered", "--to", tmp_path / "after.json")
        for export in "before.json", "after.json":
            testing.replay(load(str(new)), tmp_path / export)

        answer(links["answered"], "later")
        assert handles["answered"].result(TIMEOUT) == ["later", 5, "clerk"]
        fork = handles["answered"].fork("fork", step="quote")
        answer(asked(fork, 5), "no")
        assert fork.result(TIMEOUT) == ["no", 5, "clerk"]

        handles["repaired"].repair("quote", result=7)
        asked(handles["repaired"], 7)
        handles["repaired"].signal("person", "yes")
        assert handles["repaired"].result(TIMEOUT) == ["yes", 7, "clerk"]

        handles["cancelled"].cancel()
        with pytest.raises(rekindle.SessionCancelled):
            handles["cancelled"].result(TIMEOUT)

        cluster.deploy(old)
        handles["returned"].upgrade()
        answer(links["returned"], "yes")
        assert handles["returned"].result(TIMEOUT) == ["yes", 5, "spare"]


def test_an_external_role_is_prompted_while_the_patch_with_its_question_is_off():
    protocol = """global protocol Job(role boss, role person, role helper) { rec Round {
      patch asking { check() from boss to person; }
      yes() from person to boss;
      choice at boss { again() from boss to helper; continue Round; } or { bye() from boss to helper; } } }"""
    app = rekindle.App("prompted", protocol=rekindle.Protocol(protocol))
    app.external("person")

    @app.role("boss")
    async def boss(ctx):
        if is_asked := await ctx.patched("asking"):
            await ctx.send("person", "check")
        await ctx.receive("person")
        await ctx.send("helper", "bye")
        return is_asked

    @app.role("helper")
    async def helper(ctx):
        await ctx.receive("boss")

    assert testing.run(app, signals={"person": "yes"}) is True
    assert testing.run(app, signals={"person": "yes"}, patches_off=["asking"]) is False
