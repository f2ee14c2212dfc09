"""The tools of the test agents, and a switch that kills their worker."""

import os
import signal
from collections import Counter
from pathlib import Path

from rekindle.worker.instance import Instance

_events = Counter()


def weather(city: str) -> str:
    """Returns the temperature in a city."""
    Path(f"{os.environ['EFFECTS']}.pid").write_text(str(os.getpid()))
    return f"{city} has {len(city) * 3} degrees"


def book(city: str) -> str:
    """Books a trip."""
    with open(os.environ["EFFECTS"], "a") as effects:
        effects.write(f"book {city}\n")
    return f"booked {city}"


def _receive(instance, kind, header, body, original=Instance.receive):
    """The worker of the session `NAME@N` dies once, when the N-th answer of the agent arrives."""
    session = instance.run.start["session"]
    if "@" in session and kind not in ("due", "credit", "abort"):
        _events[session] += 1
        marker = Path(f"{os.environ['EFFECTS']}.killed")
        if _events[session] == int(session.partition("@")[2]) and not marker.exists():
            step = instance.steps.pending.get(header.get("request"))
            marker.write_text(f"{kind} {step.call.name if step else ''}")
            os.kill(os.getpid(), signal.SIGKILL)
    original(instance, kind, header, body)


Instance.receive = _receive
