"""The agents in real workers, which are killed.

Each death costs an import of the framework, so the frameworks take turns at the events of a run. With KILL_EVERYWHERE=1,
the worker of each framework dies at every event.
"""

import contextlib
import itertools
import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from mock_model import API_KEY, assistant

from tools.cluster import TIMEOUT, Dev, until

ANSWER = "Oslo has 12 degrees; Lisbon has 18 degrees; booked Lisbon"
PREAMBLE = "Let me look. Booking now. "
FRAMEWORKS = ["pydantic_ai", "openai_agents", "langgraph"]
STRIDE = 1 if os.environ.get("KILL_EVERYWHERE") else len(FRAMEWORKS)

pytestmark = [pytest.mark.slow, pytest.mark.independent, pytest.mark.parametrize("framework", FRAMEWORKS)]


@pytest.fixture
def cluster(framework, model):
    name = f"with_{framework}"
    with Dev(Path(__file__).parent / f"apps/{name}.py") as running, running.client() as client:
        running.begin = lambda id: client.start(name, "plan a trip", id=id)
        yield running


def read(handle, events):
    """Returns the text that a client shows after all retractions."""
    shown = []
    for event in handle.stream():
        events.append(event)
        if event.retracted:
            shown = [it for it in shown if it.scope != event.scope or it.index < event.index]
        else:
            shown.append(event)
    return "".join(event.value for event in shown)


@contextlib.contextmanager
def reading(handle, events):
    """Yields the future of `read`. A failure ends the session, because its stream would block the test for ever."""
    with ThreadPoolExecutor(1) as reader:
        try:
            yield reader.submit(read, handle, events)
        except BaseException:
            handle.terminate()
            raise


def approve(handle):
    question = until(lambda: handle.status().questions)[0]
    assert (question.payload["tool"], question.payload["arguments"]) == ("book", {"city": "Lisbon"})
    handle.send("approve", True, question=question)


def finish(cluster, handle):
    """Approves the booking, and runs it again if a crash has interrupted it. Returns the result and the number of pauses."""
    pauses, is_approved = 0, False

    def needs_attention():
        info = handle.status()
        return info if info.finished or info.status == "paused" or (info.questions and not is_approved) else None

    while not (info := until(needs_attention)).finished:
        if info.status == "paused":
            pauses += 1
            name = info.reason.partition("step `")[2].partition("`")[0]
            cluster.cli("session", "repair", handle.id, "--step", name, "--confirm", name)
        else:
            approve(handle)
            is_approved = True
    return handle.result(TIMEOUT), pauses


def test_a_death_in_mid_stream_retracts_tokens_and_an_approval_waits_without_a_worker(cluster, model, tmp_path):
    hold, events = threading.Event(), []

    def script(request):
        reply = assistant(request)
        reply.hold = hold if len(request.results) == 2 and not hold.is_set() else None
        return reply

    model.script = script
    handle = cluster.begin("trip")
    with reading(handle, events) as text:
        until(lambda: any(event.value == "Booking " for event in events))
        os.kill(int((tmp_path / "effects.pid").read_text()), signal.SIGKILL)
        hold.set()
        until(lambda: handle.status() == "waiting")
        approve(handle)
        assert handle.result(TIMEOUT) == ANSWER
    assert text.result() == PREAMBLE + ANSWER and any(event.retracted for event in events)
    assert [len(request.results) for request in model.finished] == [0, 2, 3]
    assert model.effects == ["book Lisbon"]
    assert API_KEY not in cluster.cli("session", "show", "trip", "-o", "json").stdout + "".join(cluster.errors)
    usage = cluster.json("session", "show", "trip", "--steps")["timeline"]["model_usage"]
    assert usage == {"calls": 3, "interrupted": 1, "input_tokens": 3, "output_tokens": 3}
    shown = cluster.cli("session", "show", "trip", "--steps").stdout
    assert "plan a trip" in shown and "Booking now." in shown and "model_call" not in shown


@pytest.mark.timeout(1200 // STRIDE)
def test_a_worker_dies_at_every_event(cluster, framework, model, tmp_path):
    marker = tmp_path / "effects.killed"
    for number in itertools.count(1 + FRAMEWORKS.index(framework) % STRIDE, STRIDE):
        model.reset(tmp_path / "effects")
        for file in (marker, tmp_path / "effects"):
            file.unlink(missing_ok=True)
        handle = cluster.begin(f"trip@{number}")
        with reading(handle, []) as text:
            answer, pauses = finish(cluster, handle)
        if not marker.exists():
            assert number > 12
            return
        print(number, event := marker.read_text())
        # The cluster has recorded the beginning of a tool that runs at most once, and cannot know more.
        is_interrupted = event.startswith("run") and "tool.book" in event
        assert (answer, pauses) == (ANSWER, int(is_interrupted)), event
        assert text.result() == PREAMBLE + answer, event
        assert [len(request.results) for request in model.finished] == [0, 2, 3], event
        assert model.effects == ["book Lisbon"], event
