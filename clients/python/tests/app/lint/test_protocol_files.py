"""`rekindle check` on a protocol, its `--fix`, and the lint of roles with patches."""

import json

import pytest

from tools.cluster import cli

UNTOLD = """// Neither the editors nor the bank hear of the end.
global protocol Print(role author, role editor[N], role chief, role bank) {
  rec Round {
    text() from author to editor[*];
    notes() from editor[*] to author;
    choice at author { continue Round; } or {
      ask() from author to chief;
      choice at chief { yes() from chief to author; pay() from author to bank; } or { no() from chief to author; }
    }
  }
}
"""
FIXED = UNTOLD.replace("[N]", "[N] on demand").replace("role bank", "role bank on demand")
UNPROMPTED = "global protocol P(role a, role b, role c) { choice at a { x() from a to b; y() from c to a; } or { z() from a to b; } }"


@pytest.fixture
def protocol(tmp_path):
    (file := tmp_path / "print.scr").write_text(UNTOLD)
    return file


@pytest.mark.parametrize("command", [["check"], ["protocol", "check"]])
def test_one_error_names_the_roles_to_declare_on_demand(protocol, command):
    (error,) = json.loads(cli(*command, protocol, "-o", "json", status=1).stdout)["errors"]
    assert error["hint"].startswith("declare `role editor[N] on demand`, `role bank on demand`;")
    assert protocol.read_text() == UNTOLD


def test_one_fix_makes_the_protocol_run(protocol):
    report = json.loads(cli("check", protocol, "--fix", "-o", "json").stdout)
    assert (report["passed"], report["fixed"], report["protocols"]) == (True, ["editor", "bank"], ["Print"])
    assert cli("check", protocol, "--fix").stdout == f"{protocol}: valid\n"
    assert protocol.read_text() == FIXED
    assert cli("protocol", "check", protocol, status=1).stdout.endswith("but Rekindle runs it; use `rekindle check`\n")


def test_a_fix_keeps_the_line_endings_and_the_byte_order_mark(protocol):
    protocol.write_text(UNTOLD, "utf-8-sig", newline="\r\n")
    cli("check", protocol, "--fix")
    assert protocol.read_bytes() == FIXED.replace("\n", "\r\n").encode("utf-8-sig")


def test_the_protocol_of_an_app_is_fixed(protocol):
    roles = "".join(
        f"@app.role('{role}')\nasync def {role}(ctx):\n    await play(ctx)\n" for role in ("author", "editor", "bank")
    )
    header = "import rekindle\napp = rekindle.App('press', 'print.scr')\napp.external('chief')\nplay = None\n"
    (app := protocol.with_name("press.py")).write_text(header + roles)
    assert "`rekindle check --fix` makes this edit" in cli("check", app, status=1).stderr
    assert "valid protocols: Print" in cli("check", app, "--fix").stdout
    assert protocol.read_text() == FIXED


@pytest.mark.parametrize("text", [UNPROMPTED, "global protocol P(role a, role b) { x() from a }", ""])
def test_a_protocol_without_a_fix_stays_as_it_is(protocol, text):
    protocol.write_text(text)
    checked = cli("check", protocol, "--fix", status=1)
    assert checked.stdout.endswith(": invalid\n") and "cannot repair this" in checked.stderr
    assert protocol.read_text() == text


def test_the_check_of_an_app_warns_of_an_empty_branch(protocol):
    protocol.write_text("global protocol P(role a, role b) { choice at a { x() from a to b; } or { } }")
    header = "import rekindle\napp = rekindle.App('press', 'print.scr')\napp.external('b')\n"
    (app := protocol.with_name("press.py")).write_text(
        header + "@app.role('a')\nasync def a(ctx):\n    await ctx.send('b', 'x')\n"
    )
    printed = cli("check", app).stdout
    assert "this branch is empty and is ignored" in printed and printed.endswith("except for its protocol\n")


def test_external_roles_change_the_verdict(protocol):
    protocol.write_text(UNPROMPTED)
    assert "check that with --external c\n" in cli("check", protocol, status=1).stdout
    assert cli("check", protocol, "--external", "c").stdout.endswith(": valid\n")
    assert "has no role `d`" in cli("check", protocol, "--external", "d", status=1).stderr


PATCHED = """import rekindle
app = rekindle.App("press", rekindle.Protocol('''global protocol P(role a, role b, role legal) {
    patch legal { vet() from a to legal; cleared() from legal to a; } else { skipped() from a to b; }
    done() from a to b; }'''))

@app.role("a")
async def a(ctx):
    if await ctx.patched("legal"):
        await ctx.send("legal", "vet")
        await ctx.receive("legal")
    else:
        await ctx.send("b", "skipped")
    await ctx.send("b", "done")

@app.role("b")
async def b(ctx):
    if (await ctx.receive("a")).label == "skipped":
        await ctx.receive("a")

@app.role("legal")
async def legal(ctx):
    await ctx.receive("a")
    await ctx.send("a", "cleared")
"""


@pytest.mark.parametrize(
    ("old", "new", "warning"),
    [
        ("", "", None),
        ('await ctx.patched("legal")', "True", "has no role `legal`, in a session without the patch `legal`"),
        ('await ctx.send("b", "skipped")', "pass", "send `skipped` to `b`, in a session without the patch `legal`"),
        ("if await ctx", "if not await ctx", "role `a` sends `skipped` to `b`"),
    ],
)
def test_the_lint_follows_each_answer_for_a_patch(tmp_path, old, new, warning):
    (file := tmp_path / "press.py").write_text(PATCHED.replace(old, new))
    report = json.loads(cli("check", file, "-o", "json", status=int(bool(warning))).stdout)
    assert report["followed"] == ["a", "b", "legal"]
    assert not warning or warning in report["warnings"][0]["message"]
