"""A retry around `wait_for` joins the abandoned attempt, and replaces it if it hangs and is safe to repeat."""

import asyncio

import pytest

import rekindle
from tools.cluster import TIMEOUT


async def keep_trying(call):
    while True:
        try:
            return await asyncio.wait_for(call(), 0.05)
        except asyncio.TimeoutError:
            pass


def test_a_hung_idempotent_attempt_is_replaced_under_the_same_key(make_provider):
    provider, keys = make_provider(cancel_grace=0.2), []

    @rekindle.step(idempotent=True)
    async def pay():
        keys.append(rekindle.idempotency_key())
        if len(keys) == 1:
            await asyncio.Event().wait()
        return "paid"

    @provider.app.workflow
    async def flow(ctx):
        return await keep_trying(pay)

    with provider.serve() as client:
        handle = client.start(flow)
        assert (handle.result(TIMEOUT), provider.end(handle)) == ("paid", ("completed", []))
    assert len(keys) >= 2
    assert len(set(keys)) == 1


@pytest.mark.parametrize("options", [{"idempotent": True}, {}, {"idempotent": True, "compensate": print}])
def test_a_slow_step_still_ends_and_only_one_that_is_safe_to_repeat_runs_again(make_provider, options):
    provider, attempts = make_provider(cancel_grace=0.05), []

    @rekindle.step(**options)
    async def render():
        attempts.append(rekindle.step_attempt())
        await asyncio.sleep(0.5)
        return "done"

    @provider.app.workflow
    async def flow(ctx):
        return await keep_trying(render)

    with provider.serve() as client:
        assert client.start(flow).result(TIMEOUT) == "done"
    assert attempts == [1] or options == {"idempotent": True}
