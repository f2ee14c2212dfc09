"""Plays both roles of loop.scr in raw worker lines, as a program written against the baseline would.

Files in $COMPAT_DIR control role A. It stands still at a checkpoint while `hold` exists, and fails there if `crash` appears.
When `finish` exists, it writes `result-SESSION.json` and ends the session. With $COMPAT_MINIMAL the worker uses only the lines
that the first release had.
"""

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

DIRECTORY = Path(os.environ["COMPAT_DIR"])
MINIMAL = "COMPAT_MINIMAL" in os.environ
# Every path has to carry these without passing them through a 64-bit type.
NUMBERS = [2**100 + 1, -(2**63) - 1, 0.1 + 0.2, 5e-324, 1.0, -0.0]


def write(kind: str, **fields: object) -> None:
    print(json.dumps({"type": kind, **fields}), flush=True)


def read(kind: str) -> Any:
    for text in sys.stdin:
        with open(DIRECTORY / "worker-lines", "a") as log:
            log.write(text)
        line = json.loads(text)
        if line["type"] == kind:
            return line
        if line["type"] == "stop":
            break
    sys.exit(1)


def unchanged(numbers: object) -> None:
    if repr(numbers) != repr(NUMBERS):
        (DIRECTORY / "altered-numbers").write_text(repr(numbers))


def save(state: object) -> None:
    if not MINIMAL:
        write("border")
    if MINIMAL or read("border")["save"]:
        write("checkpoint", data=state)


def charge(key: str, incarnation: int) -> int:
    """Returns the incarnation that ran the step."""
    write("step", key=key, idempotent=True)
    step = read("step")
    if step["state"] != "done":
        write("result", key=key, data=[incarnation, NUMBERS])
        read("remembered")
        return incarnation
    unchanged(step["result"][1])
    return int(step["result"][0])


def play_a(start: Any) -> None:
    state = start["checkpoint"] or {"rounds": 0, "numbers": NUMBERS, "first": start["incarnation"]}
    unchanged(state["numbers"])
    write("log", text="A begins")
    while True:
        save(state)
        charged_by = None if MINIMAL else charge(f"charge-{state['rounds']}", start["incarnation"])
        while (DIRECTORY / "hold").exists():
            if (DIRECTORY / "crash").exists():
                (DIRECTORY / "crash").unlink()
                sys.exit("A crashes")
            time.sleep(0.05)
        if state["rounds"] >= 3 and (DIRECTORY / "finish").exists():
            break
        if not MINIMAL:
            write("publish", data=state["rounds"])
            if state["rounds"] < 3:
                write("output", data=NUMBERS)
        write("send", to="B", label="ping", payload=NUMBERS)
        write("receive")
        unchanged(read("message")["payload"] or NUMBERS)
        state["rounds"] += 1
        time.sleep(0.05)
    result = {"base": start["base"], "first": state["first"], "charged_by": charged_by}
    (DIRECTORY / f"result-{start['session']}.json").write_text(json.dumps(result))
    write("send", to="B", label="stop")


def play_b() -> None:
    while True:
        save(0)
        write("receive")
        message = read("message")
        if message["label"] == "stop":
            return
        unchanged(message["payload"])
        write("send", to="A", label="pong", payload=message["payload"])


if __name__ == "__main__":
    first = read("start")
    if first["state"] != "end":
        play_a(first) if first["role"] == "A" else play_b()
