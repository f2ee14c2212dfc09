"""`rekindle check`, and its warnings in other commands."""

import json
import shutil

import pytest

from rekindle import lint
from tools.cluster import ROOT, cli

PROTOCOL = "global protocol Ask(role a, role b) { choice at b { yes() from b to a; } or { no() from b to a; } }"
HELPER = """async def agrees(ctx):
    return (await ctx.receive("b")).label == "yess"
"""
APP = """import sys, rekindle, talk
app = rekindle.App("ask")

@app.role("a")
async def a(ctx):
    return [await talk.agrees(ctx), "rekindle.lint" in sys.modules]

@app.role("b")
async def b(ctx):
    await eval("lambda it: it.send('a', 'yes')")(ctx)
"""
WARNING = "talk.py:2: the label is never `yess` here"


@pytest.fixture
def file(tmp_path):
    for name, text in {"ask.scr": PROTOCOL, "talk.py": HELPER, "ask.py": APP}.items():
        (tmp_path / name).write_text(text)
    return tmp_path / "ask.py"


def test_a_mistyped_rejection_in_the_checkout_example(tmp_path, monkeypatch):
    saga = shutil.copytree(ROOT / "examples/fastapi-checkout", tmp_path / "shop") / "saga.py"
    saga.write_text(saga.read_text().replace('== "reject"', '== "rejected"'))
    monkeypatch.chdir(saga.parent)
    process = cli("check", "saga.py", status=1)
    assert process.stdout.splitlines() == [
        "warning: saga.py:33: the label is never `rejected` here: it can only be `approve` or `reject`",
        '    if decision.label == "rejected":',
        "hint: did you mean `reject`?",
        "valid protocols: Saga",
        "followed roles: shop, warehouse, bank",
        "app saga: 1 warning",
    ]


def test_a_role_that_is_not_followed_is_named_and_passes(file):
    file.with_name("talk.py").write_text(HELPER.replace("yess", "yes"))
    report = json.loads(cli("check", file, "-o", "json").stdout)
    assert (report["passed"], report["warnings"], report["followed"]) == (True, [], ["a"])
    assert [(it["role"], it["file"], it["line"]) for it in report["not_followed"]] == [("b", str(file), 10)]


def test_an_unknown_name_in_varies_gets_a_warning(tmp_path):
    step = '@rekindle.step(varies=["bdy"])\ndef mail(body): ...\n'
    (file := tmp_path / "shop.py").write_text(f"import rekindle\napp = rekindle.App('shop')\n{step}@app.workflow\nasync def job(ctx): ...")
    assert "shop.py:3: `varies` names `bdy`, which is not a parameter of `mail`" in cli("check", file, status=1).stdout


def test_a_service_may_leave_roles_to_others():
    assert "another service must serve them: bank" in cli("check", ROOT / "examples/shop-and-bank/shop/shop.py").stdout


@pytest.mark.parametrize(
    ("name", "text", "error"),
    [
        ("ask.scr", PROTOCOL.replace("no() from b to a", "no() from a to b"), "S030"),
        ("ask.py", APP.replace('role("b")', 'role("c")'), "no role `c`"),
    ],
    ids=["protocol", "role"],
)
def test_an_app_that_the_runtime_rejects(file, name, text, error):
    file.with_name(name).write_text(text)
    process = cli("check", file, status=1)
    assert error in process.stderr


def test_a_deployment_file_is_not_an_app(file):
    file.with_suffix(".toml").touch()
    process = cli("check", file.with_suffix(".toml"), status=2)
    assert "rekindle protocol check" in process.stderr


def test_test_warns_and_passes(file):
    assert WARNING in cli("test", file).stderr


def test_deploy_warns_and_no_worker_loads_the_lint(file, cluster, client):
    assert WARNING in cluster.cli("deploy", file).stderr
    assert client.start("ask").result() == [False, False]


def test_a_failure_of_the_lint_raises_nothing(solo, monkeypatch):
    monkeypatch.setenv("REKINDLE", "/nonexistent")
    report = lint.report(solo(print), "", is_brief=True)
    assert report["warnings"] == [] and "FileNotFoundError" in report["failure"]


@pytest.mark.parametrize("example", ["agent-team", "support-chat"])
def test_protocol_check_says_when_an_app_would_run(example):
    process = cli("protocol", "check", ROOT / "examples" / example / "protocol.scr", status=1)
    *_, note, verdict = process.stdout.splitlines()
    assert ": invalid " in verdict and "but Rekindle runs it" in verdict
    assert note.startswith("note: an app would run protocol")


@pytest.mark.parametrize(
    ("body", "external"),
    [
        ("choice at a { x() from a to b; y() from c to a; } or { z() from a to b; }", [["c"]]),
        ("rec L { x() from a to b; x() from a to c; continue L; y() from a to b; }", []),
    ],
)
def test_protocol_check_names_the_roles_that_must_be_external(make_app, body, external):
    verdict = json.loads(cli("protocol", "check", make_app(body, "abc").protocol, "-o", "json", status=1).stdout)
    assert verdict["verdict"] == "invalid"
    assert [it["external"] for it in verdict.get("runs_as_app", [])] == external


RENAMED = """import dataclasses, rekindle
app = rekindle.App("pay", rekindle.Protocol(
    "global protocol Pay(role a, role b) { renamed() from a to b; extra() from a to b; short() from a to b; }"
))

@dataclasses.dataclass
class Price:
    amount: int
    currency: str = "USD"

@app.role("b")
async def b(ctx):
    return [(await ctx.receive("a", Price)).payload.currency for _ in range(3)]

@app.role("a")
async def a(ctx):
    await ctx.send("b", "renamed", {"amount": 990, "unit": "JPY"})
    await ctx.send("b", "extra", {"amount": 990, "currency": "JPY", "note": ""})
    await ctx.send("b", "short", {"amount": 990})
"""


def test_a_receiver_warns_only_about_an_unknown_field_beside_a_default(tmp_path):
    (tmp_path / "pay.py").write_text(RENAMED)
    [warning] = [line for line in cli("run", tmp_path / "pay.py").stderr.splitlines() if "unknown field" in line]
    assert "`renamed` has an unknown field: `Price` ignores `unit` and gives `currency` its default" in warning
