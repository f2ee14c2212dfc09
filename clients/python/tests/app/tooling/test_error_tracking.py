"""Failures and log lines reach the terminal of `dev`, the app's log handler and Sentry, once each."""

import gzip
import json
import logging
import shutil
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

import rekindle
from tools.cluster import TIMEOUT, Dev, until

pytestmark = pytest.mark.slow


class Sentry(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        encoding = self.headers["content-encoding"]
        decompress = __import__("brotli").decompress if encoding == "br" else gzip.decompress
        _, kind, item, *_ = decompress(body).splitlines()
        if json.loads(kind)["type"] == "event":
            self.server.events.append(json.loads(item))
        self.send_response(200)
        self.end_headers()


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tracked")
    file = shutil.copy(Path(__file__).parents[1] / "apps/observed/tracked.py", directory)
    with ThreadingHTTPServer(("127.0.0.1", 0), Sentry) as sentry:
        sentry.events = []
        threading.Thread(target=sentry.serve_forever, daemon=True).start()
        dsn = f"http://key@127.0.0.1:{sentry.server_port}/1"
        variables = {"TRACKED_DSN": dsn, "TRACKED_DIRECTORY": str(directory), "TRACKED_KEY": "hunter22", "no_proxy": "127.0.0.1"}
        with Dev(file, **variables) as dev, dev.client() as dev.api:
            dev.directory, dev.sentry = directory, sentry
            yield dev
        sentry.shutdown()


def start(dev, scenario):
    return dev.api.start("tracked", scenario, id=scenario)


def events(dev, session):
    dev.api.start("tracked", "flush").result(TIMEOUT)
    return [event for event in dev.sentry.events if event.get("tags", {}).get("session") == session]


def lines(dev, prefix):
    return [it.removeprefix(prefix) for it in (dev.directory / "log").read_text().splitlines() if it.startswith(prefix)]


def printed(dev, text):
    return until(lambda: [line for line in dev.errors if text in line], text)


def test_each_uncaught_failure_is_one_event_across_restarts_a_resume_a_crash_and_an_eviction(dev):
    handle = start(dev, "order")
    until(lambda: handle.status().status == "paused")
    handle.resume()
    until(lambda: (status := handle.status()).questions and status.status == "waiting")
    handle.send("go")
    assert handle.result(TIMEOUT) == 7
    seen = [it["exception"]["values"][-1]["value"] for it in events(dev, "order")]
    # Attempts 3 to 6 each end the workflow's function. The first two are only warnings.
    assert seen == [f"busy {number}" for number in range(3, 7)]
    assert lines(dev, "order: ") == ["started", *["leaving"] * 4, "charged", "waiting", "leaving", "replaying=False"]
    assert "succeeded (attempt 7)" in dev.cli("session", "show", "order", "--steps").stdout
    assert len(printed(dev, "session `order`: step `charge` failed in attempt 6: ConnectionError: busy 6")) == 1
    assert printed(dev, "in charge")[0].split('"')[1] == str(dev.directory / "tracked.py")


def test_a_bug_is_one_event_however_often_its_role_restarts(dev):
    start(dev, "bug")
    printed(dev, "session `bug` is paused")
    [event] = events(dev, "bug")
    assert (event["exception"]["values"][-1]["type"], event["extra"]["rekindle_session"]) == ("KeyError", "bug")
    assert lines(dev, "bug: ") == ["started"]


def test_an_event_contains_no_declared_secret(dev):
    with pytest.raises(rekindle.SessionFailed):
        start(dev, "leak").result(TIMEOUT)
    [event] = map(json.dumps, events(dev, "leak"))
    assert "rejected ***" in event and "hunter22" not in event


def test_a_breakpoint_suspends_the_timeout(dev):
    handle = start(dev, "debugged")
    for function in ("stop_in_thread", "stop_on_loop"):
        assert f"{dev.directory}/tracked.py(" in printed(dev, f"{function}()")[0]
        # The step's whole timeout passes at the prompt.
        time.sleep(5.1)
        print("continue", file=dev.process.stdin, flush=True)
    assert handle.result(TIMEOUT, or_paused=True) == "only the slow step timed out"


def test_an_attached_worker_logs_each_line_once_and_configures_nothing(dev, caplog, monkeypatch):
    app, root, replays = rekindle.App("attached", evict_after=0.05), logging.getLogger(), []

    async def charge():
        logging.getLogger("shop").warning("in %s", rekindle.current().step)

    @app.workflow
    async def order(ctx):
        replays.append(rekindle.current().replaying)
        await ctx.step("charge", charge)
        logging.getLogger("shop").warning("waiting")
        await ctx.signal("go")
        logging.getLogger("shop").warning("done")

    monkeypatch.setenv("REKINDLE_ENDPOINTS", dev.endpoints[0])
    configuration = root.level, list(root.handlers), logging.lastResort
    with app.serve():
        handle = dev.api.start("attached")
        until(lambda: handle.status().status == "waiting")
        handle.send("go")
        handle.result(TIMEOUT)
        assert (root.level, root.handlers, logging.lastResort) == configuration
    assert replays == [False, True]
    assert [it.getMessage() for it in caplog.records if it.name == "shop"] == ["in charge", "waiting", "done"]
    assert [line.text for line in handle.logs()] == ["in charge", "waiting", "done"]
