"""Signals that race with a return, steps that outlive a cancellation, deadlocked parents, and real callback senders."""

import contextlib
import hmac
import os
import random
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, Dev, until

CALLS = int(os.environ.get("RACING_CALLS", "40"))
SENDERS = 4
FORM = "application/x-www-form-urlencoded"


@pytest.fixture(scope="module")
def cluster():
    with Dev(APPS / "edges" / "edges.py") as running:
        yield running


def http(url, body=None, kind="application/json", **headers):
    request = urllib.request.Request(url, body, {"Content-Type": kind, **headers})
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
    except urllib.error.HTTPError as error:
        response = error
    with contextlib.closing(response):
        return response.status, response.read().decode()


@pytest.mark.parametrize("workflow", ["inbox", "racing"])
def test_each_start_or_signal_is_handled_once_and_in_order(client, tmp_path, workflow):
    def send(sender):
        path, pauses = tmp_path / str(sender), random.Random(sender)
        path.touch()
        options = {"id": f"{workflow}-{sender}", "reuse": "finished"}
        for event in range(CALLS // SENDERS):
            began = time.monotonic()
            handle = client.start(f"edges.{workflow}", str(path), signal=("event", event), **options)
            while path.read_text().count("\n") <= event:
                assert time.monotonic() < began + TIMEOUT, f"event {event} is lost"
                time.sleep(0.002)
            # The next call comes at about the time of the return, however fast the machine is.
            time.sleep(pauses.uniform(0, min(0.2, time.monotonic() - began)))
        handle.result(TIMEOUT)
        return list(map(int, path.read_text().split()))

    client.start("edges.nested", None).result(TIMEOUT)
    with ThreadPoolExecutor(SENDERS) as pool:
        assert list(pool.map(send, range(SENDERS))) == [list(range(CALLS // SENDERS))] * SENDERS
    print(sum("@" in it.id for it in client.list(app=f"edges.{workflow}")), "sessions had a successor")


def test_unread_signals_start_the_next_sessions_and_the_earlier_results_stay(client, tmp_path):
    for event in (1, 2, 3):
        handle = client.start("edges.once", str(tmp_path), id="once", signal=("event", event), reuse="finished")
    (tmp_path / "release").touch()
    assert handle.result(TIMEOUT) == 3
    sessions = [it for it in client.list(app="edges.once") if it.id.startswith("once")]
    assert [client.session(it.id).result(TIMEOUT) for it in sessions] == [3, 2, 1]


def test_an_id_runs_once_unless_the_call_reuses_it(client, tmp_path):
    for event in (1, 2):
        handle = client.start("edges.once", str(tmp_path), id="only-once", signal=("event", event))
    (tmp_path / "release").touch()
    assert handle.result(TIMEOUT) == 1
    assert "before it received 1 of its signals" in repr(list(handle.logs()))


RETIRING = """
import rekindle

app = rekindle.App("retiring")

@app.workflow
async def {}(ctx):
    event = await ctx.signal("event", int)
    if event == 1:
        await ctx.signal("go")
    return event
"""


@pytest.mark.parametrize("change", ["rename", "delete"])
def test_unread_signals_outlast_their_workflow(cluster, client, tmp_path, change):
    (source := tmp_path / "retiring.py").write_text(RETIRING.format("entity"))
    cluster.deploy(source)
    for event in (1, 2, 3):
        handle = client.start("retiring.entity", id=change, signal=("event", event), reuse="finished")
    source.write_text(RETIRING.format("renamed"))
    cluster.deploy(source) if change == "rename" else cluster.cli("app", "delete", "retiring")
    handle.send("go")
    assert handle.result(TIMEOUT) == 3


def test_a_thread_keeps_its_permit_after_a_timeout(client, tmp_path):
    (later := tmp_path / "later").mkdir()
    (later / "release").touch()
    old = client.start("edges.hasty", str(tmp_path))
    try:
        until(lambda: old.status().questions)
        new = client.start("edges.load", str(later))
        for _ in range(3):
            client.start("edges.nested", None).result(TIMEOUT)
        assert not (later / "began").exists()
    finally:
        (tmp_path / "release").touch()
    assert new.result(TIMEOUT) is None


@pytest.mark.parametrize("workflow", ["persistent", pytest.param("relapsing", marks=pytest.mark.slow)])
def test_a_thread_that_hangs_does_not_keep_the_permit_from_its_own_session(client, tmp_path, workflow):
    try:
        assert client.start(f"edges.{workflow}", str(tmp_path)).result(TIMEOUT) == 2
    finally:
        (tmp_path / "release").touch()


@pytest.mark.parametrize("end", ["cancelled", "failed"])
def test_a_thread_keeps_the_key_and_the_permit_of_its_stopped_session(client, tmp_path, end):
    (later := tmp_path / "later").mkdir()
    (later / "release").touch()
    old = client.start("edges.load", str(tmp_path), key="k")
    until((tmp_path / "began").exists)
    same_key, same_limit = (client.start("edges.load", str(later), key=key) for key in ("k", "other"))
    try:
        old.cancel() if end == "cancelled" else old.send("fail")
        until(lambda: old.status() == end and (tmp_path / "told").exists())
        client.start("edges.nested", None).result(TIMEOUT)
        assert same_key.status() == "queued" and not (later / "began").exists()
    finally:
        (tmp_path / "release").touch()
    assert (same_key.result(TIMEOUT), same_limit.result(TIMEOUT)) == (None, None)


def test_a_thread_that_never_ends_frees_the_key_with_its_process(client, tmp_path):
    old, new = (client.start("edges.endless", directory, key="k") for directory in (str(tmp_path), None))
    until((tmp_path / "began").exists)
    old.cancel()
    assert new.result(TIMEOUT) is None


def test_a_step_learns_of_a_cancellation_at_once_and_cleanup_does_not(client, tmp_path):
    handle = client.start("edges.patient", str(tmp_path))
    until((tmp_path / "began").exists)
    assert not (tmp_path / "told").exists()
    handle.cancel()
    until((tmp_path / "told").exists)
    (tmp_path / "release").touch()
    until(lambda: handle.status() == "cancelled")
    assert handle.query() is False


def test_a_parent_that_holds_the_key_of_its_child_is_paused(client):
    handle = client.start("edges.nested", "k", key="k", signal="go")
    until(lambda: handle.status() == "paused")
    assert "deadlock" in handle.status().reason and "key `k`" in handle.status().reason
    handle.terminate()


def test_parents_are_paused_only_when_none_of_them_can_free_a_slot(client):
    first, second = (client.start("edges.nested", key) for key in "ab")
    first.send("go")
    until(lambda: list(client.list(labels={"parent": first.id})) and first.status() == "waiting")
    second.send("go")
    until(lambda: first.status() == "paused" and second.status() == "paused")
    assert "`max_concurrent` of workflow `nested`" in first.status().reason
    second.terminate()
    first.resume()
    assert first.result(TIMEOUT) is None


@pytest.mark.parametrize("is_web", [False, True])
def test_a_link_shows_a_page_and_only_its_button_answers(client, is_web):
    handle = client.start("edges.approval", is_web)
    url = until(handle.query)
    for _ in range(2):
        status, page = http(f"{url}?value=true")
        assert status == 200 and "Refund &lt;b&gt;5&lt;/b&gt;?" in page and 'value="false">No<' in page
    assert http(url[:-1])[0] == 404
    assert "Thank you" in http(f"{url}?confirm", b"value=false", FORM)[1]
    assert handle.result(TIMEOUT) is False
    assert ("Already answered" if is_web else "not valid") in http(f"{url}?confirm", b"value=true", FORM)[1]


def multipart(*parts):
    head = b"--x\r\nContent-Disposition: form-data; "
    return b"".join(head + name + b"\r\n\r\n" + value + b"\r\n" for name, value in parts) + b"--x--\r\n"


PARTS = [(b'name="cents"', b"5"), (b'name="payer"', "Zoë 1".encode()), (b'name="tags"', b"7")]
BODIES = {
    "json": ("application/json", '\ufeff{"cents": 5,\r\n"payer": "Zoë 1", "tags": ["7"]}'.encode()),
    "wide": ("application/json", '{"cents": 5, "payer": "Zoë 1", "tags": ["7"]}'.encode("utf-16")),
    "curl": (FORM, '{"cents": 5, "payer": "Zoë 1", "tags": ["7"]}'.encode()),
    "form": (FORM, b"cents=5&payer=Zo%C3%AB+1&tags%5B%5D=7"),
    "latin": (f"{FORM}; charset=ISO-8859-1", b"cents=5&payer=Zo%EB+1&tags=7"),
    "wrapped": (FORM, b'payload={"cents":5,"payer":"Zo%C3%AB+1","tags":["7"]}'),
    "multipart": ("multipart/form-data; boundary=x", multipart(*PARTS, (b'name="f"; filename="f"', b"\xff"))),
}


@pytest.mark.parametrize("sender", BODIES)
def test_a_wrong_body_leaves_the_url_open_and_a_redelivery_succeeds(client, sender):
    handle, (kind, body) = client.start("edges.payment", False), BODIES[sender]
    url = until(handle.query)
    assert [http(url, wrong, FORM)[0] for wrong in (b"", b"[]", b"cents=many", b"payer=%FF")] == [400] * 4
    handle.send("go")
    assert http(f"{url}?a=1", body, kind)[0] in (200, 202)
    assert list(handle.result(TIMEOUT)) == [{"cents": 5, "payer": "Zoë 1", "tags": ["7"]}, "a=1"]
    assert http(url, body, kind)[0] == 200


def test_only_a_signed_delivery_counts(cluster, client):
    def signed(body):
        return {"body": body, "X-Signature": hmac.new(b"key", body, "sha256").hexdigest()}

    handle = client.start("edges.payment", True)
    url = until(handle.query)
    assert http(url, b'{"cents": 1}')[0] == 202
    handle.send("go")
    # A role that is slow to judge leaves the sender with 202.
    until(lambda: "failed verification" in http(url, b'{"cents": 2}', **{"X-Signature": "0"})[1])
    until(lambda: http(url, **signed(b'{"cents": []}'))[0] == 400)
    good = signed(b'{ "cents":\n3 }')
    assert http(url, **good)[0] in (200, 202)
    assert handle.result(TIMEOUT)[0]["cents"] == 3
    assert good["X-Signature"] not in cluster.cli("session", "show", handle.id, "--steps").stdout


def test_a_script_answers_a_web_callback_without_a_signature():
    app = rekindle.App("scripted")

    @app.workflow
    async def hook(ctx):
        return await ctx.callback(int, verify=lambda request: False)

    assert rekindle.testing.run(hook, signals={"callback": 3}, crash="everywhere") == 3
