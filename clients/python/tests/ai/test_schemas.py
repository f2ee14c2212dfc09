import enum
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from typing import Any, Literal, NamedTuple, TypedDict

import jsonschema
import pydantic
import pytest

from rekindle import PayloadError, codecs
from rekindle.schemas import json_schema, payload_type


class Size(enum.Enum):
    SMALL = "s"


class Point(NamedTuple):
    x: float
    y: float = 0


class Line(pydantic.BaseModel):
    count: int = pydantic.Field(gt=0)
    size: Size


class Cart(pydantic.BaseModel):
    lines: list[Line]
    previous: "Cart | None" = None


class Note(TypedDict, total=False):
    text: str


@dataclass
class Tree:
    value: int
    children: "list[Tree]" = field(default_factory=list)


@pytest.mark.parametrize(
    "annotation, valid, invalid",
    [
        (bool, True, 1),
        (int | None, None, "1"),
        (Literal["a", "b"], "a", "c"),
        (Size, "s", "SMALL"),
        (date, "2026-01-02", "soon"),
        (Decimal, "9.90", []),
        (dict[str, list[int]], {"a": [1]}, {"a": ["x"]}),
        (tuple[int, str], [1, "a"], [1]),
        (Point, {"x": 1}, {"y": 1}),
        (Note, {}, {"text": 1}),
        (Tree, {"value": 1, "children": [{"value": 2}]}, {"children": []}),
        (Cart, {"lines": [{"count": 1, "size": "s"}]}, {"lines": [{"count": 0, "size": "s"}]}),
    ],
)
def test_a_schema_agrees_with_the_decoder(annotation, valid, invalid):
    schema = json_schema(annotation)
    validator = jsonschema.Draft202012Validator(schema, format_checker=jsonschema.FormatChecker())
    assert "$ref" not in str(schema) and validator.is_valid(valid) and not validator.is_valid(invalid)
    codecs.decode(*codecs.join(codecs.encode(valid)), annotation)
    with pytest.raises(PayloadError):
        codecs.decode(*codecs.join(codecs.encode(invalid)), annotation)


def test_type_names_are_resolved_in_a_scope():
    scope = {"Tree": Tree, "Order": "not a type"}
    names = ([], ["Tree"], ["Order"], ["String"], ["n: Int", "Tree"])
    assert [payload_type(it, scope) for it in names] == [None, Tree, Any, str, tuple[int, Tree]]
