"""Connects to the embedded cluster of the program's directory, which `rekindle embedded` starts, shares and restarts.
"""

from __future__ import annotations

import contextlib
import functools
import json
import logging
import os
import subprocess
import sys
import threading
from collections.abc import Mapping
from typing import Any

from ..errors import AppError, Unavailable, UsageError
from ..machines import find_binary, held_directories
from . import forks

_CREDENTIALS = ("token", "token_file", "secret_file", "tls_dir", "tls_ca")
_EXIT_TIMEOUT = 30
# The return code after SIGKILL, for which `signal` has no name on Windows.
_KILLED = -9


class EmbeddedCluster:
    """Holds the cluster through a pipe, which the kernel closes however this process ends."""

    @classmethod
    def unless_configured(cls, client: Mapping[str, Any], program: str | None) -> EmbeddedCluster | None:
        """Returns None if these arguments of `Client`, or the environment, name a cluster."""
        if client["endpoints"] or os.environ.get("REKINDLE_ENDPOINTS"):
            return None
        for name in _CREDENTIALS:
            if client[name] or os.environ.get(f"REKINDLE_{name.upper()}"):
                given = f"`{name}`" if client[name] else f"REKINDLE_{name.upper()}"
                raise UsageError(f"{given} is set, but no cluster is named\nhint: set REKINDLE_ENDPOINTS")
        return cls(program)

    def __init__(self, program: str | None) -> None:
        self._has_left = False
        self._directory: str | None = None
        self._lock = threading.Lock()
        self._process = _spawn(program=program)

    def wait(self) -> dict[str, Any]:
        """Returns the arguments of `Client` once the cluster is ready."""
        assert self._process.stdout is not None
        try:
            address = json.loads(self._process.stdout.readline())
            client = {"endpoints": address["endpoints"], "secret_file": address["secret_file"]}
        except (ValueError, KeyError, TypeError):
            raise Unavailable(self.leave() or "the embedded cluster did not start") from None
        threading.Thread(target=self._hold, args=[address["directory"]], name="rekindle-embedded", daemon=True).start()
        self._directory = address["directory"]
        held_directories.append(address["directory"])
        _announce(address["directory"], address["web"])
        return client

    def _hold(self, directory: str) -> None:
        """Replaces the command whenever it is killed, because the cluster stops without it."""
        while self._process.wait() == _KILLED:
            with self._lock:
                if self._has_left:
                    return
                with self._process:
                    self._process = _spawn("--dir", directory)

    def leave(self) -> str:
        """If no other process uses the cluster, waits until it has stopped. Returns the command's error message."""
        with self._lock:
            self._has_left = True
            if self._directory is not None:
                held_directories.remove(self._directory)
                self._directory = None
        if self._process.returncode is None:
            with contextlib.suppress(subprocess.TimeoutExpired):
                _, errors = self._process.communicate(b"\n", _EXIT_TIMEOUT)
                return errors.decode(errors="replace").strip().removeprefix("error: ")
        return ""


def _spawn(*flags: str, program: str | None = None) -> subprocess.Popen[bytes]:
    binary = _binary()
    # An empty variable means "unset" here, and the binary would reject it.
    environment = {name: value for name, value in os.environ.items() if value or not name.startswith("REKINDLE_")}
    # Code from standard input or a notebook has no file.
    if program and os.path.isfile(program):
        environment["REKINDLE_PROGRAM"] = program
    try:
        # In its own session it outlives the Ctrl-C after which this process finishes its steps.
        process = subprocess.Popen(
            [binary, "embedded", "--for-parent", "-o", "json", *flags],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            start_new_session=True,
        )
    except OSError as error:
        raise AppError(f"cannot run {binary}: {error.strerror}") from None
    assert process.stdin is not None
    forks.parent_only.add(process.stdin)
    return process


def _binary() -> str:
    try:
        return find_binary()
    except AppError:
        remedy = "install the wheel for this system, or set REKINDLE to the binary"
        if sys.platform == "win32":
            remedy = "there is none for Windows, so use WSL 2, or start a cluster with Docker Compose"
        raise AppError(
            f"REKINDLE_ENDPOINTS names no cluster, and an embedded one needs the `rekindle` binary\nhint: {remedy}"
        ) from None


@functools.cache
def _announce(directory: str, web: str) -> None:
    # A warning, because a container that lacks its endpoints would otherwise use a temporary disk unnoticed.
    message = "REKINDLE_ENDPOINTS is not set, so sessions are kept in %s (web UI: %s)"
    logging.getLogger("rekindle").warning(message, directory, web)
