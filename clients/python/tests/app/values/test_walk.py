"""The signature, the codec and the watch for changes see the same state."""

import contextlib
import copy
import dataclasses
import enum
import sqlite3
import threading
import uuid
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import Mock

import pydantic
import pytest
from rekindle import codecs, editions
from rekindle.codecs import exact
from rekindle.worker.replay.memos import Memos
from rekindle.worker.steps import signatures
from rekindle.worker.values import change_records, digests, leaves, mutations


class Colour(enum.Enum):
    RED = 1
    BLUE = 2


@dataclasses.dataclass
class Record:
    first: Any
    second: Any = None


@dataclasses.dataclass(slots=True)
class Slotted:
    first: Any


class Model(pydantic.BaseModel, extra="allow"):
    first: Any
    _hidden: Any = None


class Pair(NamedTuple):
    first: Any
    second: Any


class Plain:
    __slots__ = ("__cents",)

    def __init__(self, cents: int) -> None:
        self.__cents = cents

    @property
    def cents(self) -> int:
        raise AssertionError("a property was evaluated")

    def add(self) -> None:
        self.__cents += 1


class Basket(list[str]):
    def __init__(self, cents: int) -> None:
        self.cents = cents


@dataclasses.dataclass(frozen=True)
class Seat:
    number: int


@dataclasses.dataclass(slots=True)
class Store:
    cents: int
    connection: sqlite3.Connection | None = None
    _token: str | None = None


class Lazy:
    def __init__(self, first: int) -> None:
        self.first, self.second, self.calls = first, None, 0


class Client:
    def __init__(self, account: str, token: str | None = None) -> None:
        self.account, self.token, self.lock = account, token, threading.Lock()


CLIENT = Client("main")


def pay(order: Any) -> None: ...


def sign(value: Any) -> dict[str, int]:
    run = SimpleNamespace(rules=editions.CURRENT, context=object(), loaded=None, pauses_on_change=True, memos=Memos(Mock(), {}))
    run.role, run.tasks = SimpleNamespace(function=sign), SimpleNamespace(is_concurrent=False)
    call = SimpleNamespace(run=run, function=pay, arguments=(value,), keywords={}, varies=())
    call.is_declared, call.is_untracked, call.has_small_arguments = True, False, leaves.are_small((value,))
    return {name: digest for name, digest, _ in signatures.of_step(call, {})["arguments"]}


def differences(one: Any, other: Any) -> list[str]:
    return sorted({name for name, _ in sign(one).items() ^ sign(other).items()})


def generate(random: Random, changes: list[Callable[[], object]], depth: int = 0) -> Any:
    """Returns a value, and adds a function for each way to change it in place."""
    kind = random.randrange(8 if depth < 3 else 1) if depth else random.randrange(1, 7)
    if kind == 0:
        number = random.randrange(100)
        leaves = [number, number / 2, f"é{number}", None, True, 1 << 70, b"x", Decimal(number), Colour.RED, date(2030, 1, 2)]
        return random.choice([*leaves, uuid.UUID(int=number)])
    members = [generate(random, changes, depth + 1) for _ in range(3 if kind == 5 else 1 if kind in (3, 6) else 2)]
    if kind == 1:
        changes.append(lambda: members.append("new"))
        return members
    if kind == 2:
        mapping = dict(zip(random.choice(["ab", "ba", (1, (2, 3))]), members))
        changes.append(lambda: mapping.update({next(iter(mapping)): "new"}))
        return mapping
    if kind == 3:
        tags = {"a", "b"}
        changes.append(lambda: tags.add("new"))
        return [tags, *members]
    if kind == 7:
        return Pair(*members)
    value = {4: Record, 5: lambda *_: Model(first=None), 6: Slotted}[kind](*members)
    names = {4: ["first", "second", "later"], 5: ["first", "_hidden", "extra"], 6: ["first"]}[kind]
    for name, member in zip(names, members):
        setattr(value, name, member)
    changes.extend(lambda name=name: setattr(value, name, "new") for name in names)
    return value


def copied(value: Any) -> Any:
    return exact.decode(*codecs.join(exact.encode(value)))


def test_a_change_that_one_of_them_sees_is_seen_by_all() -> None:
    for seed in range(400):
        random, changes = Random(seed), []
        value = generate(random, changes)
        restored, before = copied(value), sign(value)
        assert sign(restored) == before, seed
        watch = mutations.watch((pay, None, value), [], sign)
        assert watch.changes(False) == [], seed
        random.choice(changes)()
        assert sign(copied(value)) == sign(value) != before, seed
        record = codecs.join(change_records.wrap(exact.encode(None), watch.changes(False), False))[1]
        assert change_records.repeat((pay, None, restored), change_records.unwrap(record)[2], False, {}), seed
        assert sign(restored) == sign(value), seed


def test_the_digests_are_those_that_journals_have() -> None:
    order = {"lines": [Record(5), Record("x", 1.5)], "tags": {"a", "b"}, "due": date(2030, 1, 2), 7: (Decimal("1.5"), b"x")}
    assert sign(order) == {"order": 181678215148461, "order.first": 34774303238121, "order.second": 134525708702846}


@pytest.mark.parametrize("value", [Record(1), Record([1, {"a": None}], "x"), pydantic.create_model("Line", n=(int, 0))(n=2)])
def test_the_shortcut_for_flat_records_gives_the_same_digests(value: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.delattr(digests.Digests, "_batch")
        short = sign(value)
    monkeypatch.setattr(digests.Digests, "_is_flat", lambda *_: False)
    assert sign(value) == short


def test_undeclared_state_has_columns_of_its_own() -> None:
    model, record = Model(first=1), Record(1)
    model._hidden = record.later = 2
    assert differences(model, Model(first=1)) == ["order._hidden (undeclared)"]
    assert differences(record, Record(1)) == ["order.later (undeclared)"]
    assert differences(Plain(1), Plain(2)) == ["order._Plain__cents"]


def test_the_watch_sees_the_slots_of_a_plain_class() -> None:
    value, fresh = Plain(1), Plain(1)
    watch = mutations.watch((pay, None, value), [], sign)
    value.add()
    assert change_records.repeat((pay, None, fresh), watch.changes(False), False, {})
    assert sign(fresh) == sign(Plain(2))


def repeated(value: Any, fresh: Any, change: Callable[[Any], object]) -> Any:
    """Returns `fresh` after the replay of a step that has changed `value`."""
    watch = mutations.watch((pay, None, value), [], sign)
    change(value)
    record = codecs.join(change_records.wrap(exact.encode(None), watch.changes(False), False))[1]
    change_records.repeat((pay, None, fresh), change_records.unwrap(record)[2], False, {})
    return fresh


@pytest.mark.parametrize("member", [int, Decimal, lambda number: Pair(number, 0), Seat])
def test_a_change_to_a_set_is_repeated_whatever_its_order(member: Callable[[int], Any]) -> None:
    members, removed = list(map(member, range(0, 2048, 8))), member(64)
    value, fresh = set(members), set(reversed(members))
    assert list(value) != list(fresh)
    assert repeated(value, fresh, lambda it: it.symmetric_difference_update([removed, member(1)])) == value


def test_a_change_to_the_members_of_a_set_reaches_the_same_members() -> None:
    def change(members: set[Plain]) -> None:
        for member in members:
            if sign(member) in (sign(Plain(3)), sign(Plain(9))):
                member.add()

    value = set(map(Plain, range(20)))
    assert sign(repeated(value, set(map(Plain, reversed(range(20)))), change)) == sign(value)


def test_the_attributes_of_a_container_count() -> None:
    assert differences(Basket(1), Basket(2)) == ["order.cents"]
    fresh = repeated(Basket(1), Basket(1), lambda it: (it.append("tea"), setattr(it, "cents", 2)))
    assert (fresh, fresh.cents) == (["tea"], 2)


def test_a_change_to_an_array_of_objects_is_found_in_the_first_run() -> None:
    numpy = pytest.importorskip("numpy")
    array = numpy.array([1, "a"], dtype=object)
    watch = mutations.watch((pay, None, array), [], sign)
    assert watch.changes(False) == []
    array[0] = 2
    with pytest.raises(mutations.Unrepeatable):
        change_records.check(watch.changes(False))


@pytest.mark.parametrize("slots", [True, False])
def test_the_hash_that_attrs_has_cached_does_not_count(slots: bool) -> None:
    attrs = pytest.importorskip("attrs")

    @attrs.frozen(cache_hash=True, slots=slots)
    class Sku:
        name: str

    hash(used := Sku("tea"))
    assert sign(used) == sign(Sku("tea")) != sign(Sku("milk"))


def test_a_client_with_slots_counts_without_its_connection() -> None:
    with contextlib.closing(sqlite3.connect(":memory:")) as connection:
        assert differences(Store(5, connection), Store(6, connection)) == ["order.cents"]
        assert sign(Store(5, connection, "secret"))["order._token (undeclared)"]
        assert sign(Store(5, connection)).items() < sign(Store(5)).items()


@pytest.mark.parametrize("count", [2, 20])
@pytest.mark.parametrize("cls", [Record, Lazy])
def test_clients_at_one_place_count_alike_if_only_some_have_connected(cls: Any, count: int) -> None:
    used, fresh = ([cls(number) for number in range(count)] for _ in range(2))
    watch = mutations.watch((pay, None, used), [], sign)
    used[0].second = threading.Lock()
    assert watch.changes(False) == []
    assert sign(used).items() < sign(fresh).items() and "order.first" in sign(used)


def test_the_digest_of_a_growing_chat_does_not_depend_on_earlier_calls() -> None:
    chat = [{"content": f"message {number}"} for number in range(100)]
    for length in range(1, 100):
        sign(chat[:length])
    assert sign(chat) == sign(copied(chat))
    before = sign(chat)
    chat[50]["content"] = "edited"
    assert sign(chat) == sign(copied(chat)) != before


def test_a_field_that_a_step_has_set_counts_as_set_after_a_replay() -> None:
    cls = pydantic.create_model("Update", note=(str, ""), price=(int, 0))
    value, fresh = cls(), cls()
    watch = mutations.watch((pay, None, value), [], sign)
    value.note = "gift"
    change_records.repeat((pay, None, fresh), watch.changes(False), False, {})
    assert fresh.model_dump(exclude_unset=True) == {"note": "gift"}


def test_a_plain_class_may_have_a_model_config_of_its_own() -> None:
    class Assistant:
        model_config = None

        def __init__(self, prompt: str) -> None:
            self.prompt = prompt

    assert differences(Assistant("a"), Assistant("b")) == ["order.prompt"]


def test_class_names_count() -> None:
    assert differences(Slotted(5), dataclasses.make_dataclass("Other", ["first"])(5)) == ["order"]
    assert differences(Record, Slotted) == ["order"]


def test_equal_values_are_equal_however_they_are_stored() -> None:
    polars = pytest.importorskip("polars")
    frame = polars.DataFrame({"name": [f"a rather long name, number {number}" for number in range(9)], "n": range(9)})
    part = frame.filter(polars.col("n") > 6)
    assert sign(part) == sign(polars.DataFrame(part.to_dict(as_series=False))) != sign(frame.head(2))
    assert sign(Decimal("1.50")) == sign(Decimal("1.5")) != sign(Decimal("1.5000000000000000000000000000001"))
    shared = [Record(1)]
    assert sign([shared, [shared]]) == sign([shared, copy.deepcopy([shared])])


def test_a_value_that_contains_itself_is_compared() -> None:
    def family(cents: int) -> Record:
        parent = Record([])
        parent.first += [Record(cents, parent) for _ in range(100)]
        return parent

    assert sign(family(1)) == sign(family(1)) != sign(family(2))


def test_a_client_counts_without_what_it_fills_in() -> None:
    before = sign(CLIENT)
    CLIENT.token = "secret"
    assert sign(CLIENT) == before != sign(Client("other"))
