"""Where a rewind of a role ends, and what the retry of a rewind or a callback is told."""

import os
import uuid

import pytest
from helpers.journals import write_edition

import rekindle
from rekindle import codecs
from rekindle.client import apps_pb2, sync
from rekindle.client.routing import Attempts
from tools.cluster import TIMEOUT, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")


def make_app(**options):
    return rekindle.App(f"rewinds-{uuid.uuid4().hex}", **options)


def call(client, method, request):
    return sync._call(Attempts(client._router), method, request)


@pytest.mark.parametrize("edition", [1, 3])
@pytest.mark.parametrize(("waits_in_round", "repeated"), [(False, []), (True, [2])])
def test_a_rewind_of_a_role_stops_at_a_checkpoint_that_was_not_saved(cluster, monkeypatch, edition, waits_in_round, repeated):
    write_edition(monkeypatch, edition)
    app, charged = make_app(), []

    @app.workflow(checkpoint_every="1h")
    async def bill(ctx):
        for month in range(ctx.restored or 0, 3):
            await ctx.checkpoint(month)
            await ctx.step("charge", lambda month=month: charged.append(month), idempotent=True)
        if not waits_in_round:
            await ctx.checkpoint(3)
        await ctx.signal("end")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(bill)
        until(lambda: handle.status().questions)
        assert len(handle.rewind(role="bill", confirm=["charge"]).steps) == len(repeated)
        handle.send("end")
        handle.result(TIMEOUT)
    assert charged == [0, 1, 2, *repeated]


def test_a_retried_rewind_gets_its_own_plan(cluster):
    app = make_app()

    @app.workflow
    async def order(ctx):
        await ctx.step("first", int, idempotent=True)
        await ctx.step("second", int, idempotent=True)
        await ctx.signal("end")

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(order)
        steps = ["first", "second"]
        requests = [apps_pb2.AppRewindRequest(request_id=os.urandom(16), id=handle.id, step=it, confirm=steps) for it in steps]
        for count, request in enumerate(requests):
            until(lambda count=count: len((info := handle.status()).rollbacks) == count and info.questions)
            call(client, "Rewind", request)
        handle.send("end")
        handle.result(TIMEOUT)
        replies = [call(client, "Rewind", request) for request in requests]
    assert [([step.name for step in it.plan.steps], it.warning) for it in replies] == [(["first", "second"], ""), (["second"], "")]


def test_a_retried_callback_gets_the_verdict_on_its_own_delivery(cluster):
    app, paths = make_app(), []

    @app.workflow
    async def payment(ctx):
        callback = ctx.callback(int, web=True)
        paths.append(callback.path)
        return await callback

    def deliver(value, request_id):
        payload = apps_pb2.Payload(content_type=codecs.JSON, data=value)
        token = paths[0].rpartition("/")[2]
        return call(client, "Callback", apps_pb2.AppCallbackRequest(request_id=request_id, id=handle.id, token=token, payload=payload))

    with app.serve(endpoints=cluster.endpoints) as client:
        handle, (wrong, right, other) = client.start(payment), [os.urandom(16) for _ in range(3)]
        until(lambda: handle.status().status == "waiting")
        # A slow role gives its verdict after the reply.
        with pytest.raises(rekindle.InvalidRequest):
            until(lambda: not deliver(b'"seven"', wrong).buffered)
        deliver(b"7", right)
        assert handle.result(TIMEOUT) == 7
        assert (deliver(b"7", right).duplicate, deliver(b"7", other).duplicate) == (False, True)
        with pytest.raises(rekindle.InvalidRequest):
            deliver(b'"seven"', wrong)
