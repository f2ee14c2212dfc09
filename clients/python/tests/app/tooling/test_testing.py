"""`rekindle.testing` must reject faulty apps."""

import asyncio
import itertools

import pytest

import rekindle
from rekindle.testing import Deadlock, Nondeterminism, ProtocolViolation, Signal, run, simulate


def test_a_wrong_label_is_a_violation(solo):
    async def role(ctx):
        await ctx.send("b", "stop")

    with pytest.raises(ProtocolViolation, match="sent `stop` to `b`.*send `go` to `b`"):
        run(solo(role))


def test_an_early_return_is_a_violation(make_app):
    app = make_app()
    app.external("b")

    @app.role()
    async def a(ctx):
        pass

    with pytest.raises(ProtocolViolation, match="role `a` returned"):
        run(app)


def test_a_missing_signal_is_a_deadlock(make_app):
    app = make_app("go() from b to a;")
    app.external("b")

    @app.role()
    async def a(ctx):
        await ctx.receive()

    with pytest.raises(Deadlock, match="`b` must send `go` to `a`: pass `signals=`"):
        run(app)


@pytest.fixture
def approval(make_app):
    def make(sender="b", deadline=None, **settings):
        app = make_app("choice at b { reject() from b to a; } or { approve() from b to a; }", **settings)
        app.external("b")

        @app.role()
        async def a(ctx):
            try:
                return (await ctx.receive(sender, timeout=deadline)).label
            except rekindle.Timeout:
                raise rekindle.TerminalError("no decision") from None

        return app

    return make


@pytest.mark.parametrize(
    ("signal", "message"),
    [
        (("b", "aprove"), "role `b` cannot send `aprove`; the protocol allows: approve, reject"),
        (("c", "approve"), "the protocol has no role `c`; its roles are a, b"),
        (("a", "approve"), "role `a` is not external"),
    ],
)
def test_a_signal_outside_the_protocol_is_rejected(approval, signal, message):
    with pytest.raises(rekindle.UsageError, match=message):
        run(approval(), signals=[("b", "approve"), signal])


def test_an_unknown_peer_is_a_violation(approval, solo):
    with pytest.raises(ProtocolViolation, match="`a` called `ctx.receive`.*no role `bnak`; its roles are a, b"):
        run(approval("bnak", timeout="1h"), signals={"b": "approve"})
    with pytest.raises(ProtocolViolation, match="`a` called `ctx.send`.*no role `bnak`; its roles are a, b"):
        run(solo(lambda ctx: ctx.send("bnak", "go")))


@pytest.mark.parametrize(
    ("signals", "hint"), [([], "pass `signals=`"), ([Signal("b", "approve", after="2h")], "not due yet")]
)
def test_a_timeout_says_which_roles_waited(approval, signals, hint):
    with pytest.raises(rekindle.SessionTimedOut, match=f"external role `b` must send .*{hint}") as caught:
        run(approval(timeout="1h"), signals=signals)
    assert "role `a` waits for a message from `b`" in str(caught.value)
    assert caught.value.reason == "the app's timeout has passed"


def test_a_missed_deadline_fails_the_session_in_all_crash_runs(approval):
    assert run(approval(deadline="2d"), signals=[Signal("b", "approve", after="1d")]) == "approve"
    with pytest.raises(rekindle.SessionFailed, match=r"no decision\nall \d+ crash runs ended the same way \(failed\)"):
        run(approval(deadline="2d"), crash="everywhere")
    with pytest.raises(rekindle.SessionFailed, match="no decision$"):
        run(approval(deadline="2d"))


def test_the_roles_must_be_those_of_the_protocol(make_app):
    with pytest.raises(rekindle.AppError, match=r"its protocol has \['a', 'b'\]") as caught:
        run(with_role(make_app()))
    assert str(caught.value).endswith("declares the roles ['a'], but its protocol has ['a', 'b']")
    assert "does not define role `b`" in caught.value.__notes__[0] and 'play={"b"' in caught.value.__notes__[0]


def test_a_role_that_the_protocol_file_lacks_is_named(make_app):
    app = with_role(make_app())

    @app.role()
    async def c(ctx):
        pass

    with pytest.raises(rekindle.AppError, match=r"declares the roles \['a', 'c'\], but its protocol has \['a', 'b'\]"):
        run(app)


def test_an_invalid_protocol_file_is_named(tmp_path):
    (tmp_path / "broken.scr").write_text("global protocol P(role a, role b) { m() from a to c; }")
    with pytest.raises(rekindle.AppError, match=r"^the protocol .*broken\.scr is invalid:\n"):
        run(with_role(rekindle.App("broken", protocol=str(tmp_path / "broken.scr"))))


def test_a_missing_role_of_an_inline_protocol_is_named_as_in_earlier_releases():
    app = rekindle.App("pair", protocol=rekindle.Protocol("global protocol P(role a, role b) { m() from a to b; }"))
    with pytest.raises(rekindle.AppError) as caught:
        run(with_role(app))
    assert str(caught.value).startswith(
        "app `pair` is invalid: the app does not define role `b` of protocol `P`\n"
        "hint: give it code, or declare it as external if clients send its messages"
    )


def with_role(app):
    @app.role()
    async def a(ctx):
        pass

    return app


@pytest.mark.parametrize(
    ("fault", "message"),
    [
        ("output", "outputs are|emitted an output with"),
        ("result", "the result is"),
        ("key", "waits for step `s.*`, but in the first run"),
        ("not idempotent", "during the step.*the result is"),
        ("checkpoint", "the result is"),
    ],
)
def test_nondeterminism_is_found(solo, fault, message):
    counter = itertools.count()

    async def role(ctx):
        if fault == "output":
            await ctx.output(next(counter))
        elif fault == "key":
            await ctx.step(f"s{ctx.incarnation}", int)
        elif fault == "result":
            return next(counter)
        elif fault == "not idempotent":
            return await ctx.step("s", next, counter, idempotent=True)
        else:
            total = 0
            for number in range(ctx.restored or 0, 3):
                await ctx.checkpoint(number)
                total += await ctx.step("s", int, 1)
            return total

    run(solo(role), replay=False)
    with pytest.raises(Nondeterminism, match=message):
        run(solo(role), crash="everywhere")


def test_a_lasting_exception_pauses_and_is_the_cause(solo):
    async def role(ctx):
        return 1 / 0

    with pytest.raises(rekindle.SessionPaused, match="failed 3 times") as caught:
        run(solo(role, max_restarts=2))
    assert isinstance(caught.value.__cause__, ZeroDivisionError)


def test_a_name_that_the_context_lacks_gets_the_nearest_one(solo):
    async def role(ctx):
        return ctx.session_id

    with pytest.raises(rekindle.SessionPaused, match=r"no attribute 'session_id'; did you mean `ctx\.session`\?"):
        run(solo(role, max_restarts=0))


def test_the_error_that_began_a_failing_compensation_is_the_cause():
    app = rekindle.App("travel", max_restarts=1)

    def refuse(_):
        raise OSError("the provider is down")

    @app.workflow(deterministic=False)
    async def trip(ctx):
        await ctx.step("book", int, idempotent=True, compensate=refuse)
        raise KeyError("visa")

    with pytest.raises(rekindle.SessionPaused, match="could not compensate") as caught:
        run(trip)
    assert isinstance(caught.value.__cause__, KeyError)


def test_time_is_skipped_also_in_an_async_test(solo):
    async def role(ctx):
        before = ctx.now()
        await asyncio.sleep(0.01)
        await ctx.sleep("30d")
        return (ctx.now() - before).days

    async def test():
        return simulate(solo(role), crash="everywhere")

    report = asyncio.run(test())
    assert (report.result, report.crashes) == (30, 3)


def test_starting_a_detached_child_counts_as_an_event():
    app = rekindle.App("family")

    @app.workflow()
    async def child(ctx):
        return 1

    @app.workflow()
    async def parent(ctx):
        await ctx.start(child, detach=True)

    assert simulate(parent).events["parent"][0] == "started a child"
