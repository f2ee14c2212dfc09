"""The `rekindle` binary with app files, on real clusters."""

import json
import os
import re
import signal
import subprocess
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest
from helpers.shop import Shop, write_app

from tools.cluster import ROOT, TIMEOUT, Commands, binary, cli, until

CHECKOUT = ROOT / "examples" / "checkout"


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    with Shop(write_app(tmp_path_factory.mktemp("app"))) as running:
        yield running


def test_run_prints_only_the_result():
    process = cli("run", CHECKOUT / "checkout.py", "--input", '{"id": 17, "amount": "9.90"}')
    receipt = json.loads(process.stdout)
    assert (receipt["order"], receipt["amount"]) == (17, "9.90")


def test_run_reports_outputs_logs_and_recoveries(tmp_path):
    order = json.dumps({"crash": "once", "note": "a\x1b[2Jb"})
    process = cli("run", write_app(tmp_path), "--input", "@-", "--env", "REGION=eu", stdin=order)
    assert json.loads(process.stdout) == {"version": 1, "note": None, "region": "eu"}
    assert process.stderr.count('shop: output: {"part":2}') == 1
    assert "ordering a\\u{1b}[2Jb" in process.stderr and "\x1b" not in process.stderr
    assert "restarted: bank; unaffected: shop" in process.stderr


@pytest.mark.slow
def test_run_fails_at_a_pause_and_resumes_with_fixed_code(tmp_path):
    file = write_app(tmp_path / "app")
    command = ["run", file, "--input", '{"crash": "always"}', "--data-dir", tmp_path / "data", "--session", "Order:1"]
    process = cli(*command, status=1)
    assert process.stdout == "" and "session Order:1 paused" in process.stderr and "is broken" in process.stderr
    file.write_text(file.read_text().replace('"always"', '"never"'))
    assert json.loads(cli(*command).stdout)["version"] == 1


@pytest.mark.parametrize(
    ("flags", "message"),
    [(["--input", "{"], "--input is not JSON"), (["--crash", "nobody@1"], "no role `nobody`")],
)
def test_run_refuses_wrong_usage(tmp_path, flags, message):
    assert message in cli("run", write_app(tmp_path), *flags, status=2).stderr


def test_an_app_that_cannot_be_loaded_says_why(tmp_path):
    file = write_app(tmp_path / "app")
    assert "cannot run /no/python" in cli("run", file, status=1, REKINDLE_PYTHON="/no/python").stderr
    file.with_suffix(".scr").write_text("global protocol Shop(role shop) { charge() from shop to bank; }")
    assert "shop.scr:1:" in cli("run", file, status=1).stderr
    file.write_text("1 / 0")
    assert "ZeroDivisionError" in cli("run", file, status=1).stderr


def test_test_and_codegen_call_the_package(tmp_path):
    order = '{"id": 17, "amount": "9.90"}'
    report = json.loads(cli("test", CHECKOUT / "checkout.py", "--input", order, "-o", "json").stdout)
    assert report["passed"] and report["result"]["order"] == 17
    assert "sold out" in cli("test", write_app(tmp_path), "--input", '{"fail": "sold out"}', status=1).stderr
    cli("protocol", "codegen", CHECKOUT / "checkout.scr", "--lang", "python-app", "-d", tmp_path)
    assert "class ShopStart" in (tmp_path / "checkout_states.py").read_text()


def test_deploy_bundles_the_code_and_nothing_private(dev, tmp_path):
    file = write_app(tmp_path, "bundled")
    listing = "sorted(os.path.join(at, name)[2:] for at, _, names in os.walk('.') for name in names)"
    file.write_text(file.read_text().replace('os.environ.get("REGION")', f'[os.environ["REGION"], *{listing}]'))
    private = [".env", "tls/key.pem", "env/pyvenv.cfg", "env/lib.py", "node_modules/x.js", "lib/a.log", "notes/a"]
    for name in [*private, "lib/util.py", "lib/keep.log"]:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("")
    (tmp_path / ".gitignore").write_text("*.log\n/notes/\n")
    (tmp_path / "lib/.rekindleignore").write_text("!keep.log\n")
    deploy = ["deploy", file, "--env", "REGION=eu"]
    first = dev.json(*deploy)
    assert first == {"app": "bundled", "revision": 1, "version": first["version"], "created": True}
    assert first["version"].startswith("code-")
    os.utime(file, (1, 1))
    assert dev.json(*deploy) == first | {"created": False}

    with open(tmp_path / "weights.bin", "wb") as weights:
        weights.truncate(1 << 30)
    assert "largest files are weights.bin" in dev.cli(*deploy, status=1).stderr
    file.unlink()
    result = json.loads(dev.cli("session", "start", "--app", "bundled", "--input", "{}", "--wait").stdout)
    seen = [name for name in result["region"] if "__pycache__" not in name]
    assert seen == ["eu", "lib/keep.log", "lib/util.py", "shop.py", "shop.scr"]

    assert "bundled" in dev.cli("app", "list").stdout
    dev.cli("app", "delete", "bundled")
    assert dev.json("session", "start", "--app", "bundled", status=1)["reason"] == "UNKNOWN_APP"


# The first id could also be that of a deployment file's session.
@pytest.mark.parametrize("id", ["order-17", "Order_17.a:b"])
def test_session_commands(dev, id):
    order = {"review": True, "flaky": id}
    assert dev.start(id, order)["created"]
    assert not dev.start(id, order)["created"]
    question = dev.question(id)
    assert (question["role"], question["payload"], question["answers"]) == ("manager", order, ["approve"])
    shown = dev.cli("session", "show", id).stdout
    assert "for manager: review" in shown and "the line is down" in shown

    dev.cli("session", "pause", id, "--reason", "on hold")
    assert "on hold" in dev.cli("session", "result", id, status=1).stderr
    dev.cli("session", "resume", id)
    assert ", not 1" in dev.cli("session", "cancel", id, "--generation", "1", status=1).stderr
    dev.cli("session", "signal", id, "--role", "manager", "approve", '"fine"')
    assert json.loads(dev.cli("session", "result", id).stdout)["note"] == "fine"

    session = dev.json("session", "show", id)
    assert (session["session"], session["status"], session["input"]) == (id, "completed", order)
    assert [(step["name"], step["attempts"]) for step in session["steps"]] == [("charge", 2)]
    assert dev.cli("session", "output", id, "--role", "shop", "--after", "1", "-f").stdout == '{"part":2}\n'
    assert dev.cli("session", "logs", id, "--role", "shop").stdout == "shop: info: ordering nothing\n"
    assert dev.cli("session", "stream", id).stdout == 'shop: "token"\n'
    *events, last = map(json.loads, dev.cli("session", "watch", id, "-o", "json").stdout.splitlines())
    assert [event["number"] for event in events if event["event"] == "output"] == [1, 2]
    assert last["result"]["note"] == "fine"

    dev.cli("session", "delete", id)
    assert dev.json("session", "show", id, status=1)["reason"] == "UNKNOWN_SESSION"


def test_sessions_that_do_not_complete(dev):
    failed = dev.start("failing", {"fail": "sold out"}, "--wait", status=1)
    assert failed["status"] == "failed" and "sold out" in failed["reason"]
    assert dev.start("late", {"review": True}, "--session-timeout", "50ms", "--wait", status=1)["status"] == "timed_out"
    for action, status in [("cancel", "cancelled"), ("terminate", "terminated")]:
        dev.start(action, {"review": True})
        dev.cli("session", action, action)
        assert dev.json("session", "result", action, status=1)["status"] == status


def test_list_filters_and_pages(dev):
    for number in range(3):
        dev.start(f"listed-{number}", {}, "--delay", "1h", "--label", "batch=7")
    filters = ["--app", "shop", "--label", "batch=7", "--status", "delayed", "--since", "1h", "--limit", "2"]
    first = dev.json("session", "list", *filters)
    second = dev.json("session", "list", *filters, "--page-token", first["next_page_token"])
    assert [row["session"] for row in first["sessions"] + second["sessions"]] == ["listed-2", "listed-1", "listed-0"]
    assert dev.json("session", "list", "--label", "batch=7", "--status", "running")["sessions"] == []
    everything = dev.json("session", "list")
    assert everything["revision"] > 0 and everything["sessions"][0]["phase"] == "delayed"


def test_a_list_and_a_bulk_command_take_a_range_of_time(dev):
    with dev.client() as client:
        for number in range(4):
            client.start("shop", {}, id=f"ranged-{number}", delay="1h", labels={"batch": 8})
            # Each starts in a later millisecond than the one before.
            until(lambda: datetime.now(timezone.utc) - next(client.list(labels={"batch": 8})).started > timedelta(milliseconds=50))
        client.session("ranged-1").terminate()
        last, _, second, _ = (it.started for it in client.list(labels={"batch": 8}))
        found = client.list(labels={"batch": 8}, since=second, until=last, page_size=1)
        assert [it.id for it in found] == ["ranged-2", "ranged-1"]
    since, before = (it.isoformat().replace("+00:00", "Z") for it in (second, last))
    filters = ["--label", "batch=8", "--since", since, "--until", before]
    assert [row["session"] for row in dev.json("session", "list", *filters)["sessions"]] == ["ranged-2", "ranged-1"]
    assert re.findall(r"ranged-\d", dev.cli("session", "cancel", *filters, "--dry-run").stdout) == ["ranged-2"]
    assert dev.json("session", "list", "--until", "1d")["sessions"] == []


def test_a_deletion_by_age_tests_the_end_of_a_session(dev):
    def ids(sessions):
        return [it.id for it in sessions]

    with dev.client() as client:
        early, late = (client.start("shop", {}, id=id, delay="1h", labels={"batch": 9}) for id in ("aged-early", "aged-late"))
        early.terminate()
        line = until(lambda: early.status().finished) + timedelta(milliseconds=1)
        # The cluster's clock has passed the line once a session starts after it.
        clock = (client.start("shop", {}, delay="1h") for _ in iter(int, 1))
        until(lambda: next(clock).status().started > line)
        late.terminate()
        until(lambda: late.status().finished)
        assert ids(client.list(labels={"batch": 9}, until=line)) == ["aged-late", "aged-early"]
        assert ids(client.list(labels={"batch": 9}, ended_until=line)) == ["aged-early"]
        assert ids(client.list(labels={"batch": 9}, ended_since=line)) == ["aged-late"]
        dev.cli("session", "delete", "--label", "batch=9", "--until", line.isoformat().replace("+00:00", "Z"))
        assert ids(client.list(labels={"batch": 9})) == ["aged-late"]


@pytest.mark.parametrize(("text", "cause"), [("", "is not JSON: it is empty"), ('{"a": 1,\n', "line 2"), (None, "No such file")])
def test_a_bad_input_file_is_named_with_the_cause(tmp_path, text, cause):
    if text is not None:
        (tmp_path / "order.json").write_text(text)
    process = Commands().run("test", write_app(tmp_path), "--input", f"@{tmp_path}/order.json")
    assert process.returncode and "order.json" in process.stderr and cause in process.stderr, process.stderr


def test_a_crash_test_shows_the_warning_about_a_misspelt_field(tmp_path):
    (tmp_path / "greet.py").write_text(
        "import dataclasses, rekindle\napp = rekindle.App('greet')\n"
        "@dataclasses.dataclass\nclass Order:\n    count: int\n    colour: str = 'red'\n"
        "@app.workflow\nasync def greet(ctx, order: Order):\n    return order.count\n"
    )
    process = cli("test", tmp_path / "greet.py", "--input", '{"count": 3.0, "color": "blue"}')
    assert process.stdout == "3\n" and process.stderr.count("`Order` ignores `color`") == 1, process.stderr


@pytest.mark.slow
def test_dev_redeploys_and_survives_a_broken_save(tmp_path):
    file = write_app(tmp_path)
    source = file.read_text()
    with Shop(file) as dev, dev.client() as client:
        waiting = client.start("shop", {"review": True})
        file.write_text("def broken(")
        assert "SyntaxError" in dev.event()["error"]
        assert client.start("shop", {}).result(timeout=TIMEOUT)["version"] == 1
        file.write_text(source.replace("VERSION = 1", "VERSION = 2"))
        assert dev.event()["revision"] == 2
        assert client.start("shop", {}).result(timeout=TIMEOUT)["version"] == 2
        waiting.signal("manager", "approve")
        assert waiting.result(timeout=TIMEOUT)["version"] == 1
    assert dev.process.returncode == 0


def test_dev_connects_a_breakpoint_to_its_terminal(dev):
    dev.start("debugged", {"debug": 21})
    dev.process.stdin.write("p 'twice', order['debug'] * 2\ncontinue\n")
    dev.process.stdin.flush()
    until(lambda: any("('twice', 42)" in line for line in dev.errors))
    dev.cli("session", "result", "debugged")


@pytest.mark.slow
def test_a_watch_continues_on_the_next_leader(tmp_path):
    with Shop(write_app(tmp_path), nodes=3) as dev:
        dev.start("watched", {"review": True})
        command = [binary(), "session", "watch", "watched", "-o", "json", "--timeout", f"{TIMEOUT}s"]
        with subprocess.Popen(command, env=dev.environment, stdout=subprocess.PIPE, text=True) as watch:
            try:
                events = []
                while not {"question", "log"} <= {event["event"] for event in events}:
                    events.append(json.loads(watch.stdout.readline()))
                os.kill(node_process(dev, dev.json("cluster", "status")["leader_id"]), signal.SIGKILL)
                dev.cli("session", "signal", "watched", "--role", "manager", "approve", '"later"')
                *rest, last = map(json.loads, watch.stdout)
            finally:
                watch.kill()
    assert last["result"]["note"] == "later"
    assert [event["number"] for event in events + rest if event["event"] == "output"] == [1, 2]
    assert [event["text"] for event in events + rest if event["event"] == "log"].count("ordering nothing") == 1


def node_process(dev, node):
    """The id of the child process that runs a node."""
    tasks = Path(f"/proc/{dev.process.pid}/task")
    children = [pid for task in tasks.iterdir() for pid in (task / "children").read_text().split()]
    return next(int(pid) for pid in children if f"\0--id\0{node}\0" in Path(f"/proc/{pid}/cmdline").read_text())
