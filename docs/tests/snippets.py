"""Checks code blocks without running them. Each function returns the problems that it finds."""

from __future__ import annotations

import ast
import functools
import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from pages import ROOT, Block

# The words after `rekindle`, up to the end of the shell command.
COMMAND = re.compile(r"(?:^|[;&|(] *|until |if )rekindle ((?:\\\n|[^\n#;&|)])*)", re.MULTILINE)
QUOTED = re.compile(r"'[^'\n]*'|\"[^\"\n]*\"")


def problems(block: Block, rekindle: Path) -> list[str]:
    if source := re.fullmatch(r"<!-- from: (\S+) -->", block.caption):
        return [] if block.code in (ROOT / source[1]).read_text("utf-8") else [f"the block is not in {source[1]}"]
    if block.language == "sh":
        return shell_problems(block.code, rekindle)
    if block.language == "text" and "global protocol" in block.code:
        return protocol_problems(block, rekindle)
    if block.language in ("rust", "ts") and not re.fullmatch(r"`[\w./-]+`", block.caption):
        return ["nothing compiles this block: name its file, or its source with `<!-- from: PATH -->`"]
    try:
        if block.language == "python":
            ast.parse(block.code)
        elif block.language == "json":
            json.loads(block.code)
        elif block.language == "toml" and sys.version_info >= (3, 11):
            import tomllib

            tomllib.loads(block.code)
    except (SyntaxError, ValueError) as error:
        return [str(error)]
    return []


def shell_problems(code: str, rekindle: Path) -> list[str]:
    found = subprocess.run(["bash", "-n"], input=code, capture_output=True, text=True).stderr.splitlines()
    for command in COMMAND.findall(QUOTED.sub("''", code)):
        words, path = command.split(), ()
        for word in words:
            if word.startswith("-") or "\nCommands:" not in help_text(rekindle, path):
                break
            path += (word,)
        usage = help_text(rekindle, path)
        if not usage:
            found.append(f"no command `rekindle {' '.join(path)}`")
            continue
        known = re.findall(r"--[\w-]+", usage + help_text(rekindle, ()))
        flags = [word.partition("=")[0] for word in words if word.startswith("--") and word != "--"]
        found += [f"`rekindle {' '.join(path)}` has no {flag}" for flag in flags if flag not in known]
    return found


@functools.cache
def help_text(rekindle: Path, path: tuple[str, ...]) -> str:
    return subprocess.run([rekindle, *path, "--help"], capture_output=True, text=True).stdout


def protocol_problems(block: Block, rekindle: Path) -> list[str]:
    """A protocol must pass, unless it follows `<!-- rejected: CODE -->`, and then fail with that code."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "page.scr").write_text(block.code, encoding="utf-8")
        command = [rekindle, "protocol", "check", "--fair", "page.scr"]
        check = subprocess.run(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if code := re.fullmatch(r"<!-- rejected: (\w+) -->", block.caption):
        return [] if check.returncode and code[1] in check.stdout else [f"expected {code[1]}:\n{check.stdout}"]
    return [check.stdout] if check.returncode else []
