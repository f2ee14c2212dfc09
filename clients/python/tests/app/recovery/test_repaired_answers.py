"""Answers and URLs while a repair is open, and repairs of children, families and running steps."""

import asyncio
import json
import re
import shlex
import threading
import urllib.error
import urllib.request
import uuid
from collections import defaultdict
from datetime import datetime, timedelta, timezone

import pytest
from helpers import APPS

import rekindle
from rekindle import InvalidRequest
from tools.cluster import TIMEOUT, Dev, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")

PROTOCOL = """global protocol Panel(role chair, role judge[N], role manager) {
  verdict(int) from judge[*] to chair; ask(Any) from chair to manager; approve() from manager to chair;
}"""
app = rekindle.App(f"answers-{uuid.uuid4().hex}", protocol=rekindle.Protocol(PROTOCOL), max_restarts=0)
app.external("manager")
MONTHLY = """
import rekindle

app = rekindle.App("{name}", evict_after=0.05)

@rekindle.step(readonly=True)
def tax() -> int:
    return {tax}

@app.workflow(checkpoint_every=1)
async def plan(ctx):
    if (cents := ctx.restored) is None:
        {first}
        await ctx.checkpoint(cents := await tax())
    await ctx.signal("end", about=cents)
"""
CALLS = defaultdict(list)
"""What has reached the provider, by session."""
URLS = defaultdict(list)
PRICES = defaultdict(lambda: 100)
GATES = defaultdict(threading.Event)


def note(text):
    CALLS[rekindle.current().session].append(text)


@rekindle.step(readonly=True)
async def quote(order: str) -> int:
    return PRICES[order]


@rekindle.step(idempotent=True)
async def mail(text: str, url: str = "") -> None:
    note(f"mail {text}")
    URLS[rekindle.current().session].append(url)


async def refund(receipt: int) -> None:
    note(f"refund {receipt}")


@rekindle.step(idempotent=True, compensate=refund)
async def charge(cents: int) -> int:
    note(f"charge {cents}")
    return cents


@rekindle.step(idempotent=True)
def ship(cents: int) -> None:
    note(f"ship {cents}")
    GATES[rekindle.current().session].wait(TIMEOUT)


@app.workflow
async def offer(ctx):
    cents = await quote(ctx.session)
    _, answer = await asyncio.gather(mail(str(cents)), ctx.signal("approve"))
    return [cents, answer, await ctx.signal("note")]


@app.workflow
async def page(ctx, is_in_mail: bool):
    cents = await quote(ctx.session)
    approval = ctx.callback(str, web=True, prompt="Pay?" if is_in_mail else f"Pay {cents}?")
    await mail(str(cents) if is_in_mail else "see the page", approval.url)
    return [cents, await approval.wait()]


@rekindle.step(idempotent=True, compensate=lambda *_: note("void"))
async def print_label(cents: int, address: str) -> None:
    note(f"label {cents}")


@app.workflow
async def parcel(ctx):
    delivered = ctx.callback(str)
    await ctx.publish(delivered.url)
    cents = await quote(ctx.session)
    await print_label(cents, "an address that is too long to be shown " * 20)
    return [cents, await delivered.wait()]


@app.workflow
async def reports(ctx):
    cents = await quote(ctx.session)
    values = [await ctx.signal("report") for _ in range(2)]
    await ctx.signal("end", about=[cents, *values])


@app.workflow
async def estimate(ctx, order: str) -> int:
    return await quote(order)


@app.workflow
async def purchase(ctx):
    cents = sum(await asyncio.gather(ctx.call(estimate, ctx.session), ctx.call(estimate, ctx.session)))
    await charge(cents)
    await ctx.signal("end", about=cents)


@app.workflow
async def inquiry(ctx):
    await ctx.signal("end", about=await ctx.call(estimate, ctx.session, key="quote"))


@app.workflow
async def delivery(ctx):
    await ship(cents := await quote(ctx.session))
    return cents


@app.role("chair")
async def chair(ctx):
    cents = sum(it.payload for it in await ctx.gather("judge"))
    await mail(str(cents), await ctx.link("manager", "ask", "order"))
    await ctx.receive("manager")
    return cents


@app.role("judge", count=2)
async def judge(ctx):
    await ctx.send("chair", "verdict", await quote(ctx.session))


@pytest.fixture(scope="module")
def cluster():
    """It has the HTTP API, which serves the URLs."""
    with Dev(APPS / "links" / "links.py") as running:
        yield running


@pytest.fixture(scope="module")
def admin(cluster):
    with app.serve(endpoints=cluster.endpoints) as client:
        yield client


def asks(handle, label, about=None):
    return until(lambda: [it for it in handle.status().questions if (it.label, it.payload) == (label, about)])[0]


def pause(handle):
    return until(lambda: (info := handle.status()) == "paused" and info.reason)


def mailed(handle, count):
    """The URL in the last of that many mails, once its step has ended."""
    until(lambda: len(URLS[handle.id]) == count)
    until(lambda: (steps := handle.status().steps) and all(it.succeeded for it in steps) and "mail" in [it.name for it in steps])
    return URLS[handle.id][-1]


def visit(url, answer=None):
    """Opens the page of a URL, or posts an answer. Returns the status and the text."""
    body = None if answer is None else json.dumps(answer).encode()
    request = urllib.request.Request(url, body, {"Accept": "text/html", "Content-Type": "application/json"})
    try:
        reply = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT)
    except urllib.error.HTTPError as error:
        reply = error
    with reply:
        return reply.status, reply.read().decode()


def bad_release(workflow, step, since):
    times = (it.isoformat().replace("+00:00", "Z") for it in (since, datetime.now(timezone.utc)))
    return ["session", "repair", "--app", workflow, "--step", step, "--since", next(times), "--until", next(times)]


def start_of(handle):
    """A time just before the session has started, on the cluster's clock."""
    return handle.status().started - timedelta(milliseconds=1)


@pytest.mark.parametrize(("decision", "expected"), [("--keep", "old"), ("--ask-again", "new")])
def test_an_answer_during_the_pause_needs_a_decision(cluster, admin, decision, expected):
    handle = admin.start(offer)
    mailed(handle, 1)
    asks(handle, "approve")
    handle.repair("quote", result=900)
    assert "may still count for a later wait: `approve` of `offer`" in pause(handle)
    handle.send("note", "unrelated")
    handle.send("approve", "old")
    with pytest.raises(InvalidRequest, match="`--keep approve`.*`--ask-again approve`") as refusal:
        handle.resume()
    assert "note" not in str(refusal.value)
    cluster.cli("session", "resume", handle.id, decision, "approve", "--confirm", "mail")
    mailed(handle, 2)
    if expected == "new":
        handle.send("approve", "new", question=asks(handle, "approve").number)
    assert handle.result(TIMEOUT) == [900, expected, "unrelated"]


def test_another_signal_does_not_hold_up_the_resume(admin):
    handle = admin.start(offer)
    mailed(handle, 1)
    handle.repair("quote", result=900)
    pause(handle)
    handle.send("note", "unrelated")
    handle.resume(confirm=["mail"])
    handle.send("approve", "new")
    assert handle.result(TIMEOUT) == [900, "new", "unrelated"]


@pytest.mark.parametrize("is_in_mail", [True, False], ids=["mail", "prompt"])
def test_the_url_of_a_changed_question_is_withdrawn(admin, is_in_mail):
    handle = admin.start(page, is_in_mail)
    old = mailed(handle, 1)
    handle.repair("quote", result=900, confirm=["mail"])
    assert "`--ask-again callback`" in pause(handle)
    with pytest.raises(InvalidRequest, match="the URL of a callback"):
        handle.resume()
    assert visit(old, "old")[0] == 202
    handle.resume(ask_again=["callback"])
    assert visit(old, "old")[0] == 404
    assert visit(mailed(handle, 2), "new")[0] in (200, 202)
    assert handle.result(TIMEOUT) == [900, "new"]
    assert "This link was withdrawn" in visit(old)[1]


@pytest.mark.parametrize("is_in_advance", [True, False], ids=["repair", "resume"])
def test_a_kept_url_answers_the_changed_question(admin, is_in_advance):
    handle = admin.start(page, False)
    url = mailed(handle, 1)
    handle.repair("quote", result=900, keep=["callback"] * is_in_advance)
    if not is_in_advance:
        pause(handle)
        handle.resume(keep=["callback"])
    until(lambda: "Pay 900?" in visit(url)[1])
    visit(url, "yes")
    assert (handle.result(TIMEOUT), len(URLS[handle.id])) == ([900, "yes"], 1)


@pytest.mark.parametrize("is_replaced", [False, True], ids=["kept", "replaced"])
def test_the_url_in_a_mail_that_is_sent_again_unchanged_needs_a_decision(admin, is_replaced):
    handle = admin.start(page, True)
    url = mailed(handle, 1)
    handle.repair("mail", confirm=["mail"])
    assert "reuse the URL" in pause(handle)
    with pytest.raises(InvalidRequest, match="--keep callback"):
        handle.resume()
    handle.resume(**{"ask_again" if is_replaced else "keep": ["callback"]})
    assert (mailed(handle, 2) != url) == is_replaced
    visit(URLS[handle.id][-1], "yes")
    assert handle.result(TIMEOUT) == [100, "yes"]


def test_a_changed_step_without_the_url_of_a_published_callback_needs_no_decision(admin):
    handle = admin.start(parcel)
    until(lambda: CALLS[handle.id] == ["label 100"] and handle.status().status == "waiting")
    url = handle.query()
    handle.repair("quote", result=900)
    until(lambda: "label 900" in CALLS[handle.id] or handle.status().status == "paused")
    assert CALLS[handle.id] == ["label 100", "void", "label 900"], handle.status().reason
    visit(url, "delivered")
    assert handle.result(TIMEOUT) == [900, "delivered"]


def test_one_command_repairs_a_family_and_the_link_in_its_changed_mail_is_replaced(cluster, admin):
    handle = admin.start(app)
    old = mailed(handle, 1)
    PRICES[handle.id] = 450
    command = bad_release(app.name, "quote", start_of(handle))
    assert cluster.json(*command, "--role", "jury")["unmatched"] == "role"
    assert cluster.json(*command, "--role", "chair")["unmatched"] == "step"
    report = cluster.json(*command, "--role", "judge")
    assert [(it["revision"], it["sessions"]) for it in report["revisions"]] == [(1, [handle.id])]
    pause(handle)
    handle.resume(confirm=["mail"])
    new = mailed(handle, 2)
    assert "This link was withdrawn" in visit(old)[1]

    handle.repair("quote", role="judge[1]", result=50)
    assert "`--ask-again callback`" in pause(handle)
    assert visit(new, {"label": "approve"})[0] == 200
    with pytest.raises(InvalidRequest, match="`--keep approve`"):
        handle.resume()
    handle.resume(ask_again=["callback"], confirm=["mail"])
    newest = mailed(handle, 3)
    asks(handle, "ask", "order")
    assert [visit(url, {"label": "approve"})[0] for url in (new, newest)] == [404, 200]
    assert (handle.result(TIMEOUT), CALLS[handle.id]) == (500, ["mail 200", "mail 900", "mail 500"])


def test_one_signal_is_asked_for_again_by_its_number(admin):
    handle = admin.start(reports)
    for value in "right", "wrong":
        handle.send("report", value)
    asks(handle, "end", [100, "right", "wrong"])
    with pytest.raises(InvalidRequest, match='number 1 "right", number 2 "wrong"'):
        handle.repair("quote", result=900)
    handle.repair("quote", result=900, keep=["report"], ask_again=[2])
    asks(handle, "report")
    handle.send("report", "corrected")
    asks(handle, "end", [900, "right", "corrected"])
    handle.terminate()


def test_a_child_gets_a_result_or_runs_again(cluster, admin):
    asks(handle := admin.start(purchase), "end", 200)
    name = f"{app.name}.estimate"
    with pytest.raises(InvalidRequest):
        handle.repair(name, result="cheap")
    *children, charged = handle.repair(name, result=1, dry_run=True).steps
    # The plan has the children in the order in which they have ended.
    assert [it.fate for it in sorted(children, key=lambda it: it.key)] == ["unchanged", "supplied"]
    assert charged.fate == "compensated"
    handle.repair(name, result=1)
    asks(handle, "end", 101)
    PRICES[handle.id] = 7
    with pytest.raises(InvalidRequest, match=f"--confirm {name}"):
        handle.repair(name)
    command = bad_release(f"{app.name}.purchase", name, start_of(handle))
    assert [it["outcome"] for it in cluster.json(*command, "--confirm", name, "--dry-run")["groups"]] == ["repaired"]
    handle.repair(name, confirm=[name])
    asks(handle, "end", 107)
    assert CALLS[handle.id] == ["charge 200", "refund 200", "charge 101", "refund 101", "charge 107"]
    assert (len(list(admin.list(labels={"parent": handle.id}))), handle.status().orphaned_steps) == (3, [])
    handle.terminate()


def test_a_bad_release_of_a_step_leaves_a_child_whose_key_has_its_name(cluster, admin):
    asks(handle := admin.start(inquiry), "end", 100)
    report = cluster.json(*bad_release(app.name, "quote", start_of(handle)), "--dry-run")
    assert all(handle.id not in it["sessions"] for it in report["groups"])
    assert handle.id in [it["session"] for it in report["parents"]]
    handle.terminate()


def test_a_bad_release_says_how_to_continue_the_sessions_that_pause(cluster, admin):
    mailed(handle := admin.start(offer), 1)
    PRICES[handle.id] = 900
    command = bad_release(f"{app.name}.offer", "quote", start_of(handle))
    assert "`--confirm NAME`" in cluster.cli(*command, "--dry-run").stdout
    [listing] = re.findall(r"`rekindle (session .+?)`", cluster.cli(*command).stdout)
    [resume] = re.findall(r"`rekindle (session resume .+?)`", pause(handle))
    assert handle.id in cluster.cli(*shlex.split(listing)).stdout
    cluster.cli(*shlex.split(resume))
    mailed(handle, 2)
    handle.terminate()


def test_a_bad_release_prints_the_command_for_the_parent_of_finished_children(cluster, admin):
    asks(handle := admin.start(purchase), "end", 200)
    PRICES[handle.id] = 7
    command = bad_release(f"{app.name}.estimate", "quote", start_of(handle))
    [parent] = cluster.json(*command)["parents"]
    assert parent["command"] in cluster.cli(*command).stdout
    plan = cluster.cli(*shlex.split(parent["command"])[1:]).stdout
    assert plan.count("stays in effect, as confirmed") == 2 and "first pauses" not in plan
    asks(handle, "end", 14)
    assert cluster.json(*command)["parents"] == []
    handle.terminate()


def release(cluster, directory, name, tax, first="pass"):
    (file := directory / uuid.uuid4().hex / "app.py").parent.mkdir()
    file.write_text(MONTHLY.format(name=name, tax=tax, first=first))
    cluster.deploy(file)


def test_a_bad_release_prints_the_command_that_upgrades_the_new_runs(cluster, admin, tmp_path):
    release(cluster, tmp_path, "forgotten", 99)
    asks(handle := admin.start("forgotten"), "end", 99)
    release(cluster, tmp_path, "forgotten", 10)
    command = bad_release("forgotten", "tax", start_of(handle))
    assert "would run again on revision 1" in cluster.cli(*command, "--dry-run").stdout
    done = cluster.cli(*command)
    assert "revision 2 is newer" in done.stderr
    assert cluster.json(*command, "--upgrade")["unmatched"] == "time"
    cluster.cli(*shlex.split(done.stderr.split("`")[-2])[1:])
    asks(handle, "end", 10)


def test_an_upgrade_reaches_the_fix_of_another_service(cluster):
    name = f"services-{uuid.uuid4().hex}"
    text = "global protocol Tax(role shop, role office) { tax(int) from office to shop; done() from shop to office; }"

    async def shop(ctx):
        await ctx.signal("end", about=(await ctx.receive("office")).payload)
        await ctx.send("office", "done")

    def office(cents):
        async def run(ctx):
            await ctx.send("shop", "tax", await ctx.step("tax", lambda: cents, idempotent=True))
            await ctx.receive("shop")

        return run

    def serve(role, function, version):
        service = rekindle.App(name, protocol=rekindle.Protocol(text))
        service.role(role)(function)
        return service.serve(endpoints=cluster.endpoints, version=version, roles=[role])

    with serve("shop", shop, "1") as client, serve("office", office(99), "bad"):
        asks(handle := client.start(name), "end", 99)
        with serve("office", office(10), "fixed"):
            command = [*bad_release(name, "tax", start_of(handle)), "--confirm", "tax"]
            until(lambda: "version fixed is newer than version bad" in cluster.cli(*command, "--dry-run").stderr)
            assert "on version fixed" in cluster.cli(*command, "--upgrade").stdout
            asks(handle, "end", 10)
            handle.terminate()


@pytest.mark.parametrize("is_replayable", [True, False])
def test_a_kept_round_outlasts_a_release_if_its_trial_passes(cluster, admin, tmp_path, is_replayable):
    name = f"released-{is_replayable}".lower()
    release(cluster, tmp_path, name, 99)
    asks(handle := admin.start(name), "end", 99)
    until(lambda: handle.status() == "waiting")
    release(cluster, tmp_path, name, 10, "pass" if is_replayable else "raise KeyError('no first round')")
    handle.upgrade()
    if is_replayable:
        handle.repair("tax")
    else:
        with pytest.raises(InvalidRequest, match="cannot replay the kept round.*no first round"):
            handle.repair("tax")
    asks(handle, "end", 10 if is_replayable else 99)


def test_a_running_step_is_in_the_plan_and_is_not_shown_as_interrupted(cluster, admin):
    def outcomes():
        entries = cluster.json("session", "show", handle.id, "--steps")["timeline"]["entries"]
        return [it["outcome"] for it in entries if it["name"] == "ship"]

    handle = admin.start(delivery)
    until(lambda: CALLS[handle.id] and outcomes())
    assert [(it.name, it.fate) for it in handle.repair("quote", result=900, dry_run=True).steps][1:] == [("ship", "uncompensated")]
    handle.repair("quote", result=900, confirm=["ship"])
    assert outcomes() == ["running"]
    GATES[handle.id].set()
    assert (handle.result(TIMEOUT), CALLS[handle.id]) == (900, ["ship 100", "ship 900"])


def test_filters_select_the_sessions_to_resolve(cluster, admin):
    group = uuid.uuid4().hex
    handles = [admin.start(offer, labels={"group": group}) for _ in range(2)]
    for handle in handles:
        mailed(handle, 1)
        handle.repair("quote", result=900)
        pause(handle)
        handle.terminate()
    command = ["session", "resolve", "--label", f"group={group}", "--reason", "sent a correction"]
    assert "filters such as --app" in cluster.cli("session", "resolve", "--reason", "none", status=2).stderr
    assert cluster.json(*command, "--step", "charge")["matched"] == 0
    assert cluster.json(*command, "--dry-run")["matched"] == 2
    assert cluster.json(*command, "--step", "mail")["matched"] == 2
    assert [it.status().orphaned_steps for it in handles] == [[], []]
