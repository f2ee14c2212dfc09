"""Each program in `programs.txt` is right as it stands, and wrong after each of its edits."""

import re
import runpy
import sys
from pathlib import Path

import pytest

from rekindle.lint.library import _AI_PACKAGES
from rekindle.lint.machine import compile_networks
from rekindle.lint.roles import check

PROTOCOLS = {
    "order": """(role a, role b, role c) {
        charge() from a to b;
        choice at b { paid() from b to a; ship() from a to c; shipped() from c to a; }
        or { declined() from b to a; cancel() from a to c; } }""",
    "source": """(role a, role b) {
        open() from a to b;
        rec L { choice at a { item() from a to b; ack() from b to a; continue L; } or { stop() from a to b; } } }""",
    "server": """(role a, role b) {
        rec L { choice at b { get() from b to a; value() from a to b; continue L; }
        or { put() from b to a; ok() from a to b; continue L; } or { quit() from b to a; } } }""",
    "once": "(role a on demand, role b) { score() from b to a; risk() from a to b; }",
    "always": "(role a, role b) { score() from b to a; risk() from a to b; }",
    "endless": "(role a, role b) { rec L { ping() from a to b; pong() from b to a; continue L; } }",
    "trip": """(role a, role b, role c) {
        par { book() from a to b; booked() from b to a; } and { book() from a to c; booked() from c to a; }
        done() from a to b; }""",
    "quotes": """(role a, role b, role c) {
        open() from a to b; opened() from b to a;
        par { ask() from a to b; quote() from b to a; } and { ask() from a to c; quote() from c to a; }
        done() from a to b; }""",
    "vote": """(role a, role w[6]) {
        ask() from a to w[*];
        par i in w { choice at w[i] { yes() from w[i] to a; } or { no() from w[i] to a; } }
        choice at a { commit() from a to w[*]; } or { abort() from a to w[*]; } }""",
    "pool": """(role a, role w[3]) {
        par i in w { rec L { choice at a { job() from a to w[i]; done() from w[i] to a; continue L; }
        or { stop() from a to w[i]; } } } }""",
    "ring": "(role a[5]) { foreach i in 1..4 { token() from a[i] to a[i+1]; } token() from a[5] to a[1]; }",
    "deadline": """(role a, role b) {
        ask() from b to a; choice at a { quote() from a to b; } or after 1h { late() from a to b; } }""",
    "approval": """(role a, role b, role c) {
        choice at a { hold() from a to b; approve() from c to a; } or { charge() from a to b; } }""",
}
HEADER = """import asyncio, contextlib, dataclasses, enum, functools, logging, rekindle
app = rekindle.App("app", rekindle.Protocol({protocol!r}))
"""
SECTIONS = re.split(r"^=== ", Path(__file__).with_name("programs.txt").read_text("utf-8"), flags=re.MULTILINE)[1:]


@pytest.fixture(autouse=True)
def without_ai_integrations(monkeypatch):
    """Other tests import them, which makes the lint more cautious."""
    for name in _AI_PACKAGES:
        monkeypatch.delitem(sys.modules, name, raising=False)


@pytest.fixture(scope="module")
def lint(tmp_path_factory):
    networks = {}

    def lint(protocol, source):
        file = tmp_path_factory.mktemp("lint") / "app.py"
        file.write_text(HEADER.format(protocol=f"global protocol P{PROTOCOLS[protocol]}") + source)
        names = runpy.run_path(str(file))
        app = names["app"]
        app.role("a")(names["a"])
        if protocol not in networks:
            networks[protocol] = compile_networks(app)
        *peers, verdict = check(app, networks[protocol])
        assert [it for it in peers if it.warnings or it.obstacle] == []
        return verdict

    return lint


@pytest.mark.parametrize("section", SECTIONS, ids=lambda section: section.partition("\n")[0])
def test_program(lint, section):
    title, *lines = section.splitlines()
    protocol = title.partition(":")[0]
    source = "\n".join(line for line in lines if not line.startswith(("!", "?")))
    verdict = lint(protocol, source)
    assert verdict.warnings == []
    obstacle = next((line[2:] for line in lines if line.startswith("?")), None)
    assert obstacle in verdict.obstacle.message if obstacle else verdict.obstacle is None
    for old, new, expected in (line[2:].split(" => ") for line in lines if line.startswith("!")):
        assert old in source
        verdict = lint(protocol, source.replace(old, new, 1))
        assert [expected in warning.render("") for warning in verdict.warnings] == [True], (old, verdict)
