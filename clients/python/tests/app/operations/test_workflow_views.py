"""Workflows in the HTTP API, the metrics and the web UI. `UI_SCREENSHOTS` names a directory for screenshots."""

import json
import os
import secrets
import shutil
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from helpers import APPS

from tools.bench.search.browser import chromium
from tools.cluster import TIMEOUT, Dev, until

FILE = APPS / "counter" / "counter.py"
NEWSROOM = APPS / "newsroom" / "newsroom.py"
ORIGIN = "http://localhost:3000"
MARKUP = "<img src=x onerror=alert(1)> tea"
ORDER = {"item": MARKUP, "cents": 9_007_199_254_740_993, "gift": False}
PAUSED = 50


@pytest.fixture(scope="module")
def dev(tmp_path_factory):
    directory = tmp_path_factory.mktemp("views")
    (secret := directory / "secret").touch(mode=0o600)
    secret.write_text(secrets.token_hex(32))
    with Dev(FILE, "--allow-origin", f"{ORIGIN}/", REKINDLE_SECRET_FILE=str(secret)) as running:
        for name, *scope in (["read", "read"], ["operate", "operate"], ["own", "operate", "--sessions", "own-"]):
            running.cli("cluster", "token", "create", name, directory / name, "--permission", *scope)
        running.token = lambda name: (directory / name).read_text().strip()
        with running.client(secret_file=secret) as running.admin:
            yield running


@pytest.fixture(scope="module")
def helpdesk(dev):
    dev.deploy(APPS / "helpdesk" / "helpdesk.py")
    return dev.admin


def call(dev, token, path, method="GET", **headers):
    headers |= {"Authorization": f"Bearer {dev.token(token)}"} if token else {}
    return httpx.request(method, f"{dev.web}/api/v1{path}", headers=headers, trust_env=False, timeout=TIMEOUT)


def test_a_queued_session_names_only_holders_that_the_token_covers(dev):
    holder, queued = (dev.admin.start("counter.order", ORDER, id=id, key="k") for id in ("other", "own-1"))
    until(lambda: call(dev, "read", "/sessions/other").json()["waiting_for"] == ["signal `approve`"])
    for token, holders in (("read", ["other"]), ("own", [])):
        assert call(dev, token, "/sessions/own-1").json()["held_by"] == holders
        assert [it["held_by"] for it in call(dev, token, "/sessions?search=own").json()["sessions"]] == [holders]
    for token in ("read", "own"):
        for path in ("/apps/counter/schedules/leap/trigger", "/apps/counter.report/sessions", "/sessions/other/pause"):
            assert call(dev, token, path, "POST").status_code == 403
    assert call(dev, "own", "/apps/counter/schemas").status_code == 403
    queued.terminate()
    holder.terminate()


def test_a_token_sees_only_the_descendants_that_it_covers(dev, helpdesk, tmp_path):
    dev.deploy(APPS / "helpdesk" / "portal.py")
    dev.cli("cluster", "token", "create", "portal", tmp_path / "token", "--permission", "read", "--apps", "portal")
    limited = {"Authorization": f"Bearer {(tmp_path / 'token').read_text().strip()}"}
    handle = helpdesk.start("portal.visit", id="visit")
    paused = until(lambda: handle.status().paused_descendant)

    assert call(dev, "read", "/sessions/visit").json()["paused_descendant"] == paused
    hidden = call(dev, None, "/sessions/visit", **limited).json()
    assert (hidden["paused_descendant"], hidden["reason"]) == (None, "a descendant that this token may not read is paused")
    assert [it["depth"] for it in call(dev, "read", "/sessions/visit/tree").json()["descendants"]] == [1, 2, 2, 3]
    assert call(dev, None, "/sessions/visit/tree", **limited).json() == {"descendants": [], "truncated": False}
    assert [it["id"] for it in call(dev, "read", "/sessions?search=visit&roots=true").json()["sessions"]] == ["visit"]

    handle.terminate()
    until(lambda: helpdesk.session(paused).status().finished)
    for token, headers, expected in (("read", {}, {"welcome", "billing", "notifying"}), (None, limited, {"welcome"})):
        lines = call(dev, token, "/sessions/visit/stream?children=true", **headers).text.splitlines()
        events = [json.loads(line.removeprefix("data: ")) for line in lines if line.startswith("data: ")]
        assert {it["payload"] for it in events[:-1] if not it["retracted"]} == expected


def test_only_an_operator_of_the_app_sets_its_limits(dev):
    def post(token, **body):
        headers = {"Authorization": f"Bearer {dev.token(token)}"}
        return httpx.post(f"{dev.web}/api/v1/apps/counter/limits/provider", json=body, headers=headers, trust_env=False, timeout=TIMEOUT).status_code

    assert [post(token, key="a/b", concurrent=2) for token in ("read", "own", "operate")] == [403, 403, 204]
    assert [post("operate", rate="often"), post("operate", concurent=2)] == [400, 400]
    expected = {"name": "provider", "key": "a/b", "concurrent": 2, "rate": None, "period_ms": None, "burst": None}
    assert call(dev, "read", "/apps/counter/limits").json() == {"overrides": [expected]}
    assert call(dev, "own", "/apps/counter/limits").status_code == 403
    assert post("operate", key="a/b") == 204
    assert call(dev, "read", "/apps/counter/limits").json() == {"overrides": []}


def test_a_list_ends_before_a_time(dev):
    dev.admin.start("counter.report", id="ranged").result(TIMEOUT)
    started_ms = call(dev, "read", "/sessions/ranged").json()["started_ms"]
    for until_ms, count in ((0, 0), (started_ms, 0), (started_ms + 1, 1)):
        assert len(call(dev, "read", f"/sessions?search=ranged&until_ms={until_ms}").json()["sessions"]) == count


def test_a_named_origin_reads_streams_and_nothing_else(dev):
    def outcome(path, method="GET", token="read", origin=ORIGIN):
        response = call(dev, token, f"/sessions/shared{path}", method, Origin=origin)
        return response.status_code, response.headers.get("Access-Control-Allow-Origin")

    dev.admin.start("counter.report", id="shared").result(TIMEOUT)
    assert outcome("/stream", "OPTIONS", None) == (204, ORIGIN)
    assert outcome("/stream") == outcome("/outputs") == (200, ORIGIN)
    assert outcome("/stream", token=None) == (401, ORIGIN)
    assert outcome("/stream", origin=f"{ORIGIN}1") == outcome("/logs") == outcome("") == (403, None)
    assert outcome("/cancel", "POST", "operate") == (403, None)


def test_a_claimed_step_is_not_shown_as_undone_and_metrics_name_the_workflow(cluster, client, tmp_path):
    cluster.deploy(FILE)
    handle = client.start("counter.redo", str(tmp_path / "crashed"))
    handle.result(TIMEOUT)
    step, recovery = cluster.json("session", "show", handle.id, "--steps")["timeline"]["entries"]
    assert "undone_ms" not in step and step["kept_ms"] == recovery["time_ms"]
    series = 'rekindle_workflow_sessions_finished_total{app="counter",workflow="redo",status="completed"}'
    until(lambda: cluster.metrics(1)[series] == 1)


def test_the_timeline_of_a_fork_starts_with_its_borrowed_steps(cluster, client):
    def steps(handle):
        entries = cluster.json("session", "show", handle.id, "--steps")["timeline"]["entries"]
        return [(it["name"], it.get("borrowed", False)) for it in entries if it["kind"] == "step"]

    cluster.deploy(NEWSROOM)
    original = client.start("newsroom.edition")
    until(lambda: original.status().questions)
    fork = original.fork(step="lay out")
    expected = [("collect", True), ("edit", True), ("lay out", False)]
    until(lambda: ("lay out", False) in steps(fork))
    assert steps(fork) == expected
    fork.send("copies", 1)
    fork.result(TIMEOUT)
    assert steps(fork) == expected
    assert steps(original) == [(name, False) for name, _ in expected]


class Page:
    def __init__(self, browser):
        self.browser = browser

    def wait(self, condition):
        until(lambda: self.browser.evaluate(f"Boolean({condition})"), condition)

    def reads(self, text, selector="main"):
        self.wait(f"document.querySelector({json.dumps(selector)})?.textContent.includes({json.dumps(text)})")

    def click(self, *texts):
        for text in texts:
            found = "[...document.querySelectorAll('a, button')].filter((it) => it.checkVisibility())"
            self.wait(f"{found}.some((it) => it.innerText === {json.dumps(text)} && !it.click())")

    def fill(self, label, value):
        found = f"[...document.querySelectorAll('label')].find((it) => it.innerText.startsWith({json.dumps(label)}))"
        change = f"(it.control.value = {json.dumps(str(value))}, it.control.dispatchEvent(new Event('change')))"
        self.wait(f"[{found}].some((it) => it && {change})")

    def check(self, name):
        assert self.browser.evaluate("document.querySelectorAll('main img').length") == 0
        for width in (800, 1400):
            self.browser.resize(width, 900)
            self.wait(f"innerWidth === {width} && document.documentElement.scrollWidth <= {width}")
            if directory := os.environ.get("UI_SCREENSHOTS"):
                Path(directory, f"{name}-{width}.png").write_bytes(self.browser.screenshot())

    def open(self, session):
        self.browser.evaluate(f"location.hash = '#/app-sessions/{session.id}'")
        self.reads(session.id, "h1")

    def visible_text(self, selector):
        return self.browser.evaluate(f"document.querySelector({json.dumps(selector)}).innerText")

    def start(self, workflow, fields):
        self.click("Sessions", "Start a session")
        self.wait("document.querySelector('#workflow')")
        self.browser.evaluate("document.querySelector('#workflow').isOld = true")
        self.fill("Workflow", workflow)
        self.wait("[document.querySelector('#workflow')].some((it) => it && !it.isOld)")
        for label, value in fields.items():
            self.fill(label, value)
        self.check(workflow)
        self.click("Start")
        self.reads(fields["Session id"], "h1")


@pytest.fixture(scope="module")
def page(dev, unavailable):
    if not shutil.which("chromium"):
        unavailable("chromium is not installed")
    with chromium() as browser:
        browser.open(dev.web)
        page = Page(browser)
        page.fill("Token", dev.token("operate"))
        page.click("Submit")
        yield page


@pytest.mark.slow
def test_orders_are_started_explained_and_answered(dev, page):
    for id in ("order-1", "order-2"):
        page.start("counter.order", {"item": MARKUP, "cents": ORDER["cents"], "Session id": id, "Key": "ada"})
    page.click("Sessions")
    for text in ("held by order-1", "waits for signal approve", "counter.order"):
        page.reads(text, "#of-apps")
    page.check("list")
    page.click("order-1")
    page.reads("review", "#published")
    page.check("approval")
    page.click("Yes")
    assert dev.admin.session("order-1").result(TIMEOUT) == ORDER
    page.click("Sessions", "order-2")
    page.reads("order-2", "h1")
    page.click("No", "Send")
    page.reads("the item is missing")
    for label, value in {"item": "milk", "cents": 5, "gift": "true"}.items():
        page.fill(label, value)
    page.click("Send")
    assert dev.admin.session("order-2").result(TIMEOUT) == {"item": "milk", "cents": 5, "gift": True}


@pytest.mark.slow
def test_the_list_takes_a_range_of_time(dev, page):
    dev.admin.start("counter.report", id="in-range").result(TIMEOUT)
    page.click("Sessions")
    labels = ("Started from", "Started before", "Ended from", "Ended before")
    for label in labels:
        outside = "2999-01-01T00:00" if label.endswith("from") else "2001-01-01T00:00"
        page.fill(label, outside)
        page.reads("No session matches")
        page.fill(label, "2999-01-01T00:00" if outside < "2999" else "2001-01-01T00:00")
        page.reads("in-range", "#of-apps")
    page.check("range")
    for label in labels:
        page.fill(label, "")


@pytest.mark.slow
def test_paused_sessions_show_their_traceback_and_resume_together(dev, page, tmp_path):
    handles = [dev.admin.start("counter.load", str(tmp_path / "up"), id=f"load-{it}") for it in range(PAUSED)]
    until(lambda: all(handle.status() == "paused" for handle in handles))
    page.click("Sessions", handles[-1].id)
    page.reads('raise ConnectionError("the warehouse is down")', "#diagnosis")
    page.reads("Recoveries 1 to 2")
    page.check("paused")
    (tmp_path / "up").touch()
    page.click("Sessions")
    page.fill("Status", "paused")
    page.click("Select all matching")
    page.reads(f"{PAUSED} selected")
    page.check("bulk")
    page.click("Resume", f"Resume {PAUSED} sessions")
    page.reads(f"Resume requested for {PAUSED} sessions.")
    assert [handle.result(TIMEOUT) for handle in handles] == [None] * PAUSED


@pytest.mark.slow
def test_limits_are_shown_and_a_schedule_is_controlled(dev, page):
    dev.admin.set_limit("counter", "provider", key=MARKUP, concurrent=2)
    page.click("Apps")
    page.reads("5 at once, 10 per 1.0 s")
    page.reads(f"provider for {MARKUP}")
    page.reads("2 at once, 10 per 1.0 s")
    dev.admin.set_limit("counter", "provider", key=MARKUP)
    page.click("Pause")
    page.reads("Paused leap.")
    page.click("Trigger", "Trigger the schedule")
    page.reads("Started", ".notice")
    page.check("apps")
    assert call(dev, "read", "/apps").json()["apps"][0]["schedules"][0]["paused"]
    assert len(list(dev.admin.list(labels={"schedule": "leap"}))) == 1


@pytest.mark.slow
def test_a_schedule_is_set_found_and_deleted(dev, page):
    for number in range(30):
        dev.admin.schedules.set("counter.report", f"t{number:02}", "0 0 29 2 *", labels={"tenant": f"{MARKUP} {number}"})
    page.click("Apps", "Schedules from clients: 30")
    page.reads(f"tenant={MARKUP} 0", "#client-schedules")
    page.click("Next page")
    page.reads("t29", "#client-schedules")
    page.browser.evaluate("document.querySelector('#set-schedule summary').click()")
    page.fill("Workflow", "counter.report")
    page.fill("Schedule name", "ada")
    page.fill("Times (cron)", "often")
    page.click("Set the schedule")
    page.reads("is not a cron expression", ".notice")
    page.fill("Times (cron)", "0 0 29 2 *")
    page.click("Set the schedule")
    page.reads("Created ada.")
    page.fill("Find by name", "ada")
    page.reads("ada", "#client-schedules table")
    page.check("schedules")
    page.click("Delete", "Delete the schedule")
    page.reads("Deleted ada.")
    assert dev.admin.schedules.get("counter", "ada") is None
    assert all(dev.admin.schedules.delete("counter", f"t{number:02}") for number in range(30))


@pytest.mark.slow
def test_the_prompt_and_the_tokens_of_an_agent_are_readable(dev, page):
    page.start("counter.assist", {"Input": MARKUP, "Session id": "chat"})
    tokens = dev.admin.session("chat").result(TIMEOUT)
    for text in (f"2 calls: {tokens} tokens in", MARKUP, "Be brief.", "weather(", "sunny"):
        page.reads(text, "#models")
    page.check("agent")
    printed = dev.cli("session", "show", "chat", "--steps").stdout
    assert f"user: {MARKUP}" in printed and f"tokens: {tokens} in" in printed


@pytest.mark.slow
def test_the_sessions_that_need_attention_say_that_they_are_cut(dev, page):
    sessions = [dev.admin.start("counter.invoice") for _ in range(6)]
    for session in sessions:
        session.pause()
    page.open(sessions[0])
    page.click("Sessions")
    page.reads("There are more.", "#attention")
    for session in sessions:
        session.terminate()


@pytest.mark.slow
def test_a_step_gets_another_result(dev, page):
    page.open(session := dev.admin.start("counter.invoice"))
    page.reads("190", "#signals")
    page.click("Set result")
    page.fill("The result of step rate", "nine")
    page.click("Show the plan")
    page.reads("is not JSON", "dialog[open]")
    assert page.browser.evaluate("document.getElementById('supplied').value") == "nine"
    page.click("No")
    for result, reply in (('"nine"', "cannot take the supplied result"), (9, "charge")):
        # The page ignores a click until the previous action has ended.
        until(lambda: page.click("Set result") or page.browser.evaluate("Boolean(document.querySelector('dialog[open]'))"))
        page.fill("The result of step rate", result)
        page.click("Show the plan")
        page.reads(reply, "dialog[open]" if result == 9 else "body")
    page.reads("this result?\n9", "dialog[open] b")
    late_question = "import('/elements.js').then(({ sure }) => sure('Another question?', 'Yes'))"
    assert page.browser.evaluate(late_question) is False
    page.check("result")
    page.fill("Reason", "the rate was in per mille")
    page.click("Set the result")
    page.reads("the repair would leave behind step charge", "#diagnosis")
    page.check("repair-paused")
    session.send("close")
    until(lambda: page.click("Resume") or page.browser.evaluate("Boolean(document.querySelector('dialog[open]'))"))
    page.reads("The answer close still counts", "dialog[open]")
    assert "was not resumed" not in page.visible_text("dialog[open]")
    page.reads("charge stays in effect, and may happen twice", "dialog[open]")
    page.browser.evaluate("document.getElementById('confirm-0').click()")
    page.click("Resume the session")
    page.reads("109", "#signals")
    page.reads("still in effect", "#timeline")
    page.reads("the rate was in per mille", "#timeline")
    page.check("repaired")
    session.terminate()

    page.click("Sessions")
    page.reads(session.id, "#attention")
    page.open(session)
    page.click("Resolve")
    page.fill("What you have done", "refunded by hand")
    page.click("Resolve the step")
    page.reads("UTC: refunded by hand", "#orphans")
    page.check("resolved")
    page.click("Sessions")
    page.reads(session.id, "#of-apps")
    assert session.id not in page.browser.evaluate("document.querySelector('#attention')?.textContent ?? ''")


@pytest.mark.slow
def test_text_neither_reorders_nor_widens_a_page(dev, page):
    text = "\u202e" + "W" * 250
    session = dev.admin.start("counter.order", ORDER | {"item": text}, id="W" * 200, labels={"note": text[:200]})
    until(lambda: session.status().questions)
    dev.cli("session", "pause", session.id, "--reason", text * 4)
    for name, show in (("wide-session", lambda: page.open(session)), ("wide-list", lambda: page.click("Sessions"))):
        show()
        page.reads("\\u{202e}WWW")
        assert "\u202e" not in page.visible_text("main")
        page.check(name)
    session.terminate()


@pytest.fixture(scope="module")
def newsroom(dev):
    dev.deploy(NEWSROOM)
    return dev.admin


@pytest.mark.slow
def test_an_article_is_shown_as_text(newsroom, page):
    article = f'She said "more".\n\n{MARKUP}'
    page.open(newsroom.start("newsroom", article))
    page.reads("writer asks editor")
    assert article in page.visible_text("#signals")
    page.check("article")


@pytest.mark.slow
def test_a_label_without_a_payload_asks_for_none(newsroom, page):
    page.open(session := newsroom.start("newsroom", "Tea."))
    page.reads("writer asks editor")
    assert page.visible_text("#signals form").split() == ["approve", "Send"]
    page.click("Send")
    assert session.result(TIMEOUT) == "approve"


@pytest.mark.slow
def test_a_repeated_error_is_not_drawn_for_each_restart(newsroom, page):
    page.open(newsroom.start("newsroom.publish"))
    page.reads("the press is down", "#diagnosis pre")
    page.check("crash-loop")
    # The timeline has it for the step and for the recovery.
    for selector, times in {"#timeline": 2, ".recoveries": 1}.items():
        assert page.visible_text(selector).count("the press is down") == times, selector
    assert page.browser.evaluate("document.querySelectorAll('#timeline [data-kind=recovery]').length") == 1
    assert page.browser.evaluate("document.querySelector('#sequence, #outputs, #result')") is None
    assert "Upgrade" not in page.visible_text(".title") and "Role" not in page.visible_text("#timeline thead")
    assert page.visible_text("#log").count("raise ConnectionError") == 1


@pytest.mark.slow
def test_a_fork_shows_its_borrowed_steps_and_discards_a_wrong_signal(newsroom, page):
    page.open(original := newsroom.start("newsroom.edition", id="monday"))
    page.reads("waits for copies", "#signals")
    heights = page.browser.evaluate("[...document.querySelectorAll('#timeline button')].map((it) => it.offsetHeight)")
    assert max(heights) < 1.5 * min(heights), "the text of a button wraps"
    page.open(original.fork("tuesday", step="lay out"))
    page.reads("from monday", "#timeline")
    page.reads("waits for copies", "#signals")
    page.check("fork")
    page.open(newsroom.start("newsroom.edition", signal=("copies", "many")))
    page.reads("[WRONG_TYPE]", "#diagnosis")
    page.reads("Discard signal", ".title")


@pytest.mark.slow
def test_a_retried_step_needs_attention_and_earlier_rounds_are_folded(newsroom, page):
    page.open(session := newsroom.start("newsroom.subscription"))
    page.reads("Retrying renew: ConnectionError: the bank is down", "#diagnosis")
    page.reads("Show 9 earlier rounds", "#timeline")
    page.check("retrying")
    page.click("Sessions")
    page.reads("Retrying renew: ConnectionError: the bank is down", "#attention")
    page.check("attention")
    session.terminate()
    page.open(session)
    page.reads("the cluster secret", "#timeline")


@pytest.mark.slow
def test_a_paused_grandchild_is_two_clicks_from_the_list_of_roots(helpdesk, page):
    ticket = helpdesk.start("helpdesk.ticket", id=f"ticket {MARKUP}", labels={"tenant": "ada"})
    grandchild = until(lambda: ticket.status().paused_descendant)
    page.click("Sessions")
    page.reads("child paused", "#of-apps")
    assert "helpdesk.refund" not in page.visible_text("#of-apps")

    page.click("Show children")
    page.reads("helpdesk.notify", "#of-apps")
    page.check("roots")
    page.click("refund:notify")
    page.reads(grandchild, "h1")
    page.reads("KeyError: 'locale'", "#diagnosis")

    page.open(ticket)
    page.reads("refund:notify", "#children")
    page.check("parent")
    ticket.terminate()


PRICES = """
import rekindle

app = rekindle.App({name!r})

@app.workflow
async def quote(ctx, is_large: bool):
    if is_large and {fails}:
        raise rekindle.TerminalError("no price")
"""


@pytest.mark.slow
def test_a_canary_is_compared_with_the_current_version(dev, page, tmp_path):
    for version in ("1", "2"):
        (tmp_path / "prices.py").write_text(PRICES.format(name="prices", fails=version == "2"))
        dev.cli("deploy", tmp_path / "prices.py", "--version", version)
        if version == "1":
            dev.cli("app", "release", "prices", "2", "--share", "10")
    for version in ("1", "2"):
        for number in range(4):
            handle = dev.admin.start("prices.quote", number == 0, id=f"quote-{version}-{number}", version=version)
            until(lambda handle=handle: handle.status().finished)

    page.browser.evaluate("location.hash = '#/apps/prices'")
    page.reads("1 (25.0%)", "#versions")
    rows = {tuple(line.split("\t")) for line in page.visible_text("#versions tbody").splitlines()}
    assert rows == {
        ("1", "all roles", "current", "90%", "4", "0 (0.0%)", "0 (0.0%)"),
        ("2", "all roles", "canary", "10%", "4", "1 (25.0%)", "0 (0.0%)"),
    }
    page.check("canary")
    page.click("1 (25.0%)")
    page.reads("quote-2-0", "#of-apps")
    assert page.visible_text("#of-apps").count("quote-") == 1


@pytest.mark.slow
def test_a_session_that_waits_for_a_worker_needs_attention(dev, page, tmp_path):
    (tmp_path / "absent.py").write_text(PRICES.format(name="absent", fails=False))
    command = [sys.executable, "-m", "rekindle", "worker", tmp_path / "absent.py"]
    with subprocess.Popen(command, env=dev.environment) as worker:
        try:
            until(lambda: f":{worker.pid} " in dev.cli("app", "workers").stdout)
        finally:
            worker.terminate()
    handle = dev.admin.start("absent.quote", False, id="unserved")
    page.click("Sessions")
    page.reads("unserved", "#attention")
    page.reads("worker", "#attention")
    page.check("awaits-worker")
    handle.terminate()
