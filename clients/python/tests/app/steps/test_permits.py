"""Steps with several limits, keys and costs, in skipped time."""

import asyncio

import pytest

import rekindle
from rekindle import Permit, testing


def minutes_since(ctx, began):
    return round((ctx.now() - began).total_seconds() / 60)


def test_a_throttled_tenant_does_not_delay_the_others(solo):
    @rekindle.step(limit=["provider", Permit("tenant", key=lambda tenant: tenant)])
    async def ask(tenant): ...

    async def role(ctx):
        began = ctx.now()

        async def timed(tenant):
            await ask(tenant)
            return minutes_since(ctx, began)

        return await asyncio.gather(*map(timed, "aaabc"))

    app = solo(role)
    app.limit("provider", rate="60/h")
    app.limit("tenant", rate="6/h")
    assert testing.run(app) == [0, 10, 20, 1, 2]


def test_each_attempt_pays_its_cost_and_one_above_the_burst_leaves_a_debt(solo):
    async def ask(tokens):
        if tokens == 5 and rekindle.step_attempt() == 1:
            raise ConnectionError

    async def role(ctx):
        began, minutes = ctx.now(), []
        for tokens in (4, 5.5, 30, 0, 5):
            await ctx.step("ask", ask, tokens, retry=2, limit=Permit("tokens", cost=lambda tokens: tokens))
            minutes.append(minutes_since(ctx, began))
        return minutes

    app = solo(role)
    app.limit("tokens", rate="60/h", burst=10)
    assert testing.run(app) == [0, 0, 10, 31, 41]


def test_two_keys_of_one_limit_in_opposite_orders_survive_every_crash(solo):
    @rekindle.step(idempotent=True, limit=[Permit("account", key=lambda one, _: one), Permit("account", key=lambda _, other: other)])
    async def transfer(one, other):
        return one + other

    async def role(ctx):
        return await asyncio.gather(transfer("a", "b"), transfer("b", "a"), transfer("a", "a"))

    app = solo(role)
    app.limit("account", concurrent=1)
    assert testing.run(app, crash="everywhere") == ["ab", "ba", "aa"]


@pytest.mark.slow
def test_a_fan_out_over_more_keys_than_a_role_may_queue_runs_each_step_once(solo):
    started = {}

    async def call(key, number):
        started.setdefault(key, []).append(number)

    async def role(ctx):
        calls = [(key, number) for key in range(9) for number in range(34)]
        await asyncio.gather(*(ctx.step("call", call, *it, limit=["provider", Permit("tenant", key=it[0])]) for it in calls))

    app = solo(role)
    app.limit("provider", concurrent=20)
    app.limit("tenant", concurrent=4)
    testing.run(app, replay=False)
    assert {key: sorted(numbers) for key, numbers in started.items()} == {key: list(range(34)) for key in range(9)}


def test_a_nondeterministic_fan_out_completes_through_a_crash():
    app = rekindle.App("wide")
    app.limit("provider", concurrent=8)

    async def call(number):
        return number

    @app.workflow(deterministic=False)
    async def wide(ctx):
        return await asyncio.gather(*(ctx.step("call", call, number, idempotent=True, limit="provider") for number in range(60)))

    assert testing.run(wide, replay=False, crash=("wide", 10)) == list(range(60))


def test_an_outer_step_must_name_every_limit_of_an_inner_one(solo):
    @rekindle.step(limit=["provider", Permit("tokens", cost=3)])
    async def inner():
        return "paid"

    async def outer():
        return await inner()

    async def role(ctx):
        with pytest.raises(rekindle.UsageError, match="add `tokens` to the `limit` list of `outer`"):
            await ctx.step("outer", outer, limit="provider")
        return await ctx.step("outer", outer, limit=["tokens", "provider"])

    app = solo(role)
    app.limit("provider", concurrent=1)
    app.limit("tokens", rate="100/s")
    assert testing.run(app) == "paid"


def test_a_bad_cost_fails_its_call_and_a_function_keeps_a_list_of_numbers(solo):
    async def role(ctx):
        with pytest.raises(rekindle.UsageError, match="the cost for limit `tokens` must be a number"):
            await ctx.step("ask", len, "text", limit=Permit("tokens", cost=lambda text: text))
        with pytest.raises(rekindle.UsageError, match="names the limit 'tokns'"):
            await ctx.step("ask", len, "text", limit=["tokens", "tokns"])
        with pytest.raises(rekindle.UsageError, match="must name a limit"):
            await ctx.step("query", lambda limit: limit, limit=["rows", 10])
        return await ctx.step("query", lambda limit: limit, limit=[20, 10])

    app = solo(role)
    app.limit("tokens", rate="100/s")
    assert testing.run(app) == [20, 10]


def test_the_permits_of_a_map_get_its_item():
    app = rekindle.App("mapped")
    app.limit("tokens", rate="60/h")

    @app.map(workers=1, limit=Permit("tokens", cost=len))
    def shout(text: str) -> str:
        return text.upper()

    assert round(testing.simulate(shout, ["seven c", "x"]).elapsed.total_seconds() / 60) == 7


@pytest.mark.parametrize("options", [{"limit": list("abcde")}, {"limit": ["a", 5]}, {"limit": ["a"], "limit_key": "k"}, {"limit_key": "k"}])
def test_invalid_limits_are_refused_where_the_step_is_declared(options):
    with pytest.raises(rekindle.UsageError, match="`limit"):
        rekindle.step(**options)


@pytest.mark.parametrize("cost", [-1, float("nan"), float("inf"), 1 << 32, "5", True, None])
def test_an_invalid_cost_is_refused(cost):
    with pytest.raises(rekindle.UsageError, match="the cost for limit `tokens`"):
        Permit("tokens", cost=cost)
