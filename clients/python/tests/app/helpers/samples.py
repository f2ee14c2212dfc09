"""Values whose digests release 0.5.0 has computed. The digests cover the names of this module and its classes."""

import collections
import dataclasses
import enum
import functools
import io
import threading
import types
import uuid
from collections.abc import Callable
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from typing import Any, Generic, NamedTuple, TypeVar

import rekindle

T = TypeVar("T")


class Colour(enum.Enum):
    RED = 1
    BLUE = 2


class Right(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: int = 0


@dataclasses.dataclass
class Line:
    price: Any
    tags: list[str] = dataclasses.field(default_factory=list)
    tax: int = 0

    @functools.cached_property
    def total(self) -> Any:
        return self.price + self.tax


@dataclasses.dataclass(slots=True)
class SlottedLine:
    price: int
    later: int = dataclasses.field(init=False)


class Plain:
    def __init__(self, item: Any) -> None:
        self.item = item

    def charge(self) -> None: ...


class Slotted:
    __slots__ = ("__hidden", "__weakref__", "cents", "unset")

    def __init__(self, cents: int) -> None:
        self.cents, self.__hidden = cents, cents + 1


class SlottedChild(Slotted):
    def __init__(self, cents: int) -> None:
        super().__init__(cents)
        self.note = "child"


class Redeclared(Slotted):
    __slots__ = ("cents",)


class Shadowed(Slotted):
    __slots__ = ()
    unset = property(lambda self: "computed")


class Fallback(Slotted):
    __slots__ = ()

    def __getattr__(self, name: str) -> Any:
        if name == "unset":
            return "loaded"
        raise AttributeError(name)


class Box(Generic[T]):
    __slots__ = ("__fields_set__", "__orig_class__", "item")

    def __init__(self, item: T) -> None:
        self.item, self.__fields_set__ = item, {"item"}


class MailClient:
    __slots__ = ("_host", "lock", "sent")

    def __init__(self, host: str) -> None:
        self._host, self.lock, self.sent = host, threading.Lock(), 3


class Declined(Exception):
    def __init__(self, reason: Any) -> None:
        super().__init__(reason)
        self.reason = reason


class Label(str):
    colour: Colour


class Money:
    def __init__(self, cents: int, colour: Colour) -> None:
        self.cents, self.colour = cents, colour


rekindle.register_codec(Money, lambda money: [money.cents, money.colour], lambda fields: Money(*fields))

SERVICE, CACHE = Plain("main"), {"key": 1}


def pay(order: Any, currency: str = "EUR") -> None: ...


def ship(order: Any) -> None: ...


def having(value: T, **attributes: Any) -> T:
    vars(value).update(attributes)
    return value


def cycle() -> Plain:
    value = Plain([])
    value.item.append(value)
    return value


VALUES: dict[str, Callable[[], Any]] = {
    "scalars": lambda: [None, True, -1, 1.5, "é\ud800"],
    "number": lambda: 7,
    "text": lambda: "x" * 100,
    "large numbers": lambda: [1 << 70, float("inf")],
    "json": lambda: {"b": [1, {"a": None}], "a": "x"},
    "chat": lambda: [{"role": "user", "content": f"message {number}"} for number in range(100)],
    "tuple": lambda: (1, "a", (2,)),
    "other keys": lambda: {1: "a", (2, 3): "b", Colour.RED: "c"},
    "sets": lambda: [{"b", "a"}, frozenset({2, 1})],
    "bytes": lambda: [b"x", bytearray(b"y"), bytes(70_000)],
    "collections": lambda: [collections.deque([1]), collections.OrderedDict(b=1, a=2), collections.Counter("aab")],
    "views": lambda: [types.MappingProxyType({"a": 1}), {"a": 1}.values(), {"a": 1}.keys(), range(3)],
    "times": lambda: [date(2030, 1, 2), datetime(2030, 1, 2, tzinfo=timezone.utc), timedelta(1)],
    "printed": lambda: [Decimal("1.50"), Fraction(1, 3), uuid.UUID(int=5)],
    "enums": lambda: [Colour.RED, Right.READ, Right.READ],
    "named tuple": lambda: Point(1),
    "dataclass": lambda: [Line(5), Line(Colour.BLUE, ["a"], 1)],
    "dataclass with later attributes": lambda: having(Line(5), total=5, _note="gift"),
    "dataclass with slots": lambda: SlottedLine(5),
    "namespace": lambda: types.SimpleNamespace(b=1, a=Colour.RED),
    "plain object": lambda: Plain([Plain(1)]),
    "slots": lambda: Slotted(5),
    "slots and a dict": lambda: SlottedChild(5),
    "slot declared twice": lambda: Redeclared(5),
    "slot behind a property": lambda: Shadowed(5),
    "slot with a fallback": lambda: Fallback(5),
    "generic with slots": lambda: Box[int](5),
    "holder": lambda: having(Plain(5), lock=threading.Lock()),
    "client": lambda: MailClient("mail"),
    "global object": lambda: SERVICE,
    "global container": lambda: CACHE,
    "method": lambda: Plain(5).charge,
    "partial": lambda: functools.partial(pay, Colour.RED, currency="USD"),
    "class": lambda: Line,
    "exception": lambda: Declined("funds"),
    "exception with an enum": lambda: Declined(Colour.RED),
    "text with an enum": lambda: having(Label("a"), colour=Colour.RED),
    "codec with an enum": lambda: Money(5, Colour.BLUE),
    "stream": lambda: io.BytesIO(b"a"),
    "iterator": lambda: [5, iter("ab")],
    "cycle": cycle,
    "message": lambda: rekindle.Message("a", "task", "application/json", b"1"),
}
