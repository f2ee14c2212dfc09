"""A role that decides by a clock of its process gets a warning, and one that only sets a timeout with it does not."""

import runpy
import textwrap

import pytest

from rekindle.lint import report

APP = """import asyncio, logging, time, rekindle, tenacity
from datetime import datetime, timedelta
from tenacity import retry, stop_after_attempt, stop_after_delay as within
app = rekindle.App("app")
now = lambda: asyncio.get_running_loop().time()
POLICY = tenacity.AsyncRetrying(stop=stop_after_attempt(9) | within(2))
@rekindle.step
async def charge(amount=0): pass
{helpers}
@app.workflow({options})
async def flow(ctx, due: datetime):
    loop = asyncio.get_running_loop()
{body}
"""
POLL = "async def poll():\n    end = time.monotonic() + 1\n    while time.monotonic() < end: pass  # here"


def warned_lines(tmp_path, body, helpers="", options=""):
    text = APP.format(helpers=helpers, options=options, body=textwrap.indent(body, "    "))
    (tmp_path / "app.py").write_text(text)
    found = report(runpy.run_path(str(tmp_path / "app.py"))["app"], str(tmp_path), is_brief=False)
    assert "failure" not in found
    assert all("`ctx.now()`" in it["text"] for it in found["warnings"])
    return [text.splitlines()[it["line"] - 1] for it in found["warnings"]]


@pytest.mark.parametrize(
    ("body", "helpers"),
    [
        ("began = loop.time()\nawait charge()\nreturn 'late' if loop.time() - began > 1 else 'ok'  # here", ""),
        ("end = now() + 2\nwhile now() < end:  # here\n    await charge()", ""),
        ("began = time.time()\nspent = time.time() - began\nif spent > 1:  # here\n    await charge()", ""),
        ("end = datetime.now() + timedelta(1)\nif datetime.now() > end:  # here\n    await charge()", ""),
        ("end = now() + 1\nasyncio.create_task(asyncio.sleep(max(0, end - now())))  # here", ""),
        ("await charge(loop.time())  # here", ""),
        ("return loop.time()  # here", ""),
        ("await tenacity.AsyncRetrying(stop=tenacity.stop_after_delay(2))(charge)  # here", ""),
        ("await POLICY(charge)  # here", ""),
        ("await pay()", "@retry(stop=within(2))  # here\nasync def pay(): await charge()"),
        ("await pay()", "@retry(stop=within(2))  # here\n@rekindle.step\nasync def pay(): pass"),
        ("@retry(stop=within(2))  # here\nasync def pay(): await charge()\nawait pay()", ""),
        ("import backoff\nawait backoff.on_predicate(backoff.expo, max_time=2)(charge)()  # here", ""),
        ("await poll()", POLL),
        ("await TABLE[ctx.session]()", POLL + "\nTABLE = {'a': poll}"),
        ("await retry(stop=stop_after_attempt(2))(poll)()", POLL),
        ("if Budget().is_spent(): return", "class Budget:\n    def is_spent(self): return now() > self.end  # here"),
    ],
)
def test_a_decision_by_a_clock_is_named(tmp_path, body, helpers):
    assert [line.endswith("# here") for line in warned_lines(tmp_path, body, helpers)] == [True]


@pytest.mark.parametrize(
    ("body", "helpers"),
    [
        ("async with asyncio.timeout_at(loop.time() + 5): await charge()", ""),
        ("end = now() + 5\nawait asyncio.wait_for(charge(), max(0, end - now()))", ""),
        ("began = now()\nawait charge()\nawait asyncio.sleep(max(0, began + 1 - now()))", ""),
        ("if due > datetime.now(): await ctx.sleep(due)", ""),
        ("began = now()\nif now() - began > 1: logging.warning('slow: %s', now() - began)", ""),
        ("began = ctx.now()\nif ctx.now() - began > timedelta(1): await charge()", ""),
        ("await tenacity.AsyncRetrying(stop=stop_after_attempt(2))(charge)", ""),
        ("await pay()", "@rekindle.step\n@retry(stop=within(2))\nasync def pay(): pass"),
        ("await ctx.step('poll', poll)", POLL),
        ("await ctx.step('late', lambda: now() > 5)", ""),
        ("await as_step()", POLL + "\nas_step = rekindle.step(poll)"),
        ("if await read() > 5: return", "@rekindle.step\ndef read(): return time.monotonic()"),
        ("await stamp(loop.time())", "@rekindle.step(varies=['at'])\ndef stamp(at): pass"),
    ],
)
def test_a_right_use_is_not(tmp_path, body, helpers):
    assert warned_lines(tmp_path, body, helpers) == []


def test_a_role_that_does_not_replay_may_read_a_clock(tmp_path):
    assert warned_lines(tmp_path, "await poll()", POLL, "deterministic=False") == []
