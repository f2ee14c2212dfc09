"""Executes a page as a reader would, in one Bash shell.

* A block after a line that holds only a file name in backticks is written to that file.
* An `sh` block is executed, unless it follows a `<!-- not run … -->` comment.
* Each line of an `output` block must occur in what the page prints. `…` stands for any text within a line.
* Other blocks only illustrate.

The only change to the commands is that each loopback address with a port is replaced by a reserved one.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import signal
import subprocess
import tempfile
from pathlib import Path

from pages import blocks

from tools import cluster

TIMEOUT_SECONDS = 2 * cluster.TIMEOUT
ADDRESS = re.compile(r"127\.0\.0\.1:\d+")


class TutorialFailed(Exception):
    """A command failed or did not finish. The message includes all output."""


def script(text: str) -> str:
    parts = ["set -eo pipefail\n", "trap 'echo \"failed: $BASH_COMMAND\" >&2' ERR\n"]
    for block in blocks(text):
        file = re.fullmatch(r"`([\w./-]+)`", block.caption)
        if file:
            parts.append(f"mkdir -p {Path(file[1]).parent}; printf %s {shlex.quote(block.code)} > {file[1]}\n")
        elif block.language == "sh" and not block.caption.startswith("<!-- not run"):
            parts.append(block.code)
    return "".join(parts)


def promised_lines(text: str) -> list[str]:
    lines = (line.strip() for block in blocks(text) if block.language == "output" for line in block.code.splitlines())
    return [line for line in lines if line]


def missing_lines(text: str, printed: str) -> list[str]:
    """The lines of the page's `output` blocks that were not printed. Runs of spaces count as one."""
    printed = re.sub(" +", " ", printed)
    return [
        line
        for line in promised_lines(text)
        if not re.search(".*".join(map(re.escape, re.sub(" +", " ", line).split("…"))), printed)
    ]


def with_reserved_addresses(commands: str, ports: cluster.Ports) -> str:
    reserved = {address: ports.reserve() for address in set(ADDRESS.findall(commands))}
    return ADDRESS.sub(lambda match: reserved[match[0]], commands)


def run(text: str, directory: Path, rekindle: Path) -> str:
    """Runs the page in `directory` and returns its combined output."""
    environment = cluster.environment()
    # A page must work with the installed package, or set the path itself.
    del environment["PYTHONPATH"]
    programs = [rekindle.parent, rekindle.parent / "examples", environment["PATH"]]
    environment["PATH"] = os.pathsep.join(map(str, programs))
    with tempfile.TemporaryDirectory() as scratch, contextlib.closing(cluster.Ports()) as ports:
        environment["TMPDIR"] = scratch
        commands, log = Path(scratch, "page.sh"), Path(scratch, "output")
        commands.write_text(with_reserved_addresses(script(text), ports), encoding="utf-8")
        # A file, because background processes would keep a pipe open.
        with log.open("ab") as output:
            shell = subprocess.Popen(
                ["bash", str(commands)],
                cwd=directory,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            status = shell.wait(TIMEOUT_SECONDS)
            problem = f"exit status {status}" if status else None
        except subprocess.TimeoutExpired:
            problem = f"no result after {TIMEOUT_SECONDS} s"
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()
        printed = log.read_text(encoding="utf-8", errors="replace")
    if problem:
        raise TutorialFailed(f"{problem}\n{printed}")
    return printed
