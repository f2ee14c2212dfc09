"""Executes a page as a reader would, in one Bash shell.

* A block after a line that holds only a file name in backticks is written to that file.
* An `sh` block is executed, unless it follows a `<!-- not run … -->` comment.
* Each line of an `output` block must occur in what the page prints. `…` stands for any text within a line.
* Other blocks only illustrate.

The only change to the commands is that each loopback address with a port is replaced by a free one.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from pages import blocks

TIMEOUT_SECONDS = 600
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


def with_free_addresses(commands: str) -> str:
    # The host part is private to this process, so no other test can take a port between this probe and its use.
    pid = os.getpid()
    host = f"127.{64 + (pid >> 16)}.{pid >> 8 & 255}.{pid & 255}"
    free = {}
    with contextlib.ExitStack() as probes:
        for address in set(ADDRESS.findall(commands)):
            probe = probes.enter_context(socket.socket())
            probe.bind((host, 0))
            free[address] = f"{host}:{probe.getsockname()[1]}"
    return ADDRESS.sub(lambda match: free[match[0]], commands)


def run(text: str, directory: Path, rekindle: Path) -> str:
    """Runs the page in `directory` and returns its combined output."""
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(("REKINDLE_", "PYTHONPATH"))
    }
    programs = [rekindle.parent, rekindle.parent / "examples", Path(sys.executable).parent, os.environ["PATH"]]
    environment["PATH"] = os.pathsep.join(map(str, programs))
    environment["REKINDLE_PYTHON"] = sys.executable
    # The plugins of installed frameworks take longer to import than a page's tests take to run.
    environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    # A loaded machine may need longer than the default for an election.
    environment["REKINDLE_TIMEOUT"] = "2m"
    with tempfile.TemporaryDirectory() as scratch:
        environment["TMPDIR"] = scratch
        commands, log = Path(scratch, "page.sh"), Path(scratch, "output")
        commands.write_text(with_free_addresses(script(text)), encoding="utf-8")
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
