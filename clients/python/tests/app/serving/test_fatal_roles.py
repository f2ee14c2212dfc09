"""A role that kills its worker, and that its `on failure` branch has ended, does not kill it again in a replay."""

import pytest

from tools.cluster import TIMEOUT, Supervisor, until

APP = """
import os
import rekindle

app = rekindle.App("fatal", evict_after=0.01, protocol=rekindle.Protocol('''
global protocol Scan(role desk, role ocr) {
  page() from desk to ocr;
  seen() from ocr to desk;
  scan() from desk to ocr;
  choice at ocr { text() from ocr to desk; } or on failure 1 { failed() from ocr to desk; }
}'''))


def note(path, text):
    with open(path, "a") as file:
        file.write(text + "\\n")
    return path, text


def undo(done):
    note(done[0], "undo " + done[1])


@app.role()
async def desk(ctx, job):
    await ctx.ask("ocr", "page")
    answer = await ctx.ask("ocr", "scan")
    ctx.label("answer", answer.label)
    await ctx.signal("end")
    return answer.label


@app.role()
async def ocr(ctx, job):
    await ctx.receive("desk")
    await ctx.step("first", note, job["path"], "first", idempotent=True, compensate=undo)
    await ctx.send("desk", "seen")
    await ctx.receive("desk")
    if job["has_step"]:
        await ctx.step("second", note, job["path"], "second", idempotent=True, compensate=undo)
    note(job["path"] + ".deaths", "death")
    os._exit(9)
"""

AT_START = """
import os
import rekindle

app = rekindle.App("fatal-start", evict_after=0.01, protocol=rekindle.Protocol('''
global protocol Scan(role desk, role ocr) {
  choice at ocr { text() from ocr to desk; } or on failure 1 { failed() from ocr to desk; }
}'''))


@app.role()
async def desk(ctx):
    answer = await ctx.receive("ocr")
    ctx.label("answer", answer.label)
    await ctx.signal("end")
    return answer.label


@app.role()
async def ocr(ctx):
    os._exit(9)
"""


def wait_past_the_branch(handle):
    until(lambda: (info := handle.status()).status == "waiting" and "answer" in info.labels)


@pytest.mark.slow
@pytest.mark.parametrize("has_step", [False, True])
@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_session_ends_and_keeps_the_compensations(cluster, tmp_path, has_step, is_cancelled):
    (tmp_path / "fatal.py").write_text(APP)
    log, ledger, deaths = tmp_path / "log", tmp_path / "ledger", tmp_path / "ledger.deaths"
    with Supervisor(cluster, log, tmp_path / "fatal.py"), cluster.client() as client:
        until(lambda: "serving app" in log.read_text())
        handle = client.start("fatal", {"path": str(ledger), "has_step": has_step})
        wait_past_the_branch(handle)
        before = deaths.read_text()
        if is_cancelled:
            handle.cancel()
            until(lambda: handle.status().status == "cancelled")
        else:
            handle.send("end", role="desk")
            assert handle.result(TIMEOUT, or_paused=True) == "failed"
    assert deaths.read_text() == before
    steps = ["first", "second"][: 1 + has_step]
    assert list(dict.fromkeys(ledger.read_text().splitlines())) == steps + [f"undo {it}" for it in reversed(steps) if is_cancelled]


@pytest.mark.slow
def test_a_role_that_dies_before_any_answer_does_not_run_again(cluster, tmp_path):
    (tmp_path / "fatal.py").write_text(AT_START)
    log = tmp_path / "log"
    with Supervisor(cluster, log, tmp_path / "fatal.py"), cluster.client() as client:
        until(lambda: "serving app" in log.read_text())
        handle = client.start("fatal-start")
        wait_past_the_branch(handle)
        starts = log.read_text().count("serving app")
        handle.send("end", role="desk")
        assert handle.result(TIMEOUT, or_paused=True) == "failed"
    assert log.read_text().count("serving app") == starts
