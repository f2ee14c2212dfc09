"""Measures `rekindle check` on the apps in this repository: `python -m tools.lint_corpus [--every N]`.

It prints, as JSON, the warnings, the roles that were followed, and the mutants that were caught. A mutant is one
mechanical edit of a followed role or its helpers. None is left out for being harmless, so some cannot be caught.
"""

from __future__ import annotations

import argparse
import ast
import contextlib
import itertools
import json
import linecache
import os
import re
import runpy
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

from rekindle import App
from rekindle.lint.machine import Network, compile_networks, family_of
from rekindle.lint.roles import check, own_roles

ROOT = Path(__file__).parents[1]
DIRECTORIES = (
    "cli/templates",
    "cli/testdata",
    "clients/conformance/apps",
    "clients/python/tests/app/apps",
    "clients/python/tests/app/helpers",
    "examples",
    "clients/python/tests/ai/apps",
)

Edit = tuple[str, ast.expr | ast.stmt, str]
"""The kind of mutant, a node, and the text that replaces it."""


def app_files() -> list[Path]:
    """Those with an AI integration come last, because its import makes the lint more cautious."""
    texts = {file: file.read_text("utf-8") for it in DIRECTORIES for file in sorted((ROOT / it).rglob("*.py"))}
    files = [file for file, text in texts.items() if re.search(r"^@\w+\.role\(", text, re.MULTILINE)]
    return sorted(files, key=lambda file: "rekindle.pydantic_ai" in texts[file])


def load(file: Path) -> list[App]:
    """Imports a file, and then forgets its neighbours, whose names other apps use too."""
    # The tests of these apps choose a protocol, and start a receiver of traces.
    os.environ["PROTOCOL"] = "Ask"
    sys.modules["telemetry"] = Mock()
    sys.path.insert(0, str(file.parent))
    with contextlib.redirect_stdout(sys.stderr):
        names = runpy.run_path(str(file), run_name=f"corpus_{file.stem}")
    sys.path.remove(str(file.parent))
    for neighbour in file.parent.glob("*.py"):
        if getattr(sys.modules.get(neighbour.stem), "__file__", None) == str(neighbour):
            del sys.modules[neighbour.stem]
    return [it for it in names.values() if isinstance(it, App) and not it.parent and it.source == str(file)]


def context_call(node: ast.AST, *methods: str) -> ast.Call | None:
    """The call, if the node is `await ctx.METHOD(...)`."""
    match node:
        case ast.Await(ast.Call(func=ast.Attribute(ast.Name("ctx"), method)) as call) if method in methods:
            return call
    return None


def renamings(kind: str, node: ast.expr, names: list[str]) -> Iterator[Edit]:
    """A typo in a string, and the next of the protocol's names in its place."""
    if isinstance(node, ast.Constant) and isinstance(node.value, str) and (name := family_of(node.value)) in names:
        yield f"mistyped {kind}", node, repr(node.value.replace(name, f"{name}ed"))
        if len(names) > 1:
            yield f"other {kind}", node, repr(names[names.index(name) - 1])


def edits(function: ast.AST, roles: list[str], labels: list[str]) -> Iterator[Edit]:
    """All mutants of a function."""
    for node in ast.walk(function):
        if (call := context_call(node, "send", "receive", "gather", "dispatch")) and isinstance(node, ast.Await):
            yield "missing call", node, "unknown"
            yield "repeated call", node, f"({ast.unparse(node)}, {ast.unparse(node)})[1]"
            for argument in call.args[:1]:
                yield from renamings("peer", argument, roles)
            for argument in call.args[1:2]:
                yield from renamings("label", argument, labels)
        match node:
            case ast.Expr() if call := context_call(node.value, "send"):
                yield "early return", node, "return"
                yield "missing await", node, ast.unparse(call)
            case ast.Compare(left=ast.Attribute(attr="label"), comparators=[other]):
                yield from renamings("test", other, labels)


def apply(lines: list[str], node: ast.expr | ast.stmt, text: str) -> list[str]:
    """Keeps the numbers of all lines, by which the lint finds the functions."""
    first, last = node.lineno - 1, (node.end_lineno or node.lineno) - 1
    line = lines[first].encode()[: node.col_offset] + text.encode() + lines[last].encode()[node.end_col_offset :]
    return [*lines[:first], line.decode(), *["\n"] * (last - first), *lines[last + 1 :]]


def mutants(file: Path, app: App, networks: dict[str, Network], followed: list[str]) -> Iterator[Edit]:
    """The mutants of the followed roles, and of the functions of the file that they name."""
    tree = ast.parse(file.read_text("utf-8"))
    functions = {node.name: node for node in tree.body if isinstance(node, ast.AsyncFunctionDef)}
    for workflow, own in own_roles(app).items():
        members = networks[workflow]["roles"]
        roles = sorted({family_of(member["name"]) for member in members})
        labels = sorted({edge["action"]["label"] for it in members for node in it["nodes"] for edge in node["edges"]})
        names = [it.function.__name__ for it in own if f"{workflow}.{it.name}".lstrip(".") in followed]
        for name in names:
            if function := functions.pop(name, None):
                names.extend(node.id for node in ast.walk(function) if isinstance(node, ast.Name))
                yield from edits(function, roles, labels)


def measure(every: int) -> dict[str, Any]:
    """Checks all apps, and one of `every` mutants."""
    result: dict[str, Any] = {"warnings": [], "followed": 0, "not_followed": [], "caught": 0, "missed": []}
    numbers = itertools.count()
    for file, app in ((path, it) for path in app_files() for it in load(path)):
        networks = compile_networks(app)
        verdicts = check(app, networks)
        followed = [it.role for it in verdicts if not it.obstacle]
        result["followed"] += len(followed)
        result["not_followed"] += [it.obstacle.render(str(ROOT)) for it in verdicts if it.obstacle]
        result["warnings"] += [warning.render(str(ROOT)) for it in verdicts for warning in it.warnings]
        known = {warning for it in verdicts for warning in it.warnings}
        lines = linecache.getlines(str(file))
        for kind, node, text in mutants(file, app, networks, followed):
            if next(numbers) % every:
                continue
            # The lint reads the source through this cache, so a mutant needs no import.
            linecache.cache[str(file)] = (0, None, apply(lines, node, text), str(file))
            if any(not known.issuperset(it.warnings) for it in check(app, networks)):
                result["caught"] += 1
            else:
                result["missed"].append(f"{file.relative_to(ROOT)}:{node.lineno}: {kind}")
        linecache.clearcache()
    return result


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--every", type=int, default=1, metavar="N", help="check only one of N mutants")
    print(json.dumps(measure(parser.parse_args().every), indent=2))
