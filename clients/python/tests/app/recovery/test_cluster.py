"""Apps on a real cluster."""

import asyncio
import itertools
import shutil
import subprocess
import sys
from decimal import Decimal
from pathlib import Path

import pytest
from helpers import APPS

import rekindle
from tools.cluster import ROOT, TIMEOUT, Cluster, until

EXAMPLES = ROOT / "examples"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    cluster.environment["LEDGER"] = str(cluster.directory / "ledger.db")
    with cluster:
        cluster.deploy(APPS / "scenarios" / "scenarios.py")
        yield cluster


@pytest.fixture(scope="module")
def client(cluster):
    with cluster.client() as client:
        yield client


@pytest.fixture
def start(client, tmp_path):
    def start(scenario, value=None, app="scenarios", **options):
        return client.start(app, {"scenario": scenario, "directory": tmp_path, "value": value}, **options)

    return start


@pytest.fixture
def effects(tmp_path):
    (tmp_path / "effects").touch()
    return lambda: (tmp_path / "effects").read_text().splitlines()


@pytest.fixture
def deploy_variant(cluster, tmp_path):
    """Deploys the scenarios under another name and with changed text, and deletes the source."""

    def deploy(name, old, new):
        source = Path(shutil.copytree(APPS / "scenarios", tmp_path / "source")) / "scenarios.py"
        source.write_text(source.read_text().replace('App("scenarios"', f'App("{name}"').replace(old, new))
        cluster.deploy(source)
        shutil.rmtree(source.parent)

    return deploy


def reaches(handle, status):
    return until(lambda: (info := handle.status()).status == status and info)


def test_an_id_runs_once_and_its_history_is_kept(client, start, effects):
    handle = start("plain", "hello", id="Order_17.a:b", labels={"shop": "north"})
    assert handle.created and handle.result(TIMEOUT) == "hello"
    with pytest.raises(rekindle.InputMismatch) as conflict:
        start("plain", "other", id=handle.id)
    again = conflict.value.session
    assert not again.created and again.result(0) == "hello"
    assert effects() == ["hello"]
    info = client.session(handle.id).status()
    assert (info.status, info.input["value"], [step.name for step in info.steps]) == ("completed", "hello", ["effect"])
    assert [info.id for info in client.list(labels={"shop": "north"}, status="completed", since="1h")] == [handle.id]
    until(lambda: ("main", "info", "playing hello") in [(line.role, line.level, line.text) for line in handle.logs()])


def test_no_node_decodes_a_report_again_to_apply_it(cluster, start):
    before = {node: cluster.metrics(node) for node in (1, 2, 3)}
    start("plain").result(TIMEOUT)
    index = cluster.metrics(cluster.leader())["rekindle_applied_index"]
    until(lambda: all(cluster.metrics(node)["rekindle_applied_index"] >= index for node in before))
    decoded, applied = (
        [cluster.metrics(node)[name] - before[node][name] for node in before]
        for name in ("rekindle_apply_decodes_total", "rekindle_apply_seconds_count")
    )
    # A leader decodes the commands that it has made itself, such as the start.
    assert min(decoded) == 0 and max(decoded) < min(applied), (decoded, applied)


def test_rejections_are_typed(client, start):
    finished = start("plain")
    finished.result(TIMEOUT)
    for error, call in [
        (rekindle.UnknownApp, lambda: client.start("missing")),
        (rekindle.UnknownSession, client.session("missing").result),
        (rekindle.InvalidRequest, lambda: start("plain", id="x" * 300)),
        (rekindle.SessionEnded, lambda: finished.signal("person", "answer")),
    ]:
        with pytest.raises(error):
            call()


def test_an_input_that_does_not_decode_fails_once(client):
    with pytest.raises(rekindle.SessionFailed, match="field `directory` of Job is missing") as caught:
        client.start("scenarios", {"scenario": "plain"}).result(TIMEOUT)
    assert caught.value.session.recoveries == []


def test_arrays_travel_between_roles(start):
    assert start("arrays").result(TIMEOUT) == sum(range(6, (1 << 19) + 6))


def test_a_killed_worker_resumes_from_its_checkpoint(start, effects):
    handle = start("crashing_loop")
    seen, restored = handle.result(TIMEOUT)
    assert restored and list(handle.outputs("main")) == seen
    assert sorted(effects()) == [f"{number}{part}" for number in range(10) for part in "ab"]
    assert [recovery.restarted for recovery in handle.status().recoveries] == [["main"], ["main"]]


def test_races_replay_the_same_way_and_abandoned_timers_allow_checkpoints(start):
    handle = start("racing")
    assert handle.result(TIMEOUT, or_paused=True) is not None
    assert [sorted(names) for names in handle.outputs()] == [["a", "bb", "ccc"]] * 8
    assert all("transient" in recovery.cause for recovery in handle.status().recoveries)


@pytest.mark.parametrize(("fault", "reason"), [("label", "shout"), ("payload", "replay")])
def test_the_monitor_names_a_fault(start, fault, reason):
    handle = start("faulty", fault)
    assert reason in reaches(handle, "paused").reason
    handle.terminate()


@pytest.mark.parametrize(("moment", "expected"), [("step", ["started", "undone"]), ("backoff", ["started"])])
def test_cancel_lets_a_running_attempt_finish_and_starts_no_other(start, effects, tmp_path, moment, expected):
    handle = start("busy", moment)
    until(effects)
    handle.cancel()
    (tmp_path / "finish").touch()
    reaches(handle, "cancelled")
    assert effects() == expected


def test_pause_waits_for_a_running_step(start, effects, tmp_path):
    handle = start("busy")
    until(effects)
    handle.pause()
    (tmp_path / "finish").touch()
    reaches(handle, "paused")
    handle.resume()
    reaches(handle, "waiting")
    handle.terminate()
    assert effects() == ["started"]


@pytest.mark.parametrize("setting", ["hosting='process'", "durable_messages=True"])
@pytest.mark.slow
def test_other_settings_recover_too(start, deploy_variant, effects, setting):
    deploy_variant("varied", "max_restarts=2", setting)
    handle = start("crashing_loop", app="varied")
    assert handle.result(TIMEOUT, or_paused=True)[0] == list(handle.outputs())
    assert len(effects()) == 20


def test_interrupted_steps_recover_as_declared(start, effects):
    assert start("interrupted").result(TIMEOUT) == ["ran", "looked up asked", "OUTCOME_UNKNOWN"]
    assert [line.split()[0] for line in effects()] == ["again", "again", "asked", "bare"]
    assert len(set(effects())) == 3


def test_attempts_are_visible_and_their_streams_retracted(start, tmp_path):
    handle = start("retrying")
    events = list(itertools.islice(handle.stream("main"), 5))
    assert [(event.value, event.retracted) for event in events] == [("token", False), (None, True)] * 2 + [
        ("token", False)
    ]
    (tmp_path / "finish").touch()
    assert handle.result(TIMEOUT) == "done"
    step = handle.status().steps[0]
    assert (step.attempts, step.succeeded, step.errors) == (3, True, ["ConnectionError: try again"] * 2)


def test_a_timer_fires(start, effects):
    assert start("sleeping", 1.5).result(TIMEOUT)[0] >= 1.5
    assert effects() == ["before"]


def test_an_evicted_session_resumes_on_the_answer_to_its_question(start, effects):
    handle = start("question", {"amount": 5})
    (question,) = reaches(handle, "waiting").questions
    assert (question.role, question.label, question.payload, question.answers) == (
        "person",
        "ask",
        {"amount": 5},
        ["answer"],
    )
    with pytest.raises(TimeoutError):
        handle.result(0.05)
    with pytest.raises(rekindle.StaleQuestion):
        handle.signal("person", "answer", "no", question=question.number + 1)
    with pytest.raises(rekindle.InvalidRequest, match="allows: answer"):
        handle.signal("person", "shout")
    handle.signal("person", "answer", "yes", question=question)
    assert handle.result(TIMEOUT) == ["asked", 1, "yes"]
    assert effects() == ["asked"]


def test_an_early_signal_is_buffered(start):
    handle = start("question", delay="1s")
    handle.signal("person", "answer", "early")
    assert handle.result(TIMEOUT)[-1] == "early"


UNDONE = ["first", "second", "cleanup", "undo second", "undo first"]


@pytest.mark.parametrize("variant", [None, "crash"])
def test_cancel_runs_cleanup_and_compensations(start, effects, variant):
    handle = start("saga", variant)
    reaches(handle, "waiting")
    handle.cancel("changed my mind")
    with pytest.raises(rekindle.SessionCancelled, match="changed my mind"):
        handle.result(TIMEOUT)
    assert effects() == (UNDONE[:4] + UNDONE[3:] if variant else UNDONE)


def test_a_terminal_error_runs_compensations(start, effects):
    with pytest.raises(rekindle.SessionFailed, match="out of stock"):
        start("saga", "fail").result(TIMEOUT)
    assert effects() == ["first", "second", "undo second", "undo first"]


def test_a_timeout_undoes_what_was_done(start, effects):
    with pytest.raises(rekindle.SessionTimedOut):
        start("saga", timeout="1s").result(TIMEOUT)
    done = [line for line in effects() if line in ("first", "second")]
    assert [line for line in effects() if line.startswith("undo")] == [f"undo {name}" for name in reversed(done)]


def test_terminate_skips_compensations(start, effects):
    handle = start("saga")
    reaches(handle, "waiting")
    handle.terminate()
    with pytest.raises(rekindle.SessionTerminated):
        handle.result(TIMEOUT)
    assert effects() == ["first", "second"]


def test_a_failing_compensation_pauses_until_it_is_resumed(start, effects, tmp_path):
    handle = start("saga", "stubborn")
    reaches(handle, "waiting")
    handle.cancel()
    assert "cannot undo" in reaches(handle, "paused").reason
    (tmp_path / "repaired").touch()
    handle.resume()
    reaches(handle, "cancelled")
    assert effects() == UNDONE


def test_a_lasting_exception_pauses_until_it_is_resumed(start, effects, tmp_path):
    handle = start("broken")
    with pytest.raises(rekindle.SessionPaused, match="RuntimeError: a bug"):
        handle.result(TIMEOUT, or_paused=True)
    (tmp_path / "repaired").touch()
    handle.resume()
    assert handle.result(TIMEOUT) == "repaired"
    assert effects() == ["once"]


@pytest.mark.parametrize(("idempotent", "calls"), [(True, 3), (False, 1)])
def test_restarts_repeat_a_failed_step_if_it_is_idempotent_and_resume_always(
    start, effects, tmp_path, idempotent, calls
):
    handle = start("unreachable", idempotent)
    assert "FileNotFoundError" in reaches(handle, "paused").reason
    assert len(effects()) == calls
    (tmp_path / "repaired").touch()
    handle.resume()
    assert handle.result(TIMEOUT, or_paused=True) == "reached"
    assert len(effects()) == calls + 1


def test_cancel_compensates_as_far_as_a_diverged_replay_gets(start, effects):
    handle = start("diverging")
    assert "replay differs" in reaches(handle, "paused").reason
    handle.cancel()
    causes = [recovery.cause for recovery in reaches(handle, "cancelled").recoveries]
    assert effects() == ["early", "late", "undo early"]
    assert any("without compensating `late`" in cause for cause in causes)


def test_a_role_without_state_repeats_only_the_interrupted_round(start, deploy_variant, effects):
    deploy_variant("seldom", "checkpoint_every=3", 'checkpoint_every="1h"')
    start("stateless", app="seldom").result(TIMEOUT, or_paused=True)
    assert effects() == ["0", "1", "2", "3", "3"]


@pytest.mark.slow
def test_a_session_that_kills_its_process_is_isolated(start, tmp_path):
    handles = [start("crowd", number) for number in range(30)]
    culprit = start("crowd", "culprit")
    (tmp_path / "go").touch()
    assert [handle.result(TIMEOUT, or_paused=True) for handle in handles] == list(range(30))
    reaches(culprit, "paused")
    culprit.terminate()


def test_sessions_stay_on_their_revision_until_upgraded(start, deploy_variant):
    deploy_variant("revised", "", "")
    old, upgraded = start("question", app="revised"), start("question", app="revised")
    deploy_variant("revised", "VERSION = 1", "VERSION = 2")
    reaches(upgraded, "waiting")
    upgraded.upgrade()
    handles = [old, upgraded, start("question", app="revised")]
    for handle in handles:
        handle.signal("person", "answer")
    assert [handle.result(TIMEOUT)[1] for handle in handles] == [1, 2, 2]


def test_a_limit_queues_sessions_in_order(start, deploy_variant, effects):
    deploy_variant("limited", "max_restarts=2", "max_concurrent=1, max_queued=3")
    first = start("question", app="limited")
    reaches(first, "waiting")
    queued = [start("plain", name, app="limited") for name in "abc"]
    assert [handle.status().status for handle in queued] == ["queued"] * 3
    with pytest.raises(rekindle.QueueFull) as caught:
        start("plain", app="limited")
    assert caught.value.retry_after > 0
    first.signal("person", "answer")
    queued[-1].result(TIMEOUT)
    assert effects() == ["asked", "a", "b", "c"]


def test_a_schedule_starts_sessions(client, deploy_variant, tmp_path):
    job = {"scenario": "plain", "directory": str(tmp_path), "value": "tick"}
    deploy_variant("ticking", "app.external(", f"app.schedule('* * * * * *', input={job})\napp.external(")
    until(lambda: len(list(client.list("ticking", status="completed", page_size=1))) >= 2)
    deploy_variant("ticking", "", "")


@pytest.mark.slow
def test_more_waits_than_one_connection_carries(cluster, start):
    handle = start("question")

    async def wait_and_answer():
        async with rekindle.AsyncClient(cluster.endpoints, timeout=TIMEOUT) as client:
            session = client.session(handle.id)
            waits = [asyncio.create_task(session.result(TIMEOUT)) for _ in range(1100)]
            await session.status()
            await session.signal("person", "answer", "all")
            return await asyncio.gather(*waits)

    assert [result[-1] for result in asyncio.run(wait_and_answer())] == ["all"] * 1100


@pytest.mark.slow
def test_the_fastapi_example(cluster, monkeypatch):
    from fastapi.testclient import TestClient

    cluster.deploy(EXAMPLES / "fastapi-checkout" / "saga.py")
    monkeypatch.syspath_prepend(EXAMPLES / "fastapi-checkout")
    monkeypatch.setenv("REKINDLE_ENDPOINTS", ",".join(cluster.endpoints))
    monkeypatch.setenv("LEDGER", cluster.environment["LEDGER"])
    from api import api
    from services import actions

    with TestClient(api) as http:
        assert http.get("/orders/1").status_code == 404
        http.put("/orders/1", json={"item": "sofa", "amount": "900", "address": ""})
        until(lambda: http.get("/orders/1").json()["needs_review"])
        http.post("/orders/1/approve")
        until(lambda: http.get("/orders/1").json()["status"] == "failed")
        assert actions() == ["reserve", "charge", "refund", "release"]
        http.put("/orders/2", json={"item": "lamp", "amount": "40", "address": "1 Quay Street"})
        until(lambda: http.get("/orders/2/confirmation").json().get("tracking"))


@pytest.mark.slow
def test_the_llm_example(cluster, client):
    cluster.deploy(EXAMPLES / "llm-agent" / "agent.py")
    handle = client.start("agent", "How warm is Oslo?")
    assert handle.result(TIMEOUT) == "Oslo has 12 °C."
    assert "".join(event.value for event in handle.stream("assistant")) == "Let me check. Oslo has 12 °C."
    ask = [sys.executable, EXAMPLES / "llm-agent" / "ask.py", "How warm is Rome?"]
    assert "answer: Rome has 12" in subprocess.check_output(ask, env=cluster.environment, text=True)


def test_a_wait_survives_the_loss_of_the_leader(cluster, start):
    handle = start("question")

    async def wait_through_failover():
        async with rekindle.AsyncClient(cluster.endpoints, timeout=TIMEOUT) as client:
            session = client.session(handle.id)
            await session.status()
            wait = asyncio.create_task(session.result(TIMEOUT))
            leader = await asyncio.to_thread(cluster.leader)
            cluster.kill(leader)
            try:
                await session.signal("person", "answer", "later")
                return await wait
            finally:
                cluster.start_node(leader)

    assert asyncio.run(wait_through_failover())[-1] == "later"


def test_a_snapshot_restores_finished_and_waiting_sessions(cluster, start, effects, tmp_path):
    finished, waiting = start("plain", "kept"), start("question")
    finished.result(TIMEOUT)
    reaches(waiting, "waiting")
    cluster.cli("cluster", "snapshot", "save", tmp_path / "snapshot")
    before = effects()
    with Cluster(tmp_path, nodes=1, snapshot=tmp_path / "snapshot") as restored, restored.client() as client:
        assert not client.start("scenarios", id=finished.id, reuse="existing").created
        assert client.session(finished.id).result(TIMEOUT) == "kept"
        restored.resume_restored()
        client.session(waiting.id).signal("person", "answer", "restored")
        assert client.session(waiting.id).result(TIMEOUT) == ["asked", 1, "restored"]
    assert effects() == before


def test_the_checkout_example_with_tls_and_tokens(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES / "checkout")
    monkeypatch.setenv("REKINDLE_TLS_DIR", str(tmp_path / "tls" / "client"))
    import checkout

    order = checkout.Order(17, Decimal("9.90"))

    def client_with(name, *options):
        cluster.cli("cluster", "token", "create", name, f"{name}.token", *options)
        return cluster.client(token_file=tmp_path / f"{name}.token")

    with Cluster(tmp_path, nodes=1, secure=True) as cluster:
        cluster.deploy(checkout.__file__)
        with cluster.client(secret_file=tmp_path / "tls" / "secret") as owner:
            receipt = owner.start(checkout.app, order, id="other-1").result(TIMEOUT)
            assert (type(receipt), receipt.amount) == (checkout.Receipt, order.amount)

        with cluster.client() as anonymous:
            for call in (lambda: anonymous.start("checkout", order), anonymous.session("other-1").result):
                with pytest.raises(rekindle.Unauthenticated):
                    call()

        with client_with("reader") as reader:
            other = reader.session("other-1")
            assert other.result(TIMEOUT)["order"] == 17
            for call in (lambda: reader.start("checkout", order), lambda: other.signal("bank", "paid"), other.delete):
                with pytest.raises(rekindle.Forbidden):
                    call()

        with client_with("shop", "--permission", "operate", "--sessions", "shop-") as shop:
            assert shop.start("checkout", order, id="shop-1").result(TIMEOUT)["order"] == 17
            assert [info.id for info in shop.list()] == ["shop-1"]
            other = shop.session("other-1")
            feeds = [lambda feed=feed: list(feed()) for feed in (other.outputs, other.stream, other.logs)]
            for call in (
                lambda: shop.start("checkout", id="other-2"),
                other.status,
                other.result,
                other.delete,
                *feeds,
            ):
                with pytest.raises((rekindle.Forbidden, rekindle.UnknownSession)):
                    call()
