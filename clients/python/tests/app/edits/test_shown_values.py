"""A replay repeats what clients have seen, and a signal of the wrong type is never dropped."""

import dataclasses
import decimal
import enum
import itertools
import json
import typing

import pydantic
import pytest

import rekindle
from rekindle import callbacks, testing
from tools.cluster import TIMEOUT, until

SOURCE = """
import os
@app.workflow
async def job(ctx):
    price = os.environ["SHOWN_PRICE"]
    SHOW
    await ctx.signal("go")
    return price
"""
SHOWS = {
    "output": "await ctx.output({'price': price})",
    "publish": "await ctx.publish({'price': price})",
    "reply": "await (await ctx.request('quote')).reply({'price': price})",
}


@pytest.fixture
def reprice(roll_out, monkeypatch):
    def reprice(show, changes, source=SOURCE):
        monkeypatch.setenv("SHOWN_PRICE", "1000")
        source, signals = source.replace("SHOW\n", f"{show}\n"), [("quote", None)]
        return roll_out(source, changes, None, signals, lambda: monkeypatch.setenv("SHOWN_PRICE", "1500"))[0]

    return reprice


@pytest.mark.parametrize("kind", SHOWS)
def test_unedited_code_that_shows_another_value_pauses(reprice, kind):
    handle = reprice(SHOWS[kind], {})
    assert '`{"price":"1500"}`, where clients have seen `{"price":"1000"}`' in handle.status().reason
    assert kind != "publish" or handle.query() == {"price": "1000"}
    handle.resume(accept_changes=True)
    assert handle.result(TIMEOUT, or_paused=True) == "1500"


def test_unedited_code_that_sets_another_label_pauses(reprice):
    handle = reprice("ctx.label('price', price)", {})
    info = handle.status()
    assert 'the label `price` to `"1500"`, where clients have seen `"1000"`' in info.reason
    assert info.labels == {"price": "1000"}
    handle.resume(accept_changes=True)
    assert handle.result(TIMEOUT, or_paused=True) == "1500"
    assert handle.status().labels == {"price": "1500"}


def test_edited_code_may_show_another_value(reprice):
    handle = reprice("; ".join(SHOWS.values()), {"{'price'": "{'cents'"})
    assert handle.result(TIMEOUT, or_paused=True) == "1500"


def test_a_codec_that_varies_stops_no_replay(reprice):
    sealed = """
import os
class Box:
    def __init__(self, text): self.text = text
rekindle.register_codec(Box, lambda box: os.urandom(8).hex() + box.text, lambda text: Box(text[16:]))
"""
    show = "; ".join(SHOWS.values()).replace("price}", "Box('same')}")
    assert reprice(show, {}, sealed + SOURCE).result(TIMEOUT, or_paused=True) == "1500"


def test_a_restored_role_is_compared_from_its_checkpoint_on():
    app, reads = rekindle.App("progress"), itertools.count()

    @app.workflow(checkpoint_every=1)
    async def steady(ctx):
        await ctx.publish("starting")
        for done in range(ctx.restored or 0, 2):
            await ctx.step("work", abs, done, idempotent=True)
            await ctx.checkpoint(done + 1)
            await ctx.publish(done + 1)

    @app.workflow(checkpoint_every=1)
    async def drifting(ctx):
        if ctx.restored is None:
            await ctx.step("work", abs, 0, idempotent=True)
        await ctx.checkpoint(1)
        await ctx.publish(next(reads))
        await ctx.step("work", abs, 1, idempotent=True)

    testing.run(steady, crash="everywhere")
    with pytest.raises(testing.Nondeterminism, match="where clients have seen"):
        testing.run(drifting, crash="everywhere")


PAYMENT = """
import dataclasses
@dataclasses.dataclass
class Payment:
    cents: int
@app.workflow
async def job(ctx):
    await ctx.signal("go")
    return (await ctx.signal("paid", Payment)).cents
"""


def test_an_early_signal_of_the_wrong_type_pauses_until_it_is_discarded(roll_out):
    handle, _ = roll_out(PAYMENT, {}, None, [("paid", {"cents": "10.00"})])
    for _ in range(2):
        with pytest.raises(rekindle.SessionPaused, match=r"\[WRONG_TYPE\].*the signal `paid` has the wrong type: `cents`"):
            handle.result(TIMEOUT, or_paused=True)
        handle.resume()
    with pytest.raises(rekindle.SessionPaused):
        handle.result(TIMEOUT, or_paused=True)
    handle.resume(accept_changes=True)
    until(lambda: handle.status().questions)
    for wrong in ({"cents": "10.00"}, {}, None, 10):
        with pytest.raises(rekindle.InvalidRequest, match="`paid` has the wrong type, and is not sent"):
            handle.send("paid", wrong)
    handle.send("paid", {"cents": 1000.0, "note": "ignored"})
    assert handle.result(TIMEOUT, or_paused=True) == 1000


class Size(enum.Enum):
    SMALL = "s"

    @classmethod
    def _missing_(cls, value):
        return cls.SMALL


class Point(typing.NamedTuple):
    x: int


class Plain(pydantic.BaseModel):
    count: int
    name: str = pydantic.Field(alias="Name")


class Migrating(pydantic.BaseModel):
    count: int

    @pydantic.model_validator(mode="before")
    @classmethod
    def migrate(cls, data):
        return {"count": data}


@dataclasses.dataclass
class Order:
    count: int
    price: decimal.Decimal


@pytest.mark.parametrize(
    ("annotation", "accepts"),
    [
        (list[int], True),
        (Size, {}),
        (Point, {}),
        (Migrating, {}),
        (Plain, {"type": "object", "required": ["count"]}),
        (Order, {"type": "object", "properties": {"count": {"type": "integer"}, "price": {}}, "required": ["count", "price"]}),
    ],
)
def test_the_cluster_may_refuse_only_what_no_decoder_converts(annotation, accepts):
    assert json.loads(callbacks.form(annotation))["accepts"] == accepts
