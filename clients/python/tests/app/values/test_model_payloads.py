"""A JSON number keeps its digits on its way to a `Decimal`."""

import dataclasses
from decimal import Decimal
from typing import Annotated, Any

import pydantic
import pytest

import rekindle
from rekindle import codecs
from tools.cluster import cli

LONG = "12345678901234567890.123456789"


class Price(pydantic.BaseModel):
    amount: Decimal = pydantic.Field(alias="Amount")
    discounts: dict[str, list[Decimal | None]] = {}
    weight: float = 0
    either: Decimal | float = 0
    note: Any = None


@dataclasses.dataclass
class Basket:
    prices: list[Price]


def decode(text, annotation):
    return codecs.decode(codecs.JSON, text.encode(), annotation)


@pytest.mark.parametrize("number", ["9.90", "9.9", LONG, "1E+400", "0.10000000000000001", "100"])
def test_a_json_number_keeps_its_digits_in_a_model(number):
    text = f'{{"prices": [{{"Amount": {number}, "discounts": {{"a": [null, {number}]}}}}]}}'
    (price,) = decode(text, Basket).prices
    assert repr(price.amount) == repr(price.discounts["a"][1]) == repr(Decimal(number))


def test_other_numbers_in_such_a_model_stay_floats():
    price = decode('{"Amount": 9.90, "weight": 9.90, "either": 9.90, "note": {"a": [9.90]}}', Price)
    assert str(price.amount) == "9.90"
    assert [(type(it), it) for it in (price.weight, price.either, price.note["a"][0])] == [(float, 9.9)] * 3


def test_constraints_apply_to_the_written_digits():
    money = Annotated[Decimal, pydantic.Field(decimal_places=2)]
    assert str(decode("12345678901234567.80", money)) == "12345678901234567.80"
    with pytest.raises(rekindle.PayloadError, match="2 decimal places"):
        decode("1.0000000000000000001", money)


def test_the_test_command_keeps_the_digits_of_inputs_and_signals(tmp_path):
    (tmp_path / "pay.scr").write_text("global protocol Pay(role a, role b) { tip(Amount) from b to a; }")
    (tmp_path / "pay.py").write_text(
        "from decimal import Decimal\nimport rekindle\n"
        "app = rekindle.App('pay')\napp.external('b')\n"
        "@app.role()\nasync def a(ctx, amount: Decimal):\n"
        "    return amount, (await ctx.receive('b', Decimal)).payload\n"
    )
    process = cli("test", tmp_path / "pay.py", "--input", LONG, "--signal", "b:tip:1.50")
    assert process.stdout == f'["{LONG}","1.50"]\n'
