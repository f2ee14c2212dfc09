"""An argument of the wrong type raises one of the SDK's errors, with a remedy."""

import socket

import pytest

import rekindle
from rekindle.testing import run


@pytest.fixture
def client():
    """Needs no cluster, because arguments are checked before a request is sent."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        with rekindle.Client([f"127.0.0.1:{reserved.getsockname()[1]}"]) as client:
            yield client


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"labels": ["urgent"]}, "`labels` must map names to values, such as"),
        ({"labels": {"tenant": None}}, "the label `tenant` has the value None"),
        ({"sizes": [4]}, "`sizes` must map families to numbers, such as"),
        ({"sizes": {1: 4}}, "a family's name must be a string"),
    ],
)
def test_start_takes_mappings(client, options, message):
    with pytest.raises(rekindle.InvalidRequest, match=message):
        client.start("app", **options)


def test_resize_takes_a_mapping(client):
    with pytest.raises(rekindle.InvalidRequest, match="`sizes` must map"):
        client.session("id").resize([4])


@pytest.mark.parametrize("call", ["call", "start"])
def test_a_child_session_needs_an_app(solo, call):
    async def role(ctx):
        with pytest.raises(rekindle.UsageError, match=f"`ctx.{call}` takes an app.*use `ctx.step"):
            await getattr(ctx, call)(print)

    run(solo(role))


@pytest.mark.parametrize(
    "call", [lambda ctx: ctx.label("tenant", None), lambda ctx: ctx.start("child", labels={"tenant": None})], ids=["own", "child"]
)
def test_a_role_cannot_give_a_label_the_value_none(solo, call):
    async def role(ctx):
        with pytest.raises(rekindle.UsageError, match="the label `tenant` has the value None"):
            await call(ctx)

    run(solo(role))


def test_checkpoint_every_takes_calls_or_a_duration(solo):
    async def role(ctx):
        pass

    with pytest.raises(rekindle.AppError, match="a number of calls, such as 100, or a duration"):
        solo(role, checkpoint_every="abc")
