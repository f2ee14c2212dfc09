"""The declaration of an app, and `python -m rekindle`."""

import json
import re
import subprocess
import sys
from datetime import timedelta

import pytest

import rekindle
from rekindle.durations import seconds

APP = """
import os, rekindle
print("noise"); os.system("echo more noise")
app = rekindle.App("demo", protocol="demo.scr", timeout="1h 30m", keep=60, evict_after=0, max_concurrent=3)
app.external("b")
app.schedule("0 3 * * *", timezone="Europe/Berlin", input={"full": True}, name="nightly")

@app.role("a", processes=2, hosting="process")
async def a(ctx, number: int):
    return number + (await ctx.receive("b")).payload
"""


@pytest.fixture
def command(tmp_path):
    def run(*arguments, source=APP):
        (tmp_path / "app").mkdir(exist_ok=True)
        (tmp_path / "app" / "demo.py").write_text(source)
        (tmp_path / "app" / "demo.scr").write_text("global protocol Demo(role a, role b) { go(int) from b to a; }")
        return subprocess.run(
            [sys.executable, "-m", "rekindle", *arguments], cwd=tmp_path, capture_output=True, text=True
        )

    return run


def test_describe_prints_only_the_manifest(command, tmp_path):
    manifest = json.loads(command("describe", "app/demo.py").stdout)
    assert manifest == {
        "name": "demo",
        "protocol": "demo.scr",
        "command": [sys.executable, "-m", "rekindle", "worker", "demo.py"],
        "result_role": "a",
        "environment": {"PYTHONHASHSEED": "0", "REKINDLE_SDK_API": "1"},
        "timeout_ms": 5_400_000,
        "keep_ms": 60_000,
        "evict_after_ms": 0,
        "max_concurrent": 3,
        "commit": "pipelined",
        "on_orphan": "pause",
        "roles": {"a": {"processes": 2, "hosting": "process"}, "b": {"external": True}},
        "schedules": [
            {
                "name": "nightly",
                "cron": "0 3 * * *",
                "timezone": "Europe/Berlin",
                "input": {"full": True},
                "overlap": "skip",
            }
        ],
    }
    command("describe", "app/demo.py", "--out", "manifest.json")
    assert json.loads((tmp_path / "manifest.json").read_text()) == manifest


@pytest.mark.parametrize(
    ("file", "source", "message"),
    [
        ("missing.py", APP, "missing.py does not exist"),
        ("app/demo.py", "", "has no app"),
        ("app/demo.py", "from . import models", "import its neighbours by name"),
        ("app/demo.py", APP + "other = rekindle.App('other')", "several apps (app, other)"),
        ("app/demo.py", APP.replace("async def", "def").replace("await", ""), "declare it with `async def`"),
        ("app/demo.py", APP.replace("demo.scr", "gone.scr"), "gone.scr does not exist"),
        ("app/demo.py", APP.replace(": int", ": 'Missing'"), "cannot resolve the annotation 'Missing'"),
        ("app/demo.py", APP.replace('external("b")', 'external("a")'), "role `a` twice"),
        ("app/demo.py", APP.replace("processes=2", "processes=0"), "`processes` must be"),
    ],
    ids=range(9),
)
def test_a_faulty_app_gets_one_clear_error(command, file, source, message):
    process = command("describe", file, source=source)
    assert process.returncode == 1
    assert message in process.stderr and "Traceback" not in process.stderr


def test_the_test_command_prints_the_result_or_the_fault(command):
    process = command("test", "app/demo.py", "--input", "2", "--signal", "b:go:3")
    assert (process.returncode, process.stdout.splitlines()[-1]) == (0, "5")
    process = command("test", "app/demo.py", "--input", "2")
    assert process.returncode == 1 and "no role can continue" not in process.stderr and "timed out" in process.stderr


@pytest.mark.parametrize("source", [APP, APP.replace('timeout="1h 30m", ', "")], ids=["timeout", "deadlock"])
def test_a_missing_signal_names_the_flag(command, source):
    stderr = command("test", "app/demo.py", "--input", "2", source=source).stderr
    assert "pass `--signal b:go`" in stderr and "signals=" not in stderr


def files_in(traceback):
    return set(re.findall(r'File "(?:.*/)?(.*)", line', traceback))


@pytest.mark.parametrize("subcommand", ["describe", "test"])
@pytest.mark.parametrize(("source", "error"), [("def f(:", "SyntaxError"), ("import absent", "ModuleNotFoundError")])
def test_an_import_error_shows_only_the_frames_of_the_app(command, subcommand, source, error):
    process = command(subcommand, "app/demo.py", source=source)
    assert process.returncode == 1 and f"error: cannot import app/demo.py: {error}" in process.stderr
    assert files_in(process.stderr) == {"demo.py"}


def test_a_deliberate_failure_shows_the_frames_of_the_app_and_a_verdict(command):
    source = APP.replace("return number +", 'await ctx.step("s", decline) +')
    source += "def decline():\n    raise rekindle.TerminalError('declined')\n"
    process = command("test", "app/demo.py", "--input", "2", source=source)
    assert process.returncode == 1 and "in decline" in process.stderr and files_in(process.stderr) == {"demo.py"}
    assert re.search(r"failed: declined\nall \d+ crash runs ended the same way", process.stderr)


def test_a_worker_imports_only_the_standard_library():
    code = "import sys; old = set(sys.modules); import rekindle.__main__, rekindle.worker.process; print(*set(sys.modules) - old)"
    imported = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {name.partition(".")[0] for name in imported} - sys.stdlib_module_names == {"rekindle"}


@pytest.mark.parametrize("duration", [90, 90.0, "90", "90s", "1m30s", "1.5 minutes", timedelta(seconds=90)])
def test_durations(duration):
    assert seconds(duration) == 90


@pytest.mark.parametrize("duration", ["", "soon", "5 parsecs", float("nan"), True])
def test_invalid_durations(duration):
    with pytest.raises(ValueError, match="not a duration"):
        rekindle.App("a", timeout=duration)


def test_an_app_file_may_import_the_app_of_a_child(command, tmp_path):
    (tmp_path / "app").mkdir()
    (tmp_path / "app" / "child.py").write_text("import rekindle\napp = rekindle.App('child')")
    described = command("describe", "app/demo.py", source="from child import app as child\n" + APP)
    assert json.loads(described.stdout)["name"] == "demo"
