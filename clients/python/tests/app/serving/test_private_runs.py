"""Which process runs a session: calls of `app.run` beside each other and beside services, and the versions of services."""

import contextlib
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import pytest

import rekindle
from tools.cluster import TIMEOUT, until

PAY = "global protocol Pay(role shop, role bank) { pay() from shop to bank; paid(str) from bank to shop; }"


@pytest.fixture
def name(cluster, monkeypatch):
    monkeypatch.setenv("REKINDLE_ENDPOINTS", ",".join(cluster.endpoints))
    return f"app-{uuid.uuid4().hex[:8]}"


def shop(name, *workflows, **options):
    """Each workflow returns the `state` of the process in which it ends."""
    app = rekindle.App(name, evict_after=0.05, **options)
    for workflow in workflows:

        @app.workflow(workflow)
        async def flow(ctx, action=""):
            if action == "wait":
                await ctx.signal("go")
            elif action:
                return [await ctx.call(f"{name}.{action}", ""), ctx.loaded]
            return ctx.loaded

    return app


def abandon(app, id, **options):
    """Presses Ctrl-C while the session waits, and then sends its signal."""

    def interrupt(handle, **_):
        until(lambda: handle.status().status == "waiting")
        raise KeyboardInterrupt

    with mock.patch.object(rekindle.Handle, "result", interrupt), pytest.raises(KeyboardInterrupt):
        app.run("order", "wait", id=id, **options)
    with rekindle.Client() as client:
        client.session(id).send("go")


def test_concurrent_runs_keep_their_sessions_and_children(name):
    app = shop(name, "order")
    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda state: app.run("order", "order", state=state), range(8)))
    assert results == [[state, state] for state in range(8)]


@pytest.mark.parametrize("version", [None, pytest.param("2", marks=pytest.mark.slow)])
def test_an_abandoned_session_continues_only_under_its_id_or_in_a_service(name, caplog, version):
    app = shop(name, "order")
    for id in (name, f"{name}-2"):
        abandon(app, id)
    assert app.run("order", state="other") == "other"
    assert f"unfinished sessions (2): `{name}`" in caplog.text
    assert app.run("order", "wait", id=name, state="again", version=version) == "again"
    with app.serve(state="service", version=version) as client:
        assert client.session(f"{name}-2").result(TIMEOUT) == "service"


def test_a_run_continues_the_abandoned_session_that_holds_its_key(name, client):
    app = shop(name, "order", max_concurrent_per_key=1)
    abandon(app, name, key="ann")
    assert app.run("order", key="ann", state="next") == client.session(name).result(TIMEOUT) == "next"


@pytest.mark.parametrize("is_served", [False, True])
def test_a_run_says_what_it_waits_for_and_serves_clients_only_without_a_service(name, client, caplog, is_served):
    service = shop(name, "order").serve(state="service") if is_served else contextlib.nullcontext()
    with service, ThreadPoolExecutor() as pool:
        script = shop(name, "order", "backfill")
        run = pool.submit(script.run, "backfill", "wait", id=name, state="script", timeout=TIMEOUT)
        until(lambda: f"session `{name}` waits for signal `go`" in caplog.text)
        orders = [client.start(f"{name}.order") for _ in range(6)]
        assert {order.result(TIMEOUT) for order in orders} == {"service" if is_served else "script"}
        client.session(name).send("go")
        assert run.result() == "script"


def test_a_run_continues_the_abandoned_session_that_holds_a_permit(name, client):
    app, calls = rekindle.App(name, evict_after=0.05), []
    app.limit("mail", concurrent=1)
    opened = threading.Event()

    @app.workflow
    async def order(ctx, _=""):
        await ctx.step("mail", lambda: calls.append(ctx.loaded) or opened.wait(TIMEOUT), limit="mail")

    with ThreadPoolExecutor() as pool:
        pool.submit(app.run, order, state="first")
        until(lambda: calls)
        abandon(app, name)
        opened.set()
    app.run(order, state="next", timeout=TIMEOUT)
    assert calls == ["first", "next", "next"]


def test_a_child_that_the_run_lacks_goes_to_the_service(name):
    with shop(name, "order").serve(state="service"):
        assert shop(name, "backfill").run("backfill", "order", state="script") == ["service", "script"]


def test_a_workflow_that_only_a_run_has_keeps_its_limit(name, client):
    script = rekindle.App(name, evict_after=0.05)

    @script.workflow(max_concurrent=1)
    async def order(ctx, action=""):
        if action:
            await ctx.signal("go")
        return ctx.loaded

    with shop(name, "mail").serve():
        abandon(script, name)
        assert script.run(order, state="next") == "next"
        assert client.session(name).status().status == "completed"


@pytest.mark.parametrize(("version", "workflows"), [("1", ["mail"]), ("2", ["mail"]), ("1", ["mail", "new"])])
def test_a_process_with_some_workflows_removes_none(name, cluster, version, workflows):
    whole = shop(name, "order", "mail")
    whole.schedule("0 0 1 1 *", workflow="order", name="yearly")
    with whole.serve(state="whole", version="1") as client, shop(name, *workflows).serve(state="part", version=version):
        assert client.start(f"{name}.order").result(TIMEOUT) == "whole"
        [listed] = [app for app in cluster.json("app", "list")["apps"] if app["name"] == name]
        assert [schedule["name"] for schedule in listed["schedules"]] == ["yearly"]
        if version == "2" or "new" in workflows:
            assert client.start(f"{name}.{workflows[-1]}").result(TIMEOUT) == "part"


@pytest.mark.slow
def test_a_restart_moves_no_session_back(name, client):
    app = shop(name, "order")
    with app.serve(state="old", version="1"):
        with app.serve(state="new", version="2"):
            waiting = client.start(name, "wait")
            until(lambda: waiting.status().status == "waiting")
            unstarted = client.start(name, delay="1h")
        waiting.send("go")
        until(lambda: unstarted.status().revision == 1)
        assert client.start(name).result(TIMEOUT) == "old"
        with app.serve(state="new", version="2"):
            assert waiting.result(TIMEOUT) == "new"


def leader(name, **limit):
    app = rekindle.App(name, protocol=rekindle.Protocol(PAY), evict_after=0.05)
    if limit:
        app.limit("mainframe", **limit)

    @app.role("shop", accept_rollback=True)
    async def buy(ctx):
        await ctx.send("bank", "pay")
        return (await ctx.receive("bank")).payload

    return app.serve(roles=["shop"])


def bank(name, version, step="debit", debit=int, **options):
    app = rekindle.App(name, protocol=rekindle.Protocol(PAY))
    app.limit("mainframe", concurrent=1)

    @app.role("bank", **options)
    async def pay(ctx):
        await ctx.receive("shop")
        await ctx.step(step, lambda: debit(), limit="mainframe", idempotent=True)
        await ctx.signal("go")
        await ctx.send("shop", "paid", version)

    return app.serve(roles=["bank"], version=version, grace=2)


def pay(session):
    session.send("go", role="bank")
    return session.result(TIMEOUT, or_paused=True)


@pytest.mark.parametrize("leading", [{}, {"concurrent": 2}])
def test_any_service_declares_a_limit_and_the_leading_one_wins(name, cluster, caplog, leading):
    def permits():
        [app] = [app for app in cluster.json("app", "list")["apps"] if app["name"] == name]
        return [(limit["held"], limit["waiting"]) for limit in app["limits"]]

    opened = threading.Event()
    with leader(name, **leading) as client, bank(name, "1", debit=lambda: opened.wait(TIMEOUT)):
        sessions = [client.start(name) for _ in range(3)]
        until(lambda: permits() == [(2, 1) if leading else (1, 2)])
        opened.set()
        assert [pay(session) for session in sessions] == 3 * ["1"]
    assert ("`mainframe` with other values" in caplog.text) == bool(leading)


@pytest.mark.slow
def test_a_second_service_has_its_own_version_and_trial(name):
    with leader(name) as client, contextlib.ExitStack() as old:
        old.enter_context(bank(name, "1"))
        sessions = [client.start(name) for _ in range(2)]
        until(lambda: all(it.status().status == "waiting" and it.status().questions for it in sessions))
        with bank(name, "2", step="renamed"):
            assert [pay(sessions[0]), pay(client.start(name))] == ["1", "2"]
            old.close()
            until(lambda: sessions[1].status().stranded)
            assert "role `bank` at version `1`" in sessions[1].status().reason
            with bank(name, "3"):
                assert pay(sessions[1]) == "3"


@pytest.mark.slow
def test_a_role_that_cannot_be_tried_moves_without_a_trial(name):
    with leader(name) as client:
        with bank(name, "1", deterministic=False):
            session = client.start(name)
            until(lambda: session.status().questions)
        with bank(name, "2", deterministic=False):
            assert pay(session) == "2"
