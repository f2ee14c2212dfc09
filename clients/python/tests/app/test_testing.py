"""`rekindle.testing` must reject faulty apps."""

import asyncio
import itertools

import pytest

import rekindle
from rekindle.testing import Deadlock, Nondeterminism, ProtocolViolation, run, simulate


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


def test_the_roles_must_be_those_of_the_protocol(make_app):
    with pytest.raises(rekindle.AppError, match=r"its protocol has \['a', 'b'\]"):
        run(with_role(make_app()))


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

    run(solo(role))
    with pytest.raises(Nondeterminism, match=message):
        run(solo(role), crash="everywhere")


def test_a_lasting_exception_pauses_and_is_the_cause(solo):
    async def role(ctx):
        return 1 / 0

    with pytest.raises(rekindle.SessionPaused, match="failed 3 times") as caught:
        run(solo(role, max_restarts=2))
    assert isinstance(caught.value.__cause__, ZeroDivisionError)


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
