"""A test reports the branches of the protocol that none of its runs took."""

from pathlib import Path

import pytest

import rekindle
from rekindle.testing import simulate
from tools.cluster import ROOT, cli

VOTE = "choice at b { yes() from b to a; } or { no() from b to a; }"


def declare(body: str, roles: str = "role a, role b") -> rekindle.App:
    return rekindle.App("branches", protocol=rekindle.Protocol(f"global protocol P({roles}) {{ {body} }}"))


def test_the_command_lists_the_rejection_that_it_did_not_try(tmp_path: Path) -> None:
    saga = ROOT / "examples/fastapi-checkout/saga.py"
    flags = ["--input", '{"item": "piano", "amount": 5000, "address": "Lisbon"}', "--signal", "manager:approve", "--events", "1"]
    lines = cli("test", saga, *flags, "--env", f"LEDGER={tmp_path / 'ledger'}").stderr.splitlines()
    assert [line for line in lines if line.startswith("not tested")] == [
        "not tested: no run took the branch in which `manager` sends `reject` to `shop`",
        "not tested: no run took the branch in which `shop` sends `skip` to `manager`",
    ]


def test_two_choices_with_the_same_labels_are_told_apart() -> None:
    app = declare(f"{VOTE} next() from a to b; {VOTE}")
    app.external("b")

    @app.role()
    async def a(ctx: rekindle.Context) -> None:
        await ctx.receive("b")
        await ctx.send("b", "next")
        await ctx.receive("b")

    assert simulate(app, signals={"b": ["yes", "yes"]}).untaken_branches == ["`b` sends `no` to `a`"]
    assert simulate(app, signals={"b": ["yes", "no"]}).untaken_branches == [
        "`b` sends `no` to `a` (at 1 of 2 places)",
        "`b` sends `yes` to `a` (at 1 of 2 places)",
    ]


@pytest.mark.parametrize(("items", "untaken"), [([], ["`a` sends `item` to `w`"]), ([1], [])])
def test_one_member_takes_a_branch_for_its_family(items: list[int], untaken: list[str]) -> None:
    choice = "choice at a { item(int) from a to w[i]; done(int) from w[i] to a; continue L; } or { stop() from a to w[i]; }"
    app = declare(f"par i in w {{ rec L {{ {choice} }} }}", "role a, role w[N]")

    @app.role()
    async def a(ctx: rekindle.Context) -> None:
        for item in items:
            await ctx.send("w[2]", "item", item)
            await ctx.receive("w[2]")
        for member in ("w[1]", "w[2]"):
            await ctx.send(member, "stop")

    @app.role(count=2)
    async def w(ctx: rekindle.Context) -> None:
        while (await ctx.receive("a")).label == "item":
            await ctx.send("a", "done", 0)

    assert simulate(app).untaken_branches == untaken


def test_a_deadline_and_a_kill_take_branches() -> None:
    async def a(ctx: rekindle.Context) -> None:
        await ctx.send("b", "go")
        await ctx.receive("b")

    async def b(ctx: rekindle.Context) -> None:
        await ctx.receive("a")
        await ctx.send("a", "ok")

    timed = declare("go() from a to b; choice at b { ok() from b to a; } or after 1h { late() from b to a; }")
    timed.role()(a)
    timed.external("b")
    assert simulate(timed).untaken_branches == ["`b` sends `ok` to `a`"]

    fragile = declare("go() from a to b; choice at b { ok() from b to a; } or { crash() from b to a; }", "reliable role a, role b")
    fragile.role()(a)
    fragile.role()(b)
    assert simulate(fragile).untaken_branches == ["`a` receives `crash` from `b`"]
    assert simulate(fragile, kill=("b", 1)).untaken_branches == []


def test_a_branch_that_is_taken_only_after_a_rollback_counts() -> None:
    app = declare(f"{VOTE} thanks() from a to b;")

    @app.role()
    async def a(ctx: rekindle.Context) -> None:
        await ctx.receive("b")
        await ctx.send("b", "thanks")

    @app.role(deterministic=False)
    async def b(ctx: rekindle.Context) -> None:
        await ctx.send("a", "yes" if ctx.incarnation == 1 else "no")
        await ctx.receive("a")

    assert simulate(app).untaken_branches == ["`b` sends `no` to `a`"]
    assert simulate(app, crash=("b", 1)).untaken_branches == []
