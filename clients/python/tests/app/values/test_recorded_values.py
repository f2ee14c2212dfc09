"""Results and exceptions that steps commonly produce."""

import dataclasses
import enum
from datetime import date, datetime
from decimal import Decimal
from typing import Annotated, Any, Generic, List, Literal, Optional, TypeVar

import httpx
import pydantic
import pytest

import rekindle
from rekindle import codecs
from rekindle.codecs import exact, failures

T = TypeVar("T")


class Item(pydantic.BaseModel, frozen=True):
    number: int


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


class Shelf(pydantic.BaseModel):
    items: frozenset[Item]


class Rate(enum.Enum):
    REDUCED = Decimal("0.07")
    SINCE = date(2026, 1, 2)


@dataclasses.dataclass(slots=True)
class Declined(Exception):
    code: int


def recorded(error):
    return failures.decode(*codecs.join(failures.encode(error, retry=False)))[0]


@pytest.mark.parametrize(
    "argument", [Item, list[Item], List[int], Item | None, Optional[int], Page[int], tuple[int, ...], Literal["a"], Any]
)
def test_a_generic_model_that_a_function_parametrises(argument):
    page = Page[argument](items=[Item(number=1)] if argument is Item else [])
    copy = exact.decode(*codecs.join(exact.encode(page)))
    assert copy == page and type(copy) is type(page)


def test_a_generic_model_that_cannot_be_named_is_refused():
    with pytest.raises(rekindle.PayloadError):
        exact.encode(Page[Annotated[int, object()]](items=[]))


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (date(2026, 1, 2), datetime | date),
        (datetime(2026, 1, 2), date | datetime),
        (Rate.REDUCED, Rate),
        (Rate.SINCE, Rate),
    ],
)
def test_a_message_keeps_its_type(value, annotation):
    assert repr(codecs.decode(*codecs.join(codecs.encode(value)), annotation)) == repr(value)


def test_a_model_that_pydantic_cannot_dump_is_a_payload_error():
    with pytest.raises(rekindle.PayloadError, match="cannot encode .*`Shelf`"):
        codecs.encode(Shelf(items={Item(number=1)}))


def test_an_exception_keeps_its_slots():
    assert recorded(Declined(code=51)).code == 51


def status_error(**response):
    request = httpx.Request("POST", "http://bank.test/charges", headers={"Authorization": "secret"}, content="secret")
    with pytest.raises(httpx.HTTPStatusError) as raised:
        httpx.Response(402, request=request, **response).raise_for_status()
    return raised.value


def test_an_httpx_error_keeps_its_response_but_no_credentials():
    error = status_error(json={"code": "declined"}, headers={"Retry-After": "5", "Set-Cookie": "secret"})
    assert b"secret" not in codecs.join(failures.encode(error, retry=False))[1]
    copy = recorded(error)
    assert (copy.response.status_code, copy.response.headers["retry-after"]) == (402, "5")
    assert copy.response.json() == {"code": "declined"}
    assert (copy.request.method, copy.request.url, copy.response.url) == ("POST", error.request.url, error.request.url)


def test_a_recorded_request_has_no_credentials_in_its_address():
    error = httpx.ConnectError("refused", request=httpx.Request("GET", "http://ann:secret@bank.test/a?key=secret"))
    assert recorded(error).request.url == "http://bank.test/a"


@pytest.mark.parametrize(("content", "length"), [(bytes(5 << 20), 64 << 10), (iter([b"unread"]), 0)], ids=range(2))
def test_a_long_or_unread_body_does_not_lose_the_status(content, length):
    response = recorded(status_error(content=content)).response
    assert (response.status_code, len(response.content)) == (402, length)


def test_a_response_is_refused_as_a_result_because_it_would_change():
    with pytest.raises(rekindle.PayloadError):
        exact.encode(httpx.Response(200))
