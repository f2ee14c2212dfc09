"""Measures the worker's CPU time for a step with a growing chat or a large model, in the first run and in a replay."""

import argparse
import contextlib
import tempfile
import time
from collections.abc import Callable
from typing import Any

import pydantic

import rekindle

LARGE_LINES = 12_000
"""About 1 MB of JSON."""
LARGE_STEPS = 5
TEXT = "A message of about the length of a sentence, with the number {}."


class Message(pydantic.BaseModel):
    role: str
    content: str
    tokens: int = 0


class Document(pydantic.BaseModel):
    lines: list[Message]


async def as_number(history: Any) -> int:
    return 1


async def as_dict(history: list[Any]) -> dict[str, Any]:
    return {"role": "assistant", "content": TEXT.format(len(history)), "tokens": 15}


async def as_model(history: list[Any]) -> Message:
    return Message(role="assistant", content=TEXT.format(len(history)), tokens=15)


def large_model() -> Document:
    return Document(lines=[Message(role="user", content=TEXT.format(number)) for number in range(LARGE_LINES)])


CASES: dict[str, tuple[Callable[[Any], Any], Callable[[], Any]]] = {
    "a number": (as_number, int),
    "a chat of dicts": (as_dict, list),
    "a chat of models": (as_model, list),
    "a large model": (as_number, large_model),
}
milliseconds: list[float] = []
"""Per step, for each time that the workflow has reached its wait."""


async def talk(ctx: rekindle.Context, options: tuple[str, int, bool]) -> None:
    case, steps, idempotent = options
    answer, create = CASES[case]
    argument, start = create(), time.process_time()
    for _ in range(steps):
        result = await ctx.step("answer", answer, argument, idempotent=idempotent)
        if isinstance(argument, list):
            argument.append(result)
    milliseconds.append(1000 * (time.process_time() - start) / steps)
    await ctx.signal("end")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=500)
    parser.add_argument("--case", choices=CASES, action="append", help="default: all")
    options = parser.parse_args()
    app = rekindle.App("replay")
    workflow = app.workflow(talk)
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory), app.serve() as client:
        print("argument          idempotent  first run ms  replay ms")
        for case in options.case or CASES:
            for idempotent in True, False:
                handle = client.start(workflow, (case, LARGE_STEPS if "large" in case else options.turns, idempotent))
                while handle.status().status != "waiting":
                    time.sleep(1)
                handle.send("end")
                handle.result()
                print(f"{case:17} {idempotent!s:10}  {milliseconds[-2]:12.3f}  {milliseconds[-1]:9.3f}", flush=True)


if __name__ == "__main__":
    main()
