"""Where rollbacks meet other features, on the simulated cluster."""

import asyncio
import itertools
from functools import partial

import pytest

import rekindle
from rekindle import testing

effects = []
noise = itertools.count(100)
LOOP = "rec Next { choice at a { item(int) from a to b; ok(int) from b to a; continue Next; } or { stop() from a to b; } }"


@pytest.fixture(autouse=True)
def no_effects():
    effects.clear()


def book(name):
    effects.append(name)
    return name


def undo(name):
    effects.append(("undo", name))


def crash_once(name="crash"):
    if name not in effects:
        effects.append(name)
        raise ConnectionError(name)


def loop_app(make_app, act, body=LOOP, **settings):
    """`a` draws three items, and `b` calls `act` for each."""
    app = make_app(body)

    @app.role("a", deterministic=False)
    async def a(ctx):
        items = ctx.restored or []
        while len(items) < 3:
            await ctx.checkpoint(items)
            await ctx.send("b", "item", item := next(noise))
            await ctx.output(item)
            items.append((await ctx.receive("b")).payload)
            if len(items) == 2:
                crash_once()
        await ctx.send("b", "stop")
        return items

    @app.role("b", **settings)
    async def b(ctx):
        while (message := await ctx.receive("a")).label != "stop":
            await ctx.send("a", "ok", await act(ctx, message.payload))

    return app


def test_a_crash_anywhere_leaves_outputs_and_compensations_consistent(make_app):
    async def act(ctx, item):
        return await ctx.step("book", book, item, compensate=undo)

    report = testing.simulate(loop_app(make_app, act))
    assert report.outputs["a"] == report.result
    booked = [effect for effect in effects if isinstance(effect, int)]
    assert [item for item in booked if ("undo", item) not in effects] == report.result and len(booked) == 4

    assert testing.simulate(loop_app(make_app, act), crash="everywhere").crashes > 20


def test_a_timer_that_has_fired_does_not_wait_again(make_app):
    async def act(ctx, item):
        await ctx.sleep("1h")
        return item

    report = testing.simulate(loop_app(make_app, act))
    assert round(report.elapsed.total_seconds() / 3600) == 3


@pytest.mark.parametrize("same_input", [True, False])
def test_a_child_is_kept_only_for_the_same_input(make_app, tmp_path, same_input):
    (tmp_path / "child.scr").write_text("global protocol Child(role c, role d) { go() from c to d; }")
    child = rekindle.App("child", protocol=tmp_path / "child.scr")
    child.external("d")

    @child.role("c")
    async def c(ctx, value: int):
        await ctx.step("book", book, value)
        await ctx.send("d", "go")
        return value

    async def act(ctx, item):
        value = 0 if same_input else item
        assert await ctx.call("child", value) == value
        return item

    # A child with another input cannot be undone, and stays.
    testing.run(loop_app(make_app if same_input else partial(make_app, on_orphan="report"), act), apps=[child])
    assert len([effect for effect in effects if effect != "crash"]) == (3 if same_input else 4)


def test_a_failing_compensation_is_retried_before_the_role_resumes(make_app):
    async def act(ctx, item):
        return await ctx.step("book", book, item, compensate=lambda item: (crash_once("refused"), undo(item)))

    testing.run(loop_app(make_app, act))
    _, lost, crash, refused, undone, *later = effects
    assert (crash, refused, undone, len(later)) == ("crash", "refused", ("undo", lost), 2)


def test_a_role_that_fails_at_the_same_checkpoint_pauses_the_session(make_app):
    app = make_app(LOOP, max_restarts=2)
    app.external("b")

    @app.role("a", deterministic=False)
    async def a(ctx):
        await ctx.checkpoint(0)
        for _ in range(next(noise) % 3):
            await ctx.output(0)
        raise ValueError("always")

    with pytest.raises(rekindle.SessionPaused, match="always"):
        testing.run(app)


def test_a_role_without_events_resumes_at_its_last_checkpoint(make_app):
    app = make_app()
    app.external("b")

    @app.role("a", deterministic=False)
    async def a(ctx):
        for epoch in range(ctx.restored or 0, 20):
            await ctx.checkpoint(epoch)
            await asyncio.sleep(0)
            effects.append(epoch)
            if epoch % 2:
                crash_once(f"crash {epoch}")
        await ctx.send("b", "go")

    testing.run(app)
    assert [effects.count(epoch) for epoch in range(20)] == [1, 2] * 10


def test_a_round_that_the_runtime_has_ended_stays_ended(make_app):
    body = """rec Next { choice at a {
      item(int) from a to b;
      choice at b { ok() from b to a; continue Next; } or on failure 2 { failed(Error) from b to a; continue Next; }
    } or { stop() from a to b; } }"""
    app = make_app(body)

    @app.role("a")
    async def a(ctx):
        labels = []
        for item in range(4):
            await ctx.send("b", "item", item)
            labels.append((await ctx.receive("b")).label)
        await ctx.send("b", "stop")
        return labels

    @app.role("b", deterministic=False)
    async def b(ctx):
        while True:
            await ctx.checkpoint()
            if (message := await ctx.receive("a")).label == "stop":
                return
            effects.append(message.payload)
            if message.payload == 1:
                raise ValueError("poison")
            if message.payload == 2:
                crash_once()
            await ctx.send("a", "ok")

    assert testing.run(app) == ["ok", "failed", "ok", "ok"]
    assert effects == [0, 1, 1, 2, "crash", 2, 3]


def test_a_role_that_stays_down_takes_back_what_is_not_stable(tmp_path):
    (tmp_path / "p.scr").write_text("""global protocol P(reliable role a, role b) { rec Next { choice at a {
      item(int) from a to b; choice at b { ok(int) from b to a; continue Next; } or { crash() from b to a; continue Next; }
    } or { stop() from a to b; } } }""")
    app = rekindle.App("test", protocol=tmp_path / "p.scr")

    @app.role("a", deterministic=False)
    async def a(ctx):
        answers = ctx.restored or []
        while len(answers) < 4:
            if len(answers) != 2:
                await ctx.checkpoint(answers)
            await ctx.send("b", "item", item := next(noise))
            answer = await ctx.receive("b")
            assert answer.label == "crash" or answer.payload == item
            answers.append(answer.label)
        await ctx.send("b", "stop")
        return answers

    @app.role("b")
    async def b(ctx):
        for round in itertools.count():
            item = (await ctx.receive("a")).payload
            await ctx.step("book", book, round, compensate=undo)
            if round == 2:
                raise ValueError("down")
            await ctx.send("a", "ok", item)

    assert testing.run(app) == ["ok", "crash", "crash", "crash"]
    assert effects == [0, 1, 2, ("undo", 2), ("undo", 1)]


def test_a_cancellation_compensates_each_step_once_wherever_a_role_is_killed(make_app):
    def app():
        app = make_app("go(int) from a to b; done() from b to a;")

        @app.role("a", deterministic=False)
        async def a(ctx):
            if ctx.restored is None:
                await ctx.step("book", book, "first", compensate=undo)
            await ctx.checkpoint(1)
            await ctx.send("b", "go", await ctx.step("book", book, next(noise), compensate=undo))
            await ctx.receive("b")

        @app.role("b")
        async def b(ctx):
            await ctx.step("book", book, -(await ctx.receive("a")).payload, compensate=undo)
            await ctx.sleep("1d")
            await ctx.send("a", "done")

        return app

    for event in range(1, 8):
        effects.clear()
        with pytest.raises(rekindle.SessionCancelled):
            testing.run(app(), cancel_after="1h", kill=("a", event))
        booked = [effect for effect in effects if not isinstance(effect, tuple)]
        assert sorted(map(str, booked)) == sorted(str(effect[1]) for effect in effects if isinstance(effect, tuple)), event


def test_an_answer_does_not_count_for_the_question_that_replaces_its_own(make_app):
    app = make_app("ask(int) from a to b; choice at b { approve() from b to a; } or { reject() from b to a; }")
    app.external("b")

    @app.role("a", deterministic=False)
    async def a(ctx):
        await ctx.send("b", "ask", next(noise))
        answer = await ctx.receive("b")
        crash_once()
        return answer.label

    later = [testing.Signal("b", "approve", after="1m"), testing.Signal("b", "reject", after="2m")]
    assert testing.run(app, signals=later) == "reject"
    effects.clear()
    assert testing.run(app, signals=[("b", "approve")]) == "approve"


def test_an_approval_counts_after_a_rollback_only_for_the_same_subject():
    app = rekindle.App("refunds")
    amounts = iter([10, 10, 99])

    @app.workflow(deterministic=False)
    async def refund(ctx):
        amount = next(amounts)
        approval = await ctx.signal("approve", about=amount, timeout=60)
        effects.append((amount, approval))
        crash_once("first")
        crash_once("second")
        return approval

    assert testing.run(refund, signals=[("approve", True), ("approve", False)]) is False
    assert [effect for effect in effects if isinstance(effect, tuple)] == [(10, True), (10, True), (99, False)]


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ({"a": [{"x": 1, "y": '"},'}], "b": {}}, {"b": {}, "a": [{"y": '"},', "x": 1}]}, True),
        ({"a": 1, "b": 2}, {"b": 1, "a": 2}, False),
        ([1, 2], [2, 1], False),
        ('"{a,b}', '"{b,a}', False),
        ("a b", "ab", False),
    ],
)
def test_the_subject_of_an_approval_ignores_only_the_order_of_keys(first, second, is_same):
    subjects = iter([first, second])

    @rekindle.App("refunds").workflow(deterministic=False)
    async def refund(ctx):
        approval = await ctx.signal("approve", about=next(subjects))
        crash_once()
        return approval

    assert testing.run(refund, signals=[("approve", True), ("approve", False)]) is is_same


def test_a_rolled_back_role_receives_its_signals_again_in_order():
    app = rekindle.App("cart")

    @app.workflow(deterministic=False)
    async def cart(ctx):
        items = [await ctx.signal("add"), await ctx.signal("add")]
        crash_once()
        return [*items, await ctx.signal("add")]

    assert testing.run(cart, signals=[("add", it) for it in "abc"]) == ["a", "b", "c"]
