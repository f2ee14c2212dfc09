"""`rekindle.testing` with families, branches that the runtime takes, child sessions and large values."""

import itertools

import pytest

import rekindle
from rekindle.testing import Nondeterminism, Signal, run, simulate


@pytest.fixture
def declare(tmp_path):
    def make(name, roles, body):
        path = tmp_path / f"{name}.scr"
        path.write_text(f"global protocol P({roles}) {{ {body} }}")
        return rekindle.App(name, protocol=path)

    return make


@pytest.fixture
def race(declare):
    """The result is the order in which the members' steps ended."""
    app = declare("race", "role a, role w[N]", "go() from a to w[*]; done() from w[*] to a;")

    @app.role()
    async def a(ctx):
        await ctx.send("w[*]", "go")
        return [(await ctx.receive()).index for _ in range(ctx.size("w"))]

    @app.role(count=2)
    async def w(ctx):
        await ctx.receive()
        for _ in range(ctx.index % 2 + 1):
            await ctx.step("s", int, idempotent=True)
        await ctx.send("a", "done")

    return app


def test_a_race_between_members_resolves_alike_in_all_runs(race):
    report = simulate(race, sizes={"w": 3}, crash="everywhere")
    assert sorted(report.result) == [1, 2, 3]
    assert report.messages[:3] == [("a", f"w[{index}]", "go") for index in (1, 2, 3)]
    assert list(report.outputs) == ["a", "w[1]", "w[2]", "w[3]"]


def test_crash_points_are_chosen_by_family_or_member(race):
    counts = [simulate(race, crash=chosen).crashes for chosen in ("w[1]", "w[2]", "w")]
    assert counts == [7, 5, 12]
    assert simulate(race, crash="w", max_crashes=3).crashes == 3


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"sizes": {"x": 2}}, "a size is given for `x`, but the roles of app `race` are a, w"),
        ({"sizes": {"w": 0}}, "the size of `w` must be an integer of at least 1"),
        ({"kill": ("w[9]", 1)}, r"`kill` names `w\[9\]`"),
        ({"kill": ("a", 99)}, "role `a` has only 3 events"),
        ({"kill": ("a", 1), "crash": "everywhere"}, "exclude each other"),
    ],
)
def test_options_that_do_not_fit_are_rejected(race, options, message):
    with pytest.raises(rekindle.UsageError, match=message):
        run(race, **options)


def test_only_a_kill_takes_a_crash_branch(declare):
    body = "go() from a to b; choice at b { ok() from b to a; } or { crash() from b to a; }"
    app = declare("fragile", "reliable role a, role b", body)

    @app.role()
    async def a(ctx):
        await ctx.send("b", "go")
        return (await ctx.receive("b")).label

    @app.role()
    async def b(ctx):
        await ctx.receive("a")
        await ctx.send("a", "ok")

    assert run(app, crash="everywhere") == "ok"
    assert run(app, kill=("b", 1)) == "crash"


@pytest.mark.parametrize(("failures", "expected"), [(1, "ok"), (2, "failed")])
def test_a_crash_does_not_count_towards_on_failure(declare, failures, expected):
    app = declare(
        "flaky", "role a, role b", "choice at b { ok() from b to a; } or on failure 2 { failed() from b to a; }"
    )
    raised = []

    @app.role()
    async def a(ctx):
        return (await ctx.receive("b")).label

    @app.role()
    async def b(ctx):
        await ctx.sleep(1)
        if ctx.incarnation == 1:
            raised.clear()
        if len(raised) < failures or failures > 1:
            raised.append(ctx.incarnation)
            raise ValueError
        await ctx.send("a", "ok")

    assert run(app, crash="everywhere") == expected


@pytest.mark.parametrize(("after", "expected", "hours"), [("23h", "approve", 23), ("25h", "expired", 24)])
def test_a_deadline_races_with_a_signal(declare, after, expected, hours):
    body = "choice at b { approve() from b to a; } or after 24h { expired() from b to a; }"
    app = declare("deadline", "role a, role b", body)
    app.external("b")

    @app.role()
    async def a(ctx):
        return (await ctx.receive("b")).label

    report = simulate(app, signals=[Signal("b", "approve", after=after)], crash="everywhere")
    assert (report.result, report.elapsed.total_seconds() / 3600) == (expected, hours)


@pytest.fixture
def family_tree(declare):
    def make(function):
        parent, child = (declare(name, "role a, role b", "go() from a to b;") for name in ("parent", "child"))

        @parent.role("a")
        async def call(ctx):
            await ctx.send("b", "go")
            return [await ctx.call(child, number, key=number) for number in (2, 3)]

        @child.role("a")
        async def compute(ctx, number):
            await ctx.send("b", "go")
            return await function(ctx, number)

        parent.external("b")
        child.external("b")
        return parent, child

    return make


def test_the_roles_of_child_sessions_are_crashed_too(family_tree):
    counter = itertools.count()

    async def square(ctx, number):
        return number**2, str(ctx.uuid())

    async def count(ctx, number):
        return next(counter)

    parent, child = family_tree(square)
    assert [square for square, _ in run(parent, apps=[child], crash="everywhere")] == [4, 9]
    parent, child = family_tree(count)
    with pytest.raises(Nondeterminism):
        run(parent, apps=[child], crash="child/a")


def test_a_child_without_its_app_names_the_option(family_tree):
    parent, _ = family_tree(None)
    with pytest.raises(rekindle.UsageError, match="calls the app `child`.*`apps="):
        run(parent)


def test_values_above_the_limit_of_the_log(make_app):
    app, large = make_app("go() from a to b; back() from b to a;"), bytes(5 << 20)

    @app.role()
    async def a(ctx, data: bytes) -> bytes:
        if ctx.restored is None:
            await ctx.send("b", "go", await ctx.step("s", bytes, data, idempotent=True))
        await ctx.checkpoint(data)
        await ctx.output(data)
        await ctx.output(data)
        return (await ctx.receive("b")).payload

    @app.role()
    async def b(ctx):
        await ctx.send("a", "back", (await ctx.receive()).payload)

    report = simulate(app, large, crash=("a", 4))
    assert report.crashes == 1 and report.result == large and report.outputs["a"] == [large] * 2
