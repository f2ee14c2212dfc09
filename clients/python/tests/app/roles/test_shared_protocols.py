"""What keeps a change local to one service: `role NAME external`, and an on-demand role that waits after its last message."""

import json

import pytest

import rekindle
from rekindle.lint.machine import compile_networks
from tools.cluster import TIMEOUT, cli

PROTOCOL = """global protocol Order(role shop, role scorer on demand, role clerk external) {
  score(int) from shop to scorer;
  risk(int) from scorer to shop;
  choice at shop { review() from shop to clerk; approve() from clerk to shop; accepted() from shop to scorer; }
  or { refused() from shop to scorer; }
}"""
HEAD = 'import rekindle\napp = rekindle.App("shared-order", protocol="order.scr")\n'
SHOP = """
@app.role("shop")
async def shop(ctx, amount: int) -> str:
    if (await ctx.ask("scorer", "score", amount)).payload > 10:
        await ctx.send("scorer", "refused")
        return "refused"
    await ctx.ask("clerk", "review")
    await ctx.send("scorer", "accepted")
    await ctx.sleep(0.5)
    return "accepted"
"""
SCORER = """
@app.role("scorer")
async def scorer(ctx) -> None:
    async for message in ctx.messages("shop"):
        if message.label == "score":
            await ctx.send("shop", "risk", message.payload)
"""


@pytest.fixture
def files(tmp_path):
    texts = {"order.scr": PROTOCOL, "shop.py": HEAD + SHOP, "scorer.py": HEAD + SCORER, "whole.py": HEAD + SHOP + SCORER}
    for name, text in texts.items():
        (tmp_path / name).write_text(text)
    return tmp_path


def test_a_cluster_runs_such_a_protocol(files, cluster, client):
    cluster.deploy(str(files / "whole.py"))
    handle = client.start("shared-order", 3)
    handle.signal("clerk", "approve")
    assert handle.result(TIMEOUT) == "accepted"


def test_both_declarations_give_the_same_machines():
    def networks(protocol, *externals):
        app = rekindle.App("order", rekindle.Protocol(protocol))
        for role in externals:
            app.external(role)

        @app.role()
        async def shop(ctx): ...

        return compile_networks(app)

    assert networks(PROTOCOL) == networks(PROTOCOL.replace(" external", ""), "clerk")


def test_the_check_does_not_leave_an_external_role_to_another_service(files):
    assert json.loads(cli("check", files / "shop.py", "-o", "json").stdout)["undeclared"] == ["scorer"]
    assert cli("check", files / "order.scr").stdout.endswith(": valid\n")


def test_an_external_role_cannot_have_code(files):
    (files / "shop.py").write_text(HEAD + SHOP + SCORER.replace('"scorer"', '"clerk"'))
    assert "code for role `clerk`, which protocol `Order` declares external" in cli("check", files / "shop.py", status=1).stderr


@pytest.mark.parametrize("command", ["check", "test"])
def test_a_forgotten_external_is_named(files, command):
    (files / "order.scr").write_text(PROTOCOL.replace(" external", ""))
    assert "write `role clerk external` in the protocol" in cli(command, files / "shop.py", status=1).stderr


def test_the_command_tests_one_service_or_several(files):
    assert "`--play scorer`" in cli("test", files / "shop.py", status=1).stderr
    flags = ["--input", "3", "--events", "2"]
    alone = cli("test", files / "shop.py", *flags, "--play", "scorer:risk:3", "--explore")
    assert alone.stdout == '"accepted"\n' and "`shop` sends `refused`" in alone.stderr
    assert cli("test", files / "scorer.py", files / "shop.py", *flags, "--choose", "clerk:approve", status=1).stderr.count("could choose")
    assert cli("test", files / "scorer.py", files / "shop.py", *flags, "--play", "clerk").stdout == '"accepted"\n'
    assert "one language" in cli("test", files / "shop.py", files / "bank.ts", status=2).stderr


def test_services_may_have_files_of_one_name_but_no_different_modules(files):
    for name in ("shop", "scorer"):
        (files / name).mkdir()
        (files / name / "app.py").write_text("import prices\n" + (files / f"{name}.py").read_text().replace("order.scr", "../order.scr"))
        (files / name / "prices.py").write_text("")
    command = ["test", files / "shop/app.py", files / "scorer/app.py", "--input", "11", "--events", "1"]
    assert cli(*command).stdout == '"refused"\n'
    (files / "scorer/prices.py").write_text("LIMIT = 1\n")
    assert "different modules with one name" in cli(*command, status=1).stderr
