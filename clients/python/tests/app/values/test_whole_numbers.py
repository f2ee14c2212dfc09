"""JSON has one kind of number."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Literal

import pytest

import rekindle
from rekindle import codecs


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
