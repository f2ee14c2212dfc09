"""Defines the input of every conformance test session, with helpers that record side effects and inject crashes.

Every role takes the input `{"scenario", "directory", "crash", "value"}`. The apps' comments use these terms:

* ring: send `ping`, and return the payload of `pong`.
* record: append a line to `directory/effects`, and return the line.
* crash point: if `crash` is not `none` and creating `directory/crash-NAME` succeeds: fail with an ordinary error
  (`exception`), or send `SIGKILL` to the own process (`kill`).
"""

import asyncio
import os
import signal
from dataclasses import dataclass
from pathlib import Path
from typing import Any


@dataclass
class Job:
    """Names a scenario and how it crashes. `directory` outlives the crashes."""

    scenario: str
    directory: Path
    crash: str
    value: Any = None

    def record(self, line: str) -> str:
        """The side effect: appends a line to the file `effects`."""
        with open(self.directory / "effects", "a") as file:
            file.write(f"{line}\n")
        return line

    def first_time(self, name: str) -> bool:
        """Creates a marker file. Returns False if it existed."""
        try:
            (self.directory / name).touch(exist_ok=False)
        except FileExistsError:
            return False
        return True

    def crash_point(self, name: str) -> None:
        """Crashes the first time that the session gets here."""
        if self.crash != "none" and self.first_time(f"crash-{name}"):
            if self.crash == "kill":
                os.kill(os.getpid(), signal.SIGKILL)
            raise RuntimeError(f"crash at {name}")

    async def wait_for(self, name: str) -> None:
        """Returns when the test has created this file."""
        while not (self.directory / name).exists():
            await asyncio.sleep(0.01)
