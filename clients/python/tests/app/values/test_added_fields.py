"""A value that one revision recorded is decoded by the next, whose class has more fields."""

import json
import sys
import types

import pytest

import rekindle
from rekindle import codecs
from rekindle.codecs import exact
from tools.cluster import TIMEOUT, until

IMPORTS = """
import datetime, uuid, pydantic
from dataclasses import dataclass, field
from typing import NamedTuple
"""
DATACLASS, MODEL, TUPLE = "@dataclass\nclass Price:", "class Price(pydantic.BaseModel):", "class Price(NamedTuple):"
FACTORY = "tags: list = field(default_factory=list)"
MODEL_FACTORY = "tags: list = pydantic.Field(default_factory=list)"


@pytest.fixture
def define(monkeypatch):
    def define(head, *lines):
        monkeypatch.setitem(sys.modules, "prices", module := types.ModuleType("prices"))
        exec(IMPORTS + "\n    ".join([head, "cents: int", *lines]), vars(module))
        return module.Price

    return define


def record(value):
    return codecs.join(exact.encode(value))


@pytest.mark.parametrize(
    ("head", "added"),
    [
        (DATACLASS, FACTORY),
        ("@dataclass(frozen=True, slots=True)\nclass Price:", "tags: tuple = ()"),
        ("@dataclass\nclass Price(Exception):", FACTORY),
        ("@dataclass\nclass Price(dict):", FACTORY),
        ("@pydantic.dataclasses.dataclass\nclass Price:", MODEL_FACTORY),
        (MODEL, "tags: list = []"),
        (MODEL, MODEL_FACTORY),
        (MODEL, "tags: list = pydantic.Field(default_factory=lambda data: [data['cents']])"),
        (MODEL, "tags: tuple = pydantic.Field([1], validate_default=True)"),
        (MODEL, "_tags: list = pydantic.PrivateAttr(default_factory=list)"),
        ("import pydantic.v1\nclass Price(pydantic.v1.BaseModel):", "tags: list = []"),
        (TUPLE, "tags: tuple = ()"),
    ],
)
def test_a_new_field_has_its_default(define, head, added):
    recorded = record(define(head)(cents=5))
    fresh = define(head, added)(cents=5)
    assert (exact.decode(*recorded), repr(exact.decode(*recorded))) == (fresh, repr(fresh))


@pytest.mark.parametrize("head", [DATACLASS, MODEL, TUPLE])
def test_a_field_may_be_added_in_the_middle(define, head):
    recorded = record(define(head, "count: int = 1")(cents=5, count=2))
    fresh = define(head, "currency: str = 'EUR'", "count: int = 1")(cents=5, count=2)
    assert codecs.join(codecs.encode(exact.decode(*recorded))) == codecs.join(codecs.encode(fresh))


def test_a_named_tuple_of_an_earlier_release_grows_at_its_end(define):
    document = json.dumps({"$rk": ["namedtuple", "prices:Price", [5]]}).encode()
    define(TUPLE, "count: int = 1")
    assert exact.decode(exact.EXACT, len(document).to_bytes(4, "big") + document) == (5, 1)


def test_an_exception_gets_what_its_constructor_now_stores(define):
    head = "class Price(Exception):"
    recorded = record(define(head, "def __init__(self, cents): self.cents = cents")(5))
    define(head, "def __init__(self, cents, tags=None): self.cents, self.tags = cents, tags or []")
    assert vars(exact.decode(*recorded)) == {"cents": 5, "tags": []}


@pytest.mark.parametrize(
    ("head", "added", "message"),
    [
        *((head, "new: int", "give it a default") for head in (DATACLASS, MODEL, TUPLE)),
        (DATACLASS, "new: object = field(default_factory=uuid.uuid4)", "would differ"),
        (MODEL, "new: object = pydantic.Field(default_factory=lambda: datetime.date.today())", "would differ"),
        (DATACLASS, "new: int = field(init=False)\n    def __post_init__(self): self.new = 1", "computes"),
    ],
)
def test_a_field_without_a_stable_default_is_refused(define, head, added, message):
    recorded = record(define(head)(cents=5))
    define(head, added)
    with pytest.raises(rekindle.PayloadError, match=f"`Price` lacks the field `new`.*{message}"):
        exact.decode(*recorded)


def test_a_field_that_was_never_set_stays_unset(define):
    assert vars(exact.decode(*record(define(MODEL).model_construct()))) == {}


def test_an_incomplete_model_of_an_earlier_release_opens(define):
    state = {"__dict__": {"name": "tea"}, "__pydantic_extra__": None, "__pydantic_private__": None}
    document = json.dumps({"$rk": ["state", "prices:Price", state]}).encode()
    define(MODEL, "name: str", "count: int = 1")
    assert vars(exact.decode(exact.EXACT, len(document).to_bytes(4, "big") + document)) == {"name": "tea", "count": 1}


APP = """
from dataclasses import dataclass, field
import rekindle

app = rekindle.App("added-fields")

@dataclass
class Price:
    cents: int
    {}

@app.workflow
async def order(ctx):
    try:
        price = await ctx.step("quote", Price, 5)
    except Exception:
        price = None
    await ctx.signal("go")
    return price
"""


def test_an_upgrade_is_refused_until_the_field_has_a_default(cluster, client, tmp_path):
    def deploy(added):
        (tmp_path / "prices.py").write_text(APP.format(added))
        cluster.deploy(tmp_path / "prices.py")

    deploy("")
    handle = client.start("added-fields")
    until(lambda: handle.status().questions)
    handle.pause()
    until(lambda: handle.status().status == "paused")
    deploy("tags: list")
    with pytest.raises(rekindle.ClientError, match="lacks the field `tags`"):
        handle.upgrade()
    deploy(FACTORY)
    handle.upgrade()
    handle.resume()
    handle.send("go")
    assert handle.result(TIMEOUT, or_paused=True) == {"cents": 5, "tags": []}
