"""What `rekindle test` and `rekindle run` print while they work."""
from tools.cluster import cli

PROTOCOL = """
global protocol Quote(role buyer, role seller) {
  choice at seller { price() from seller to buyer; } or after 1s { silent() from seller to buyer; }
}
"""

APP = """
import rekindle

app = rekindle.App("quote")
app.external("seller")
calls = []

def fetch():
    calls.append(None)
    if len(calls) < 3:
        raise ConnectionError("refused")

@app.role("buyer")
async def buyer(ctx):
    await ctx.step("fetch", fetch, idempotent=True, retry=rekindle.Retry(initial=0.01))
    return (await ctx.receive("seller")).label
"""


def write_quote(directory, source=APP):
    (directory / "quote.scr").write_text(PROTOCOL)
    (directory / "quote.py").write_text(source)
    return directory / "quote.py"


def test_test_prints_progress_and_limits_the_crash_points(tmp_path):
    lines = cli("test", write_quote(tmp_path), "--events", "2").stderr.splitlines()
    assert "ran the session without a crash; testing 2 crash points" in lines
    assert lines[-1] == "ok: the same result and outputs after each of 2 crashes"


def test_test_accounts_for_inconclusive_runs(tmp_path):
    lines = cli("test", write_quote(tmp_path, APP.replace("idempotent=True, ", ""))).stderr.splitlines()
    total = int(next(line for line in lines if "; testing" in line).split()[-3])
    assert lines[-2].startswith("1 crash run was inconclusive") and "`idempotent=True`" in lines[-2]
    assert lines[-1] == f"ok: the same result and outputs after each of {total - 1} crashes"


def test_run_reports_retries_and_deadlines(tmp_path):
    process = cli("run", write_quote(tmp_path))
    assert process.stdout == '"silent"\n'
    assert {
        "buyer: warning: step `fetch` failed in attempt 1: ConnectionError: refused",
        "buyer: warning: step `fetch` failed in attempt 2: ConnectionError: refused",
        "buyer: info: step `fetch` succeeded in attempt 3",
        "seller: info: the deadline of 1s passed; the runtime took its `after` branch",
    } <= set(process.stderr.splitlines())


def test_run_prints_a_repeated_traceback_once(tmp_path):
    broken = APP.replace("    await ctx.step", "    1 / 0\n    await ctx.step")
    stderr = cli("run", write_quote(tmp_path, broken), status=1).stderr
    assert stderr.count("Traceback") == 1 and "buyer: error: the same traceback as above" in stderr


def test_the_lines_of_a_step_precede_that_of_its_outcome(tmp_path):
    source = "import logging\n" + APP.replace("def fetch():", "async def fetch():\n    logging.warning('calling')")
    lines = cli("run", write_quote(tmp_path, source)).stderr.splitlines()
    assert ["calling" in line for line in lines if line.startswith("buyer: ")] == [True, False] * 3
