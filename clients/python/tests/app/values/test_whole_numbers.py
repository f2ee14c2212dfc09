"""JSON has one kind of number."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Literal

import pytest

import rekindle
from rekindle import codecs
from rekindle.codecs import annotated
from tools.cluster import TIMEOUT, until


@dataclass
class Order:
    count: int


@pytest.mark.parametrize(
    ("text", "annotation", "expected"),
    [
        (b'{"count": 3.0}', Order, Order(3)),
        (b"[1e3, null]", list[int | None], [1000, None]),
        (b"3.0", str | int, 3),
        (b"3.0", Literal[2, 3], 3),
        (b"3.0", int | Decimal, Decimal("3.0")),
        (b"[3.0, 4]", list[int] | list[float], [3.0, 4.0]),
    ],
)
def test_a_whole_number_is_an_int_unless_another_type_takes_it(text, annotation, expected):
    assert repr(codecs.decode(codecs.JSON, text, annotation)) == repr(expected)


@pytest.mark.parametrize("text", [b"3.5", b"9007199254740993.0", b"true"])
def test_other_values_are_no_int(text):
    with pytest.raises(rekindle.PayloadError, match="expected int"):
        codecs.decode(codecs.JSON, text, int)


def test_a_replay_refuses_the_message_that_release_0_6_has_refused(cluster, monkeypatch):
    protocol = rekindle.Protocol("global protocol P(role shop, role user) { order(N) from user to shop; }")
    app, seen = rekindle.App("whole-message", protocol=protocol, evict_after=0.01), []
    app.external("user")

    @app.role("shop")
    async def shop(ctx):
        message = await ctx.receive("user", int)
        try:
            seen.append(message.payload)
        except rekindle.PayloadError:
            seen.append("invalid")
        await ctx.signal("end")

    with app.serve(endpoints=cluster.endpoints) as client:
        with monkeypatch.context() as release:
            convert = annotated.convert_without_whole_floats
            release.setattr(annotated, "convert_payload", lambda value, annotation, _, body: convert(value, annotation, body))
            handle = client.start(app)
            handle.signal("user", "order", 3.0)
            until(lambda: seen and (info := handle.status()).status == "waiting" and "end" in str(info.questions))
        handle.send("end")
        handle.result(TIMEOUT)
    assert len(seen) > 1 and set(seen) == {"invalid"}
