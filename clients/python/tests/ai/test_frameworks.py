"""What all three integrations promise, on one agent with parallel tools, streaming and an approval."""

import asyncio
import importlib
import json
import subprocess
import sys
from traceback import extract_tb

import pytest
from mock_model import API_KEY, Reply, assistant
from support import workflow

import rekindle
import rekindle.testing
from rekindle.ai import steps, versions
from rekindle.testing.plan import Crash
from tools.cluster import ROOT, SDK

ANSWER = "Oslo has 12 degrees; Lisbon has 18 degrees; booked Lisbon"


@pytest.fixture(params=["pydantic_ai", "openai_agents", "langgraph"])
def assist(request, model):
    return importlib.import_module(f"with_{request.param}").assist


def test_a_run_streams_and_calls_everything_once(assist, model):
    report = rekindle.testing.simulate(assist, "plan a trip", signals={"approve": True})
    assert report.result == ANSWER
    assert "".join(report.streams["assist"]) == "Let me look. Booking now. " + ANSWER
    assert len(report.streams["assist"]) == len(ANSWER.split()) + 5
    assert (len(model.requests), model.effects) == (3, ["book Lisbon"])
    assert len({event for event in report.events["assist"] if "tool.weather:call_" in event}) == 2


def test_a_replay_from_any_event_ends_the_same_way(assist, model):
    report = rekindle.testing.simulate(assist, "plan a trip", signals={"approve": True}, crash="everywhere")
    assert report.result == ANSWER and report.crashes > 10
    assert model.effects == ["book Lisbon"]


@pytest.mark.parametrize("answer", [False, "yes", 1])
def test_only_true_approves(assist, model, answer):
    assert "not approved" in rekindle.testing.run(assist, "plan a trip", signals={"approve": answer})
    assert model.effects == []


def test_an_interrupted_tool_pauses_before_the_model_can_call_it_again(assist, model, sessions):
    first = sessions.run(assist, "plan a trip", signals={"approve": True})
    key = [key for _, key in first.steps if "tool.book" in key][-1]
    first.steps.popitem()  # The model would answer again.
    with pytest.raises(rekindle.SessionPaused, match='tool `book` was interrupted.*{"idempotent": True}'):
        sessions.again(first, Crash("assist", step=key))
    assert (model.effects, len(model.requests)) == (["book Lisbon"], 3)


def test_a_rate_limit_is_retried_after_its_retry_after(assist, model):
    replies = [Reply("slow down", status=429, headers={"retry-after": "900"}), Reply("overloaded", status=503)]
    model.script = lambda request: replies.pop(0) if replies else assistant(request)
    report = rekindle.testing.simulate(assist, "plan a trip", signals={"approve": True})
    assert report.result == ANSWER
    # The time is simulated. The second wait is the policy's own.
    assert report.elapsed.total_seconds() == 900 + 2


def test_a_rejected_key_is_not_retried_and_is_recorded_nowhere(assist, model, sessions):
    model.script = lambda request: Reply(f"Incorrect API key provided: {API_KEY}", status=401)
    with pytest.raises(rekindle.SessionPaused) as paused:
        sessions.run(assist, "plan a trip")
    assert "Authentication" in type(paused.value.__cause__).__name__
    assert paused.value.__cause__.status_code == 401
    assert "Incorrect API key provided: ****" in str(paused.value)
    assert not any(frame.header.get("attempt", 1) > 1 for frame in sessions.frames)
    assert sessions.frames and API_KEY not in repr(sessions.frames)


@pytest.mark.parametrize("text", ["no seats", f"rejected {API_KEY}"])
def test_logs_and_hooks_get_the_class_that_a_call_raised(text, model, caplog):
    app, seen = rekindle.App("observed"), []

    @app.around_step
    def watch(current):
        try:
            yield
        except Exception as error:
            seen.append(error)

    async def book():
        raise LookupError(text)

    @app.workflow
    async def main(ctx):
        with pytest.raises(LookupError):
            await steps.run("tool.book", book, {})

    rekindle.testing.run(main)
    [(kind, error, traceback)] = [it.exc_info for it in caplog.records if it.name == "rekindle.failures"]
    assert (kind, seen, extract_tb(traceback)[-1].name) == (LookupError, [error], "book")
    assert str(error) == text.replace(API_KEY, "*" * len(API_KEY)) and API_KEY not in caplog.text


def test_parallel_runs_of_one_agent_keep_their_own_answers_on_replay(assist, model, sessions):
    model.script = lambda request: Reply(f"about {request.prompts[0]}")

    @workflow
    async def main(ctx):
        async def twice(topic):
            return await assist(ctx, await assist(ctx, topic))

        return await asyncio.gather(*map(twice, "abc"))

    first = sessions.run(main)
    for event in (2, 4, len(first.events["main"])):
        assert sessions.result(sessions.again(first, Crash("main", event))) == [f"about about {it}" for it in "abc"]


def test_importing_rekindle_loads_no_framework():
    script = "import sys, rekindle, rekindle.testing, rekindle.ai.steps; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout.split()
    assert not {"pydantic", "pydantic_ai", "agents", "langgraph", "mcp"} & set(loaded)


@pytest.mark.parametrize("extra", versions.SUPPORTED)
def test_the_import_refuses_an_old_version_and_warns_of_an_untested_one(extra, monkeypatch):
    module = importlib.import_module(f"rekindle.{extra.replace('-', '_')}")
    ranges = ", ".join(f'"{name}>={least}"' for name, (least, _) in versions.SUPPORTED[extra].items())
    assert all(f"{extra} = [{ranges}]" in (it / "pyproject.toml").read_text() for it in (ROOT, SDK))
    monkeypatch.setattr(versions.metadata, "version", lambda _: "9.85.0rc1")
    with pytest.warns(UserWarning, match=r"is tested with .* but 9\.85\.0rc1 is installed"):
        importlib.reload(module)
    monkeypatch.setattr(versions.metadata, "version", lambda _: "0.9.99")
    with pytest.raises(ImportError, match=r"but 0\.9\.99 is installed"):
        importlib.reload(module)
    monkeypatch.setenv("REKINDLE_SKIP_VERSION_CHECK", "1")
    importlib.reload(module)


def test_a_permanent_error_inside_a_stream_is_not_retried(assist, model, sessions):
    model.script = lambda request: Reply("one two", error="invalid_prompt")
    with pytest.raises(rekindle.SessionPaused):
        sessions.run(assist, "plan a trip")
    assert not any(frame.header["type"] == "sleep" for frame in sessions.frames)


def model_calls(sessions):
    previews = [frame.header.get("preview", "") for frame in sessions.frames]
    assert all(len(it.encode()) <= 4096 and "<no preview" not in it for it in previews)
    return [json.loads(it)["model_call"] for it in previews if it.startswith('{"model_call":')]


def test_the_timeline_gets_prompts_replies_tool_calls_and_tokens(assist, sessions):
    sessions.run(assist, "plan a trip", signals={"approve": True}, replay=False)
    prompts, replies = ([it for it in model_calls(sessions) if key in it] for key in ("messages", "text"))
    assert prompts[0]["messages"] == [{"role": "user", "text": "plan a trip"}]
    assert prompts[2]["messages"][-1] == {"role": "tool", "text": "booked Lisbon"}
    assert [it["text"] for it in replies] == ["Let me look. ", "Booking now. ", ANSWER]
    assert replies[1]["tool_calls"] == [{"name": "book", "arguments": '{"city": "Lisbon"}'}]
    assert {(it["model"], it["input_tokens"], it["output_tokens"]) for it in replies} == {("mock", 1, 1)}


def test_long_prompts_and_replies_are_cut_and_masked(assist, model, sessions):
    model.script = lambda request: Reply('é"' * 9000)
    sessions.run(assist, f"use {API_KEY} " + "\x01😀" * 9000, replay=False)
    calls = model_calls(sessions)
    assert calls[0]["messages"][0]["text"].startswith("use ****") and calls[-1]["text"].endswith("…")
    assert API_KEY not in repr([frame.header for frame in sessions.frames])


@pytest.mark.parametrize("option", ["record_prompts", "record_arguments"])
def test_an_app_can_keep_texts_out_of_the_timeline(assist, model, sessions, option):
    model.script = lambda request: Reply("private reply")

    @rekindle.App("discreet", **{option: False}).workflow
    async def main(ctx):
        await assist(ctx, "private prompt")

    sessions.run(main, replay=False)
    assert model_calls(sessions)[-1]["input_tokens"] == 1
    assert "private" not in repr([frame.header for frame in sessions.frames])
