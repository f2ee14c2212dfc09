"""Workflows without a protocol, and the signals, requests and callbacks with which clients talk to them."""

import asyncio
import contextlib
import json
import secrets
import sys
import urllib.error
import urllib.request

import pytest
from helpers import APPS

import rekindle
from rekindle.codecs.plain import JsonText
from rekindle.loader import load
from rekindle.testing import Deadlock, Send, run, simulate
from tools.cluster import TIMEOUT, Dev, cli, until

FILE = APPS / "workflows" / "store.py"
app = load(str(FILE))
store = sys.modules["store"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    secret = tmp_path_factory.mktemp("workflows") / "secret"
    secret.touch(mode=0o600)
    secret.write_text(secrets.token_hex(32))
    with Dev(FILE, REKINDLE_SECRET_FILE=str(secret)) as running:
        running.secret = secret
        yield running


@pytest.fixture(scope="module")
def client(cluster):
    with cluster.client(secret_file=cluster.secret) as connected:
        yield connected


def http(url, body=None, **headers):
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers)
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
    except urllib.error.HTTPError as error:
        response = error
    with contextlib.closing(response):
        return response.status, json.loads(response.read() or "null")


def question(handle, payload=None):
    return until(lambda: [it for it in handle.status().questions if it.payload == payload])[0]


def test_a_workflow_survives_a_crash_at_every_event():
    report = simulate(store.etl, "abc", signals={"approve": True}, crash="everywhere")
    assert (report.result, report.published, report.labels) == (store.Total(3), [{"rows": 3}], {"source": "abc"})
    assert report.crashes >= 4


def test_a_signal_times_out_and_a_late_one_does_not_count():
    report = simulate(store.etl, "abc", signals=[Send("approve", True, after="25h")], crash="everywhere")
    assert (report.result, report.elapsed.days) == (store.Total(0), 1)


def test_a_signal_of_the_wrong_type_pauses_a_test():
    with pytest.raises(rekindle.SessionPaused, match="the signal `approve` has the wrong type"):
        run(store.etl, "abc", signals=[Send("approve", "yes", after="23h")])


def test_an_entity_replies_and_checkpoints_between_cancelled_waits():
    signals = [("add", "tea"), Send("add", 1, "1s"), Send("add", "jam", "2s"), Send("checkout", after="3s")]
    report = simulate(store.cart, signals=signals, crash="everywhere")
    assert (report.result, report.replies) == (["tea", "jam"], [1, 2])
    assert report.events["cart"].count("saved a checkpoint") == 3


def test_a_cancelled_wait_loses_no_signal():
    racing = rekindle.App("racing")

    @racing.workflow
    async def both(ctx):
        waits = [asyncio.create_task(ctx.signal(name)) for name in "ab"]
        await waits[0]
        waits[1].cancel()
        return [waits[0].result(), await ctx.signal("b"), await ctx.signal("b")]

    assert run(racing, signals=[("a", 1), ("b", 2), ("b", 3)], crash="everywhere") == [1, 2, 3]


def test_a_test_runs_children_and_answers_callbacks():
    assert run(store.parent, crash="everywhere", steps={store.pid: lambda: 1}) == [1, 1, "pong"]
    assert run(store.webhook, False, signals={"callback": {"rows": 2}, "finish": None}) == store.Total(2)
    with pytest.raises(Deadlock, match="workflow `refunds` waits for the signal `approve`"):
        run(store.refunds, [1])


def test_mistakes_in_declarations_are_named():
    with pytest.raises(rekindle.AppError, match=r"several workflows\nhint: name one of `store.etl`, `store.where`"):
        run(app)
    other = rekindle.App("other")
    with pytest.raises(rekindle.AppError, match="has no option `retry`; its options are timeout"):
        other.workflow(retry=3)(store.where)
    with pytest.raises(rekindle.AppError, match="workflow `<lambda>`|not a workflow name"):
        other.workflow(lambda ctx: None)
    assert not other.workflows


def test_a_diagnostic_points_into_the_python_file(tmp_path):
    file = tmp_path / "inline.py"
    text = "global protocol P(role a, role b) { go() from a to c; }"
    lines = ["import rekindle", "", f'app = rekindle.App("inline", protocol=rekindle.Protocol("{text}"))']
    file.write_text("\n".join([*lines, "@app.role()", "async def a(ctx): ...", 'app.external("b")']))
    assert f"inline.py:3:{lines[2].index('c;') + 1}" in cli("run", file, status=1).stderr


def test_run_answers_from_flags_and_from_standard_input():
    flags = ["--workflow", "refunds", "--input", "[1, 2, 3]", "--signal", "approve=7", "--signal", "approve=true"]
    assert json.loads(cli("run", FILE, *flags, stdin="maybe\nno\ny\n").stdout) == [1, 3]


def test_progress_signals_and_labels(cluster, client):
    handle = client.start(store.etl, "rows.csv", id="etl-1")
    assert handle.query(wait=TIMEOUT) == {"rows": 8}
    until(lambda: handle.status() == "waiting")
    assert cluster.cli("session", "query", "etl-1").stdout == '{"rows":8}\n'
    assert [it.id for it in client.list(store.etl, labels={"source": "rows.csv"})] == ["etl-1"]
    with pytest.raises(rekindle.InvalidRequest, match="`approve` has the wrong type"):
        handle.send("approve", "yes")
    handle.send("approve", True)
    assert handle.result(TIMEOUT) == store.Total(8)
    assert (handle.query(), handle.status().workflow) == ({"rows": 8}, "etl")
    assert not list(client.list("store.where", labels={"source": "rows.csv"}))


def test_workflows_share_a_worker_and_call_each_other(client):
    own, child, pong = client.start("store.parent").result(TIMEOUT)
    assert (own, pong) == (child, "pong")


def test_an_unknown_workflow_lists_the_known_ones(client):
    for name in ("store.elt", "store"):
        with pytest.raises(rekindle.UnknownWorkflow, match="`store.cart`, `store.etl`"):
            client.start(name)
    client.start(store.where, id="taken").result(TIMEOUT)
    with pytest.raises(rekindle.SessionExists):
        client.start(store.parent, id="taken")


def test_a_known_id_with_another_input_is_a_conflict(cluster, client, tmp_path):
    def start(text, **options):
        return client.start(store.etl, JsonText(text), id="known", **options)

    assert start('{"a": [1, 0.5, "\\u00e9"], "b": 12345678901234567890123}', delay="1h").created
    assert not start('{"b":12345678901234567890123,"a":[1.0,5e-1,"é"]}').created
    for other in ('{"a":[1,0.5,"é"],"b":12345678901234567890124}', '{"a":[0.5,1,"é"],"b":12345678901234567890123}', "null"):
        with pytest.raises(rekindle.InputMismatch, match="exists with another input") as conflict:
            start(other)
        assert conflict.value.session.status().status == "delayed"
        assert not start(other, reuse="existing").created
    with pytest.raises(rekindle.InputMismatch):
        start("5", signal=("approve", True))
    assert not client.start(store.etl, id="known", signal=("approve", False)).created
    entries = cluster.json("session", "show", "known", "--steps")["timeline"]["entries"]
    assert [entry["name"] for entry in entries if entry["kind"] == "signal"] == ["approve"]

    async def start_async():
        async with rekindle.AsyncClient(cluster.endpoints, secret_file=cluster.secret) as other:
            with pytest.raises(rekindle.InputMismatch) as conflict:
                await other.start(store.etl, "5", id="known")
            return (await conflict.value.session.status()).id

    assert asyncio.run(start_async()) == "known"
    command = ["session", "start", "--app", "store.etl", "--session", "known", "--input", "5"]
    assert "exists with another input" in cluster.run(*command).stderr
    cluster.cli(*command, "--reuse", "existing")
    cluster.cli("cluster", "token", "create", "starter", tmp_path / "token", "--permission", "operate")
    token = f"Bearer {(tmp_path / 'token').read_text().strip()}"
    url = f"{cluster.web}/api/v1/apps/store.etl/sessions"
    status, error = http(url, {"id": "known", "input": 5}, Authorization=token)
    assert (status, error["code"], error["session"]["id"]) == (409, "INPUT_MISMATCH", "known")
    assert http(url, {"id": "known", "input": 5, "reuse": "existing"}, Authorization=token)[0] == 200
    client.session("known").terminate()


def test_a_token_without_values_cannot_test_guesses_of_an_input(cluster, client, tmp_path):
    cluster.cli("cluster", "token", "create", "blind", tmp_path / "token", "--permission", "operate", "--no-values")
    with cluster.client(token_file=tmp_path / "token") as blind:
        assert blind.start(store.etl, "secret.csv", id="guessed", delay="1h").created
        for guess in ("secret.csv", "other.csv"):
            with pytest.raises(rekindle.InputMismatch):
                blind.start(store.etl, guess, id="guessed")
    client.session("guessed").terminate()


def test_a_double_click_does_not_approve_the_next_refund(cluster, client):
    handle = client.start(store.refunds, [10, 9000], id="refunds")
    first = question(handle, 10)
    assert f"--question {first.number} approve" in cluster.cli("session", "show", "refunds").stdout
    handle.send("approve", True, question=first)
    second = question(handle, 9000)
    with pytest.raises(rekindle.StaleQuestion):
        handle.send("approve", True, question=first)
    with pytest.raises(rekindle.InvalidRequest, match=f"question {second.number} is open"):
        handle.send("approve", True)
    cluster.cli("session", "signal", "refunds", "--question", second.number, "approve", "false")
    assert handle.result(TIMEOUT) == [10]


def test_an_entity_is_started_or_signalled_and_replies_once(cluster, client):
    cart = client.start(store.cart, id="cart", signal=("add", "tea"))
    assert cart.created and not client.start(store.cart, id="cart", signal=("add", "jam")).created
    assert [cart.request("add", "rye", idempotency_key="k", timeout=TIMEOUT) for _ in range(2)] == [3, 3]
    with pytest.raises(rekindle.InvalidRequest, match="`add` has the wrong type"):
        cart.request("add", 5, timeout=TIMEOUT)
    assert cluster.cli("session", "request", "cart", "add", '"oil"').stdout == "4\n"
    cart.send("checkout")
    assert cart.result(TIMEOUT) == ["tea", "jam", "rye", "oil"]
    assert cart.request("add", "rye", idempotency_key="k") == 3
    with pytest.raises(rekindle.SessionEnded):
        client.start(store.cart, id="cart", signal=("add", "fig"))
    assert client.start(store.cart, id="cart", signal="checkout", reuse="finished").result(TIMEOUT) == []


def test_the_http_api_talks_to_a_session(cluster, tmp_path):
    cluster.cli("cluster", "token", "create", "web", tmp_path / "token", "--permission", "operate", "--sessions", "web/")
    token = (tmp_path / "token").read_text().strip()

    def call(path, body=None):
        return http(f"{cluster.web}/api/v1/{path}", body, Authorization=f"Bearer {token}")

    start = {"id": "web/cart", "signal": {"name": "add", "payload": "tea"}, "reuse": "finished"}
    assert call("apps/store.cart/sessions", start)[0] == 201
    wait = f"wait_ms={TIMEOUT}000"
    assert call(f"sessions/web%2Fcart/request?{wait}", {"name": "add", "payload": "jam"}) == (200, {"payload": 2})
    assert call("sessions/web%2Fcart/query?wait_ms=0") == (200, {"role": "cart", "published": False, "payload": None})
    assert call("sessions/web%2Fcart/send", {"name": "checkout"})[0] == 200
    assert call(f"sessions/web%2Fcart/result?{wait}")[1]["result"] == ["tea", "jam"]
    assert call("sessions/cart/send", {"name": "checkout"})[0] == 403


def test_a_callback_needs_no_token_and_counts_once(client):
    handle = client.start(store.webhook, False, id="hook/1")
    url = until(handle.query)
    assert http(url[:-4] + "forged", {"rows": 1})[1]["code"] == "UNKNOWN_CALLBACK"
    assert http(url, {"rows": 2}) == (204, None)
    assert http(url, {"rows": 3})[0] == 404
    until(lambda: (info := handle.status()) == "waiting" and any(it.label == "finish" for it in info.questions))
    assert http(url, {"rows": 4})[0] == 404
    handle.send("finish")
    assert handle.result(TIMEOUT) == store.Total(2)
    assert client.start(store.webhook, True, signal="finish").result(TIMEOUT) == store.Total(7)
