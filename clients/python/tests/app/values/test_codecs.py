import collections
import dataclasses
import enum
import functools
import http.client
import io
import json
import math
import threading
import typing
import urllib.error
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar
from uuid import UUID

import numpy as np
import pydantic
import pytest

import rekindle
from rekindle import codecs
from rekindle.codecs import exact, failures

T = TypeVar("T")


class Colour(enum.Enum):
    RED = "red"
    PAIR = (1, 2)


class Level(enum.IntEnum):
    HIGH = 3


@dataclasses.dataclass(frozen=True, slots=True)
class Line:
    price: Decimal
    colour: Colour = Colour.RED


@dataclasses.dataclass
class Order:
    id: UUID
    lines: list[Line]
    parent: "Order | None" = None
    total: int = dataclasses.field(init=False, default=0)


@dataclasses.dataclass
class Doubled:
    number: int

    def __post_init__(self):
        self.number *= 2


@dataclasses.dataclass
class Box(Generic[T]):
    items: list[T]


@dataclasses.dataclass
class Cat:
    name: str


@dataclasses.dataclass
class Dog:
    name: str
    tricks: int


class Point(NamedTuple):
    x: int
    when: date


class Row(TypedDict, total=False):
    at: datetime


class Model(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    amount: Decimal = pydantic.Field(alias="Amount")
    at: datetime
    blob: bytes = b"\xff"
    url: pydantic.AnyUrl | None = None


class Declined(Exception):
    def __init__(self, card, *, code):
        super().__init__(f"{card} declined")
        self.code = code
        self.lock = threading.Lock()


class Text(str):
    pass


MOMENT = datetime(2026, 1, 2, 3, 4, 5, 6, timezone(timedelta(hours=2)))
ORDER = Order(UUID(int=5), [Line(Decimal("9.90"), Colour.PAIR)], Order(UUID(int=6), []))
MODEL = Model.model_validate_json('{"Amount": "1.10", "at": "2026-01-02T03:04:05Z", "url": "https://example.org/a"}')


def through_plain(value, annotation=None):
    return codecs.decode(*codecs.join(codecs.encode(value)), annotation)


def through_exact(value):
    return exact.decode(*codecs.join(exact.encode(value)))


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (ORDER, Order),
        (MODEL, Model),
        ([MODEL], list[Model]),
        (Box([Decimal(1)]), Box[Decimal]),
        (Dog("rex", 2), Cat | Dog),
        (Cat("tom"), Dog | Cat | None),
        (None, Cat | None),
        (1, float | int),
        ("1", str | Decimal),
        (Decimal(1), Decimal | str),
        (Point(1, date(2026, 1, 2)), Point),
        ({"at": MOMENT}, Row),
        ({1: (time(1, 2), timedelta(seconds=1.5))}, dict[int, tuple[time, timedelta]]),
        ({UUID(int=1): {3, 1}}, typing.Mapping[UUID, set[int]]),
        ({(1, 2): Level.HIGH}, dict[tuple[int, ...], Level]),
        ({Colour.RED: True}, dict[Colour, bool]),
        (collections.Counter(a=2), collections.Counter[str]),
        ("b", Annotated[Literal["a", "b"], "note"]),
        (b"\x00\xff", bytes),
        ({"raw": [b"\x00", b""]}, dict[str, list[bytes]]),
        ([math.inf, 1.0], list[float]),
        ("\ud800 é", str),
        (Path("/a"), Path),
    ],
)
def test_plain_values_come_back_by_annotation(value, annotation):
    assert repr(through_plain(value, annotation)) == repr(value)


def test_plain_values_are_ordinary_json():
    content_type, body = codecs.join(codecs.encode({"line": Line(Decimal("9.90")), "tags": {"b", "a"}}))
    assert content_type == "application/json"
    assert json.loads(body) == {"line": {"price": "9.90", "colour": "red"}, "tags": ["a", "b"]}


@pytest.mark.parametrize(
    ("text", "annotation", "message"),
    [
        (f'{{"id": "{UUID(int=1)}", "lines": [{{"price": "x"}}]}}', Order, r"`lines\[0\].price`: expected Decimal"),
        ('{"lines": []}', Order, "field `id` of Order is missing"),
        ("true", int, "expected int"),
        ("1.5", int, "expected int"),
        ("null", Cat, "got no value"),
        ('{"at": 1}', Model, "`Amount`: Field required"),
        ("0", Annotated[int, pydantic.Field(gt=0)], "greater than 0"),
        ("{", Any, "malformed application/json"),
        ("[" * 100_000, Any, "malformed"),
    ],
    ids=range(9),
)
def test_a_mismatch_names_the_field(text, annotation, message):
    with pytest.raises(rekindle.PayloadError, match=message):
        codecs.decode("application/json", text.encode(), annotation)


def test_a_plain_payload_cannot_name_a_class():
    _, body = codecs.join(exact.encode(Decimal(1)))
    with pytest.raises(rekindle.PayloadError):
        codecs.decode("application/vnd.rekindle.binary", body)
    assert codecs.decode(exact.EXACT, body) == body


ARRAYS = [
    np.arange(12, dtype=np.float32).reshape(3, 4),
    np.arange(12).reshape(3, 4).T,
    np.array(5),
    np.zeros((0, 3)),
    np.array(["2026-01-01"], dtype="datetime64[D]"),
    np.array([(1, 2.0)], dtype=[("a", ">i2"), ("b", "f8")]),
]


@pytest.mark.parametrize("array", ARRAYS)
@pytest.mark.parametrize("through", [through_plain, through_exact])
def test_arrays_keep_their_shape_and_are_writable(array, through):
    _, copy = through([b"odd", array])
    assert (copy.dtype, copy.shape, copy.tolist()) == (array.dtype, array.shape, array.tolist())
    assert copy.flags.writeable and copy.flags.aligned


def test_a_large_array_is_not_copied():
    array = np.ones(1 << 16)
    content_type, parts = codecs.encode(Box([array]))
    assert np.shares_memory(np.frombuffer(parts[-1]), array)
    body = bytearray(b"".join(parts))
    assert len(body) < array.nbytes + 200
    (copy,) = codecs.decode(content_type, body, Box[np.typing.NDArray[np.float64]]).items
    assert np.shares_memory(copy, np.frombuffer(body, np.uint8))


@pytest.mark.parametrize(
    "value",
    [
        (1, [2.0, (True, None)], -0.0),
        {1: {2}, (3,): frozenset(), "$rk": ["tuple"]},
        {"$rk": ["tuple"]},
        [math.nan, -math.inf, 1 << 70, 1j, range(1, 9, 2)],
        [b"\xff", bytearray(b"a"), Decimal("1.10"), Fraction(1, 3), UUID(int=1), Path("a")],
        [MOMENT, MOMENT.replace(tzinfo=timezone.utc), MOMENT.date(), MOMENT.timetz(), timedelta(-1, 2, 3)],
        [collections.Counter("aab"), collections.OrderedDict(b=1, a=2), collections.deque([1], 3)],
        collections.defaultdict(list, a=[1]),
        [ORDER, Doubled(2), Point(1, date.min), Level.HIGH, Colour.PAIR],
        [np.float64(1.5), np.int8(3), np.bool_(True)],
        [through_plain, functools.partial(math.pow, 2), Order],
    ],
)
def test_exact_values_keep_their_types(value):
    assert repr(through_exact(value)) == repr(value)


def test_exact_models_and_huge_integers():
    copy = through_exact(MODEL)
    assert copy == MODEL and copy.model_fields_set == MODEL.model_fields_set
    assert through_exact(1 << 20_000) == through_plain(1 << 20_000) == 1 << 20_000


def test_a_str_subclass_keeps_its_type():
    assert type(through_exact(Text("a"))) is Text


def refused_values():
    @dataclasses.dataclass
    class Local:
        pass

    cycle = []
    cycle.append(cycle)
    return [object(), Local(), lambda: 1, cycle, np.array([None]), np.ma.array([1]), iter(())]


@pytest.mark.parametrize("value", refused_values())
def test_a_value_that_would_change_is_refused(value):
    with pytest.raises(rekindle.PayloadError):
        exact.encode({"nested": [value]})


def recorded(error):
    return failures.decode(*codecs.join(failures.encode(error, retry=False)))[0]


@pytest.mark.parametrize(
    "error",
    [
        KeyError((1, 2)),
        FileNotFoundError(2, "missing", "/a"),
        Declined("visa", code=5),
        json.JSONDecodeError("bad", "{", 0),
        UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
        rekindle.StepTimeout("late"),
    ],
)
def test_an_exception_keeps_its_type_and_arguments(error):
    copy = recorded(error)
    assert (type(copy), copy.args, str(copy)) == (type(error), error.args, str(error))
    assert getattr(copy, "code", None) == getattr(error, "code", None)


def test_an_http_error_keeps_its_status_and_headers():
    headers = http.client.parse_headers(io.BytesIO(b"Retry-After: 5\r\n\r\n"))
    copy = recorded(urllib.error.HTTPError("http://example.org", 503, "Busy", headers, io.BytesIO(b"body")))
    assert (copy.code, copy.url, copy.headers["retry-after"]) == (503, "http://example.org", "5")
    assert not hasattr(copy, "response")
    with pytest.raises(ValueError, match="closed file"):
        copy.read()


@pytest.mark.parametrize("error", [ValueError(object()), StopIteration(), SystemExit(1), ValueError("x" * (5 << 20))])
def test_other_exceptions_become_step_errors(error):
    copy = recorded(error)
    assert type(copy) is rekindle.StepError and type(error).__name__ in str(copy)


class Written(pydantic.BaseModel):
    user_id: int = pydantic.Field(0, serialization_alias="userId")


class Read(pydantic.BaseModel):
    user_id: int = pydantic.Field(0, validation_alias="userId")


class Nested(pydantic.BaseModel):
    all_users: list[Written] = pydantic.Field(alias="allUsers")


@pytest.mark.parametrize("value", [Written(user_id=7), Read(userId=7), Nested(allUsers=[Written(user_id=7)])])
def test_a_field_with_an_alias_for_one_direction_keeps_its_value(value):
    assert through_plain(value, type(value)) == value


def test_a_json_number_keeps_its_digits_as_a_decimal():
    text = b"[9.90, 9.9, 12345678901234567890.123456789, 9.90]"
    *amounts, other = codecs.decode(codecs.JSON, text, tuple[Decimal, Decimal, Decimal | None, Any])
    assert list(map(str, amounts)) == ["9.90", "9.9", "12345678901234567890.123456789"]
    assert type(other) is float


class Answer(pydantic.BaseModel):
    score: int = pydantic.Field(le=10)
    text: str

    @pydantic.field_validator("text")
    @classmethod
    def is_not_empty(cls, text):
        if not text:
            raise ValueError("it is empty")
        return text


@pytest.mark.parametrize("text", ['{"score": 11, "text": ""}', '{"score": "x"}', "{", "[]"])
def test_a_validation_error_keeps_its_type_and_fields(text):
    with pytest.raises(pydantic.ValidationError) as raised:
        Answer.model_validate_json(text)
    copy = recorded(raised.value)
    assert type(copy) is pydantic.ValidationError and str(copy) == str(raised.value)
