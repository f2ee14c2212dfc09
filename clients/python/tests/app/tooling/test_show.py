"""What `session show` and `session signal` say about deadlines, retries and repeated steps."""

import re
import shlex
import traceback

import pytest

from rekindle.codecs import failures
from rekindle.codecs.envelope import join
from tools.cluster import TIMEOUT, ClusterError, until

PROTOCOL = """
global protocol Approval(role clerk, role boss) {
  ask() from clerk to boss;
  choice at boss { approve() from boss to clerk; } or after 1s { expired() from boss to clerk; }
  ask() from clerk to boss;
  choice at boss { approve() from boss to clerk; } or after 24h { expired() from boss to clerk; }
  ask() from clerk to boss;
  approve() from boss to clerk;
}
"""

APP = """
import rekindle

app = rekindle.App("approval", protocol="approval.scr")
app.external("boss")


def call():
    raise ConnectionError("busy")


@app.role("clerk")
async def clerk(ctx):
    for _ in range(2):
        await ctx.step("prepare", int)
        await ctx.send("boss", "ask")
        await ctx.receive("boss")
    await ctx.step("call", call, retry=rekindle.Retry(initial="1h", max="1h"))
"""


def test_show_and_signal_report_deadlines_retries_and_buffering(cluster, tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "approval.scr").write_text(PROTOCOL)
    (tmp_path / "app" / "approval.py").write_text(APP)

    def shown(text):
        return until(lambda: text in (output := cluster.cli("session", "show", "s").stdout) and output)

    cluster.deploy(tmp_path / "app/approval.py")
    cluster.cli("session", "start", "--app", "approval", "--session", "s")
    waiting = shown("question 2 for boss")
    assert re.search(r"answers: approve; expires \d{4}-", waiting)
    assert "`after 1s` for boss; question 1 was not answered" in waiting
    assert re.search(r"clerk +prepare +2 +1 +succeeded", waiting)
    session = cluster.json("session", "show", "s")
    assert session["questions"][0]["expires_ms"] >= session["branches"][0]["time_ms"] + 24 * 3600 * 1000

    signal = ["session", "signal", "s", "--role", "boss", "approve"]
    with pytest.raises(ClusterError, match="question 1 is not open: it was answered, has expired"):
        cluster.cli(*signal, "--question", "1")
    assert cluster.cli(*signal).stdout == "sent `approve` as boss\n"
    assert re.search(r"clerk +call +1 +1 +retrying +ConnectionError: busy", shown("retrying"))
    late = cluster.cli(*signal).stdout
    assert "buffered" in late and "--question" in late

    cluster.cli("session", "terminate", "s")
    finished = shown("terminated")
    assert "`after 1s` for boss" in finished and "retrying" not in finished


def test_the_traceback_of_a_step_has_a_plain_heading():
    error, _ = failures.decode(*join(failures.encode(ConnectionError("busy"), retry=False)))
    assert traceback.format_exception(error)[0].startswith("The step failed:")


def test_a_hint_can_be_pasted_whatever_the_id_is(cluster, tmp_path) -> None:
    (tmp_path / "stuck.py").write_text(
        "import rekindle\napp = rekindle.App('stuck')\n@app.workflow\nasync def stuck(ctx):\n"
        "    return await ctx.step('parse', int, 'x', retry=rekindle.Retry(attempts=1, then='pause'))\n"
    )
    with cluster.client() as client:
        handle = client.start(cluster.deploy(tmp_path / "stuck.py"), id="--all $(id) 'x'")
        reason = until(lambda: (info := handle.status()).status == "paused" and info.reason)
        [command] = re.findall(r"`rekindle (session repair [^`]*)`", reason)
        cluster.cli(*shlex.split(command.replace("JSON", "7")))
        assert handle.result(TIMEOUT) == 7
