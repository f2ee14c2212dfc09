"""The side effects of the apps in this directory. Each appends a line to `steps` in $COMPAT_DIR."""

import json
import os
import time
from pathlib import Path

import rekindle

# For retention and timers, so that stored sessions do not depend on the date on which they are opened.
CENTURY = "36500d"


def is_held() -> bool:
    return Path(os.environ["COMPAT_DIR"], "hold").exists()


def perform(session: str, step: str) -> str:
    with open(Path(os.environ["COMPAT_DIR"], "steps"), "a") as steps:
        steps.write(json.dumps([session, step, rekindle.idempotency_key()]) + "\n")
    return f"{session} {step}"


def perform_and_hold(session: str, step: str) -> str:
    receipt = perform(session, step)
    while is_held():
        time.sleep(0.05)
    return receipt


def look_up(session: str, step: str) -> str:
    perform(session, f"look up {step}")
    return f"{session} {step}"


def undo(receipt: str) -> None:
    session, step = receipt.split()
    perform(session, f"undo {step}")


def undo_and_hold(receipt: str) -> None:
    session, step = receipt.split()
    perform_and_hold(session, f"undo {step}")
