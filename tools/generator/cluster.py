"""Starts a private cluster with the interpreter of one SDK."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

LANGUAGES = ("python", "typescript", "rust")


@contextlib.contextmanager
def cluster(binary: Path, app: Path, directory: Path, python_sdk: Path) -> Iterator[list[str]]:
    """Runs a cluster on loopback with `app` deployed, and yields its endpoints."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("REKINDLE_")}
    environment |= {"REKINDLE_PYTHON": sys.executable, "PYTHONPATH": str(python_sdk)}
    # Without cached bytecode, compiling the SDK would be most of the cost of a kill.
    environment |= {"PYTHONPYCACHEPREFIX": str(directory / "bytecode"), "PYTHONDONTWRITEBYTECODE": ""}
    command = [str(binary), "dev", str(app), "--endpoints", "127.0.0.1:0", "--web", "127.0.0.1:0", "-o", "json"]
    output, log = directory / "cluster.jsonl", directory / "cluster.log"
    with output.open("w") as stdout, log.open("w") as stderr:
        process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=stdout, stderr=stderr)
    try:
        while "\n" not in (text := output.read_text()):
            if process.poll() is not None:
                raise RuntimeError(f"the cluster did not start:\n{log.read_text()}")
            time.sleep(0.05)
        yield json.loads(text.partition("\n")[0])["endpoints"]
    finally:
        process.terminate()
        process.wait()


def interpreter(language: str, binary: Path) -> Path:
    """The app file for a language. That for Rust is the example `generated`, which cargo builds beside the binary."""
    apps = Path(__file__).parents[1] / "generator-app"
    files = apps / "interpreter.py", apps / "interpreter.ts", binary.parent / "examples" / "generated"
    return files[LANGUAGES.index(language)]
