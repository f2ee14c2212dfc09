"""Nondeterministic roles, `on_divergence`, rewind and fork, on a cluster."""


import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, until

JOBS = APPS / "jobs"
ORDER = """
import os, random, time
from pathlib import Path
import rekindle

app = rekindle.App("{name}", protocol="order.scr", max_restarts=1)

def effect(directory, name):
    with open(f"{{directory}}/effects", "a") as file:
        file.write(f"{{name}} {{rekindle.idempotency_key()}}\\n")

def refund(_, directory, name):
    effect(directory, "refund")

def prepare(directory):
    effect(directory, "prepare")
    # Another role's step ends after the failed one.
    time.sleep(1 if {broken} else 0)

def ship(directory):
    if {broken}:
        while "prepare" not in Path(directory, "effects").read_text():
            time.sleep(0.01)
        raise rekindle.TerminalError("no carrier")
    effect(directory, "ship")

@app.role("shop", hosting="process", on_divergence="{on_divergence}")
async def shop(ctx, directory: str):
    await ctx.step("reserve", effect, directory, "reserve")
    await ctx.step("charge", effect, directory, "charge", compensate=refund)
    await ctx.step("ship", ship, directory)
    token = random.SystemRandom().random() if {noisy} else 0
    await ctx.send("mailer", "shipped", token)
    assert (await ctx.receive("mailer")).payload == token
    if {noisy} and not os.path.exists(f"{{directory}}/crashed"):
        Path(directory, "crashed").touch()
        os._exit(1)
    await ctx.send("clerk", "ask")
    await ctx.receive("clerk")
    return "done"

@app.role("mailer", hosting="process")
async def mailer(ctx, directory: str):
    await ctx.step("prepare", prepare, directory)
    token = (await ctx.receive("shop")).payload
    await ctx.step("mail", effect, directory, "mail")
    await ctx.send("shop", "mailed", token)

app.external("clerk")
"""
PROTOCOL = """global protocol Order(role shop, role mailer, role clerk) {
  shipped(Token) from shop to mailer; mailed(Token) from mailer to shop; ask() from shop to clerk; ok() from clerk to shop;
}"""


def deploy(cluster, directory, name, broken=False, noisy=False, on_divergence="pause"):
    (code := directory / "code").mkdir(exist_ok=True)
    (code / "order.scr").write_text(PROTOCOL)
    (code / "order.py").write_text(ORDER.format(name=name, broken=broken, noisy=noisy, on_divergence=on_divergence))
    cluster.deploy(code / "order.py")


def effects(directory, kind=None):
    lines = [line.split() for line in (directory / "effects").read_text().splitlines()]
    return [line[0] for line in lines] if kind is None else [line[1:] for line in lines if line[0] == kind]


def answer(handle):
    question = until(lambda: handle.status().questions)[0]
    handle.signal("clerk", "ok", question=question)
    return handle.result(TIMEOUT)


def test_only_the_dependant_of_a_nondeterministic_role_rolls_back(cluster, client, tmp_path):
    cluster.deploy(JOBS / "noisy.py")
    handle = client.start("noisy", {"directory": str(tmp_path)})
    plans = handle.result(TIMEOUT, or_paused=True)

    assert list(handle.outputs("planner")) == plans
    # The mail rests on the reservation, so that is kept until the coder asks for another, and then restarts to undo it.
    assert sorted(map(tuple, effects(tmp_path, "start"))) == [
        ("auditor",), ("coder",), ("coder",), ("coder",), ("planner", "0"), ("planner", "1"),
    ]  # fmt: skip
    reserved, [[released]] = effects(tmp_path, "reserve"), effects(tmp_path, "release")
    assert [int(plan) for plan, _ in reserved if plan != released] == plans
    assert len({key for _, key in reserved}) == 4
    assert effects(tmp_path, "mail") == [["0"], ["1"], ["2"]]
    [rollback], [recovery] = handle.status().rollbacks, handle.status().recoveries
    assert (recovery.restarted, recovery.unaffected) == (["planner", "coder"], ["auditor"])
    assert {step.name: step.fate for step in rollback.steps} == {"wait": "kept", "reserve": "kept", "mail": "kept"}
    assert {step.name for step in handle.status().orphaned_steps} == {"wait", "mail"}
    assert "coder goes back from event" in cluster.cli("recovery", "explain", handle.id, "1").stdout


def test_a_rollback_across_an_effect_with_other_arguments_pauses_the_session(cluster, client, tmp_path):
    cluster.deploy(JOBS / "noisy.py")
    handle = client.start("noisy", {"directory": str(tmp_path), "mails_plan": True})
    with pytest.raises(rekindle.SessionPaused, match="rolled back across step `mail"):
        handle.result(TIMEOUT, or_paused=True)
    assert len(effects(tmp_path, "mail")) == 2

    handle.resume()
    plans = handle.result(TIMEOUT, or_paused=True)
    assert {str(plan) for plan in plans} < {text for (text,) in effects(tmp_path, "mail")}


@pytest.mark.parametrize("on_divergence", ["pause", "rollback"])
def test_a_role_whose_replay_differs_can_keep_what_it_now_does(cluster, client, tmp_path, on_divergence):
    deploy(cluster, tmp_path, on_divergence, noisy=True, on_divergence=on_divergence)
    handle = client.start(on_divergence, str(tmp_path))
    if on_divergence == "pause":
        with pytest.raises(rekindle.SessionPaused, match="replay differs"):
            handle.result(TIMEOUT, or_paused=True)
        cluster.cli("session", "resume", handle.id, "--rollback")

    assert answer(handle) == "done"
    assert sorted(effects(tmp_path)) == ["charge", "mail", "prepare", "reserve", "ship"]
    assert [cut.role for cut in handle.status().rollbacks[0].cuts] == ["shop", "mailer"]


def test_a_failed_order_is_forked_at_its_failed_step_onto_a_fixed_revision(cluster, client, tmp_path):
    deploy(cluster, tmp_path, "fork", broken=True)
    original = client.start("fork", str(tmp_path))
    with pytest.raises(rekindle.SessionFailed):
        original.result(TIMEOUT)
    before, status = effects(tmp_path), original.status()
    assert "refund" in before
    # The previous revision stays for a rollback, so only the second deploy removes the original's.
    deploy(cluster, tmp_path, "fork", on_divergence="rollback")
    deploy(cluster, tmp_path, "fork")

    with pytest.raises(rekindle.InvalidRequest, match="--upgrade"):
        original.fork("retry", step="ship")
    fork = original.fork("retry", "shop", step="ship", upgrade=True)
    assert fork.created and answer(fork) == "done"
    assert [name for name in effects(tmp_path)[len(before) :] if name != "prepare"] == ["charge", "ship", "mail"]
    assert effects(tmp_path).count("prepare") == 1
    assert not original.fork("retry", step="ship", upgrade=True).created
    assert original.status() == status

    cancelled = original.fork(upgrade=True)
    until(lambda: cancelled.status().questions)
    cancelled.cancel()
    with pytest.raises(rekindle.SessionCancelled):
        cancelled.result(TIMEOUT)
    assert effects(tmp_path).count("refund") == 2


@pytest.mark.parametrize("upgrade", [False, True])
def test_a_rewind_compensates_and_repeats_the_steps_past_the_line(cluster, client, tmp_path, upgrade):
    deploy(cluster, tmp_path, f"rewind-{upgrade}")
    handle = client.start(f"rewind-{upgrade}", str(tmp_path))
    first = until(lambda: handle.status().questions)[0]
    deploy(cluster, tmp_path, f"rewind-{upgrade}", on_divergence="rollback")
    with pytest.raises(rekindle.InvalidRequest, match="available: .*charge"):
        handle.rewind("shop", step="chrage")
    plan = cluster.json("session", "rewind", handle.id, "--step", "charge", "--dry-run")["plan"]
    fates = {step["name"]: step["fate"] for step in plan["steps"]}
    assert fates == {"charge": "compensated", "ship": "uncompensated", "mail": "uncompensated"}
    before = effects(tmp_path)

    handle.rewind("shop", step="charge", upgrade=upgrade, confirm=["ship", "mail"])
    until(lambda: any(question.number != first.number for question in handle.status().questions))
    with pytest.raises(rekindle.StaleQuestion):
        handle.signal("clerk", "ok", question=first)
    assert answer(handle) == "done"
    assert effects(tmp_path)[len(before) :] == ["refund", "charge", "ship", "mail"]
    assert len({key for (key,) in effects(tmp_path, "charge")}) == 2
    assert handle.status().revision == 1 + upgrade
    with pytest.raises(rekindle.InvalidRequest, match="session fork"):
        handle.rewind("shop", step="charge")


DIVERGING = """
import os
from pathlib import Path
import rekindle

app = rekindle.App("diverging", protocol=rekindle.Protocol("global protocol P(role a, role b) {{ m(N) from a to b; }}"))

@app.role("a", on_divergence="rollback")
async def a(ctx):
    is_first = not os.path.exists("{marker}")
    await ctx.send("b", "m", is_first)
    for value in ("same", "same", "first" if is_first else "second"):
        await ctx.output(value)
    await ctx.sleep(0.001)
    if is_first:
        Path("{marker}").touch()
        raise RuntimeError("crash")

@app.role("b")
async def b(ctx):
    await ctx.receive("a")
"""


def test_a_divergence_does_not_repeat_the_outputs_that_were_released(cluster, client, tmp_path):
    (code := tmp_path / "code").mkdir()
    (code / "diverging.py").write_text(DIVERGING.format(marker=tmp_path / "crashed"))
    cluster.deploy(code / "diverging.py")
    handle = client.start("diverging")
    handle.result(TIMEOUT)
    assert list(handle.outputs("a")) == ["same", "same", "first", "second"]


RETURNED = """
import os
import rekindle

PROTOCOL = "global protocol P(role b, role a) { rec L { choice at a { m(N) from a to b; continue L; } or { end() from a to b; } } }"
app = rekindle.App("returned", protocol=rekindle.Protocol(PROTOCOL), evict_after=0.1)

@app.role("b", checkpoint_every=1)
async def b(ctx):
    seen = ctx.restored or []
    while (message := await ctx.receive("a")).label == "m":
        seen.append(message.payload)
        await ctx.checkpoint(seen)
    await ctx.signal("go")
    return seen

@app.role("a", on_divergence="rollback")
async def a(ctx, marker):
    await ctx.send("b", "m", os.path.exists(marker))
    await ctx.send("b", "end")
"""


def test_a_role_that_has_returned_can_still_diverge(cluster, client, tmp_path):
    (code := tmp_path / "code").mkdir()
    (code / "returned.py").write_text(RETURNED)
    cluster.deploy(code / "returned.py")
    handle = client.start("returned", str(marker := tmp_path / "changed"))
    until(lambda: handle.status().status == "waiting")
    marker.touch()
    handle.send("go")
    assert handle.result(TIMEOUT, or_paused=True) == [True]


BULKY = """
import rekindle

PROTOCOL = "global protocol P(role b, role a) { rec L { choice at a { m() from a to b; continue L; } or { end() from a to b; } } }"
app = rekindle.App("bulky", protocol=rekindle.Protocol(PROTOCOL))

def download():
    return bytes(500_000)

@app.role("b", checkpoint_every=1)
async def b(ctx):
    total = ctx.restored or 0
    while (await ctx.receive("a")).label == "m":
        total += len(await ctx.step("download", download))
        await ctx.checkpoint(total)
    return total

@app.role("a", on_divergence="rollback")
async def a(ctx, rounds):
    for _ in range(rounds):
        await ctx.send("b", "m")
    await ctx.send("b", "end")
"""


@pytest.mark.slow
def test_a_role_that_may_diverge_does_not_fill_the_journal_of_its_peer(cluster, client, tmp_path):
    """The steps return more than the 128 MiB that the journals hold, in few events."""
    (code := tmp_path / "code").mkdir()
    (code / "bulky.py").write_text(BULKY)
    cluster.deploy(code / "bulky.py")
    assert client.start("bulky", 280).result(TIMEOUT, or_paused=True) == 280 * 500_000
