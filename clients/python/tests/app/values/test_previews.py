"""What the timeline shows of Python values."""

from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from functools import partial

import numpy
import pydantic

from rekindle.worker.values import leaves, previews


@dataclass
class Card:
    owner: str
    number: str = field(repr=False)


@dataclass
class Masked:
    key: str

    def __repr__(self):
        raise AssertionError("a preview runs no code of the app")


class Login(pydantic.BaseModel):
    user: str
    password: pydantic.SecretStr


def test_arguments_read_like_the_call():
    call = partial(print, 1, end=None)
    shown = previews.arguments(call, ({"a": [1.5, (True,)]}, Decimal("9.99")), {"on": date(2026, 1, 2)})
    assert shown == '1, {"a": [1.5, (True)]}, 9.99, end=None, on=2026-01-02'
    assert previews.value([numpy.zeros((2, 3)), numpy.int64(4)]) == "[<ndarray of shape (2, 3)>, 4]"


def test_hidden_fields_stay_hidden():
    values = [Card("ada", "4111"), Masked("k"), Login(user="ada", password="p")]
    assert previews.value(values) == '[Card(owner="ada"), <Masked>, Login(user="ada", password=<SecretStr>)]'


def test_any_value_gives_short_valid_text():
    cycle = []
    cycle += [cycle] * 1000
    for value in (cycle, list(range(10**6)), {"x" * 10**6: 10**10_000}, bytes(10**6), "\ud800"):
        assert 0 < len(previews.value(value).encode().decode()) <= 600


def test_small_arguments_have_the_same_preview_by_either_way():
    texts = ["", "a b", "it's", 'a "b"', "'\"", "\\", "\n", "\x7f", "é€😀", "\ud800", "\xa0", "[(,)]", "x" * 196, "x" * 201]
    values = [*texts, None, True, -1, 1.5, float("nan"), (), (1,), (1, 2), [], {}, [[[[[[1]]]]]], [[[[[[[1]]]]]]]]
    for value in values:
        for arguments in ((value,), ("stock", {"a": value}), ([value, value], dict.fromkeys(texts[:2]))):
            assert leaves.are_small(arguments)
            assert previews.arguments(print, arguments, {}, are_small=True) == previews.arguments(print, arguments, {})
