"""A long list comes back from its table exactly as it does from the encoding of each item."""

import dataclasses
import enum
import json
import random
import runpy
import sys
import threading
from collections.abc import Callable
from datetime import date
from decimal import Decimal
from importlib import import_module
from typing import Any, Generic, TypeVar
from unittest.mock import Mock

import pydantic
import pytest

import rekindle
from rekindle import Context, codecs, masking, testing
from rekindle.codecs import envelope, exact
from rekindle.worker.values import change_records, kinds, mutations

T = TypeVar("T")
ROWS = 40


class Speaker(str, enum.Enum):
    USER = "user"
    MODEL = "model"


@dataclasses.dataclass
class Line:
    sku: Any
    quantity: Any = 1


@dataclasses.dataclass(frozen=True, slots=True)
class Point:
    y: Any
    x: Any = 0


class Message(pydantic.BaseModel, extra="allow"):
    content: Any
    parts: Any = ()
    _seen: int = 0


class Note(pydantic.BaseModel):
    text: Any


class CountedNote(Note):
    def __setstate__(self, state: dict[Any, Any]) -> None:
        super().__setstate__(state)
        self.text += 1


class Page(pydantic.BaseModel, Generic[T]):
    item: Any = None


@dataclasses.dataclass
class PricedLine:
    sku: Any
    quantity: Any = 1
    cents: int = 5


def annotated_line(value: Any) -> Line:
    line = Line(value)
    vars(line)["note"] = value
    return line


LEAVES = [None, True, 1, 1.0, 1 / 3, -0.0, 1 << 70, float("inf"), float("nan"), "", "a\0", "user", *Speaker, b"x", Decimal("1.0"), date(2027, 1, 1)]
SHAPES: list[Callable[[Any], Any]] = [
    Line, Point, annotated_line, lambda it: Message(content=it), lambda it: Message.model_validate({"content": 0, "more": it}),
    lambda it: Message.model_construct(parts=it), lambda it: Page[int](item=it), lambda it: Note(text=it), lambda it: [it], lambda it: (it, 1), lambda it: [],
    lambda it: {"a": it, "b": 1}, lambda it: {"b": 1, "a": it}, lambda it: {"user": it}, lambda it: {Speaker.USER: it},
    lambda it: {"$rk": it}, lambda it: {}, lambda it: {"x", "y"}, lambda it: {1}, lambda it: {True},
]


def column(chance: random.Random, depth: int) -> list[Any]:
    if not depth:
        return chance.choices(chance.sample(LEAVES, chance.choice([1, 1, 2])), k=2 * ROWS)
    shapes = chance.sample(SHAPES, chance.choice([1, 1, 2]))
    return [chance.choice(shapes)(it) for it in column(chance, depth - 1)]


def through_table(value: Any) -> Any:
    return exact.decode(*codecs.join(exact.encode(value, tables=True)))


def as_earlier_releases_decode(value: Any) -> Any:
    content_type, body = codecs.join(exact.encode(value, tables=True))
    plain_calls = exact._KINDS | {"call": lambda name, arguments: (exact.resolve(name)(*arguments) if name == "builtins:map" else exact._build_call(name, arguments))}
    return json.loads(body) if content_type == codecs.JSON else envelope.read(body, plain_calls)


def test_random_lists_keep_their_types_their_order_and_their_unset_fields() -> None:
    for seed in range(200):
        chance = random.Random(seed)
        items = column(chance, chance.randrange(4))
        value = items if seed % 4 else {str(at): it for at, it in enumerate(items)}
        decoded = through_table(value)
        assert codecs.join(exact.encode(decoded)) == codecs.join(exact.encode(value)), seed
        assert codecs.join(exact.encode(as_earlier_releases_decode(value))) == codecs.join(exact.encode(value)), seed
        assert codecs.join(exact.encode(decoded, tables=True)) == codecs.join(exact.encode(value, tables=True)), seed


def test_a_table_names_its_class_once_and_needs_no_new_kind() -> None:
    body = codecs.join(exact.encode([[Line("a")] * ROWS, [Message(content=Speaker.USER)] * ROWS], tables=True))[1]
    assert (body.count(b":Line"), body.count(b":Message"), body.count(b":Speaker")) == (1, 1, 1)
    used: set[str] = set()
    json.loads(envelope.split(body)[0], object_hook=lambda it: used.update(it.get(envelope.TAG, [])[:1]))
    assert used == {"call", "name"}


@pytest.mark.parametrize("value", [
    [{"role": "user", "content": "a"}, {"role": "tool", "content": None, "id": 7}] * ROWS,
    {"data": [{"embedding": [at / 7 for at in range(ROWS)]} for _ in range(3)]},
    [[at / 7 for at in range(2000)]] * ROWS,
])
def test_long_json_lists_are_tables_too(value: Any) -> None:
    content_type, body = codecs.join(exact.encode(value, tables=True))
    assert content_type == exact.EXACT and len(body) < len(json.dumps(value))
    assert json.dumps(exact.decode(content_type, body)) == json.dumps(value)


def test_packed_floats_come_back() -> None:
    values = [*(at / 7 for at in range(ROWS)), float("nan"), float("-inf"), -0.0, 5e-324]
    assert b"struct:unpack" in codecs.join(exact.encode(values, tables=True))[1]
    assert repr(through_table(values)) == repr(values)


def test_a_cycle_through_dicts_is_refused_after_few_tables(monkeypatch: pytest.MonkeyPatch) -> None:
    parent: dict[str, Any] = {}
    parent["children"] = [{"id": at, "parent": parent} for at in range(ROWS)]
    sizes, table = [], exact._table
    monkeypatch.setattr(exact, "_table", lambda values, writer: sizes.append(len(values)) or table(values, writer))
    with pytest.raises(rekindle.PayloadError, match="contains itself"):
        exact.encode(parent, tables=True)
    assert sum(sizes) < 500_000


def test_a_deep_value_has_tables_only_at_its_top() -> None:
    deep: Any = 0
    for _ in range(60):
        deep = {"reply": deep}
    body = codecs.join(exact.encode([deep] * ROWS, tables=True))[1]
    assert body.count(b'"builtins:dict"') == exact._MAX_TABLE_LEVELS
    assert exact.decode(exact.EXACT, body) == [deep] * ROWS


def test_many_shapes_of_dicts_are_grouped_in_one_pass() -> None:
    class Order(list[int]):
        passes = 0

        def __iter__(self) -> Any:
            self.passes += 1
            return super().__iter__()

    exact._grouped([{str(at): at} for at in range(ROWS)], list(range(ROWS)), order := Order(range(ROWS)), envelope.Writer())
    assert order.passes == 1


@pytest.mark.parametrize("value", [[{"a": 0.5}] * 31, list(range(1000)), [0.0] * 1000, dict.fromkeys(map(str, range(ROWS)), "a")])
def test_a_value_that_needs_no_table_stays_json(value: Any) -> None:
    assert codecs.join(exact.encode(value, tables=True)) == (codecs.JSON, envelope.dump(value))


def test_a_model_restores_itself_in_its_own_way() -> None:
    assert [it.text for it in through_table([CountedNote(text=1)] * ROWS)] == [2] * ROWS


def test_decoded_items_share_nothing() -> None:
    first, second, *_ = through_table([Message(content=[])] * ROWS)
    first.content.append(1)
    first.parts = 2
    assert (second.content, second.model_fields_set) == ([], {"content"})


@pytest.mark.parametrize("odd", ["é", "a\0b", "\ud800", Speaker.USER, None])
def test_many_texts_come_back(odd: Any) -> None:
    texts = through_table(([*["", "a"] * 2500, odd],))[0]
    assert (len(texts), texts[:2], texts[-1], type(texts[-1])) == (5001, ["", "a"], odd, type(odd))


@pytest.mark.parametrize("odd", ["é", "a\0b", "\ud800"])
def test_long_texts_come_back(odd: str) -> None:
    messages = [Message(content=it) for it in ["a" * 1000] * ROWS + [odd]]
    assert through_table(messages) == messages


def test_a_class_may_gain_a_field(monkeypatch: pytest.MonkeyPatch) -> None:
    recorded = codecs.join(exact.encode([Line("a")] * ROWS, tables=True))
    monkeypatch.setattr(sys.modules[__name__], "Line", PricedLine)
    assert [vars(it) for it in exact.decode(*recorded)] == [{"sku": "a", "quantity": 1, "cents": 5}] * ROWS


def test_a_cycle_and_a_lock_are_refused() -> None:
    lines: list[Line] = []
    lines += [Line(lines) for _ in range(300)]
    with pytest.raises(rekindle.PayloadError, match="contains itself"):
        exact.encode(lines, tables=True)
    with pytest.raises(rekindle.PayloadError, match="lock"):
        exact.encode([Line(threading.Lock())] * ROWS, tables=True)


def frame() -> Any:
    return import_module("pandas").DataFrame({"sku": [f"sku-{at}" for at in range(5000)]})


def test_a_frame_that_an_earlier_release_has_digested_is_changed_again(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(exact, "_MIN_ROWS", 1 << 30)
        first = frame()
        watch = mutations.watch((frame, None, first), [], frame)
        first.loc[7, "sku"] = "other"
        changes = watch.changes(False)
    assert changes[0].after == kinds.outline([kinds.digest([first])]) != kinds.outline(kinds.ENCODED.read(first))
    change_records.repeat((frame, None, second := frame()), changes, False, {})
    assert second.equals(first)


def large_frame() -> Any:
    table = frame().assign(price=0.0, note=lambda it: it["sku"].astype(object), size="s").astype({"size": "category"})
    return table.set_axis(table["sku"].array)


@pytest.mark.parametrize("edit", [
    "", "it.iloc[7, 0] = 'other'", "it.iloc[7, 1] = -0.0", "it.iloc[7, 2] = [1]", "it['note'].array[7] = 'other'", "it['more'] = 1",
    "it['size'] = it['size'].cat.add_categories('m')", "it['note'] = it['note'].astype('string')", "it.attrs['unit'] = 'kg'",
    "it.index.name = 'key'", "it.columns.name = 'field'", "it.index = it.index[::-1]", "del it['note']",
    "it.iloc[7, 0] = 'SKU-7'.lower()",
])
def test_the_copy_of_a_frame_gives_the_same_changes_as_its_encoding(edit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def changes(is_encoded: bool) -> list[Any]:
        with monkeypatch.context() as patch:
            patch.setattr(exact, "repeatable_state", counter := Mock(wraps=exact.repeatable_state))
            watch = mutations.watch((frame, None, table := large_frame()), [], frame)
        assert counter.called == is_encoded
        exec(edit, {"it": table})
        return [change[:4] for change in watch.changes(False)]

    with_copy = changes(is_encoded=False)
    monkeypatch.setattr("rekindle.codecs.custom.pandas_exact._COPIED_CELLS", ())
    assert with_copy == changes(is_encoded=True)
    assert bool(with_copy) == (edit != "" and "SKU" not in edit)


@pytest.mark.parametrize("index", [["price"], ["size"], ["size", "sku"], "times"])
def test_the_copy_of_a_frame_has_its_encoding(index: Any) -> None:
    table = large_frame()
    table = table.set_axis(import_module("pandas").date_range("2027", periods=len(table), tz="UTC")) if index == "times" else table.set_index(index)
    for value in (table, import_module("pandas").concat([table["note"]] * 2)):
        assert mutations.Watch((value,), {}).contents()[id(value)] == kinds.ENCODED.read(value)


def test_a_change_inside_a_cell_of_a_large_frame_is_repeated() -> None:
    first, second = (frame().assign(tags=[[] for _ in range(5000)]) for _ in range(2))
    watch = mutations.watch((frame, None, first), [], frame)
    first.iloc[7, 1].append("new")
    change_records.repeat((frame, None, second), watch.changes(False), False, {})
    assert second.iloc[7, 1] == ["new"]


def test_a_replay_repeats_the_changes_to_long_lists_and_a_frame() -> None:
    def answer(history: list[Message]) -> None:
        history.append(Message(content="new"))

    def quote(history: list[Message]) -> None:
        history.append(history[3])

    def edit(history: list[Message], table: Any) -> None:
        history[5].content = table.loc[7, "sku"] = "edited"
        answer(history)

    async def chat(ctx: Context) -> Any:
        history, table = await ctx.step("load", lambda: [Message(content=at) for at in range(300)]), frame()
        for step in (answer, answer, quote):
            await ctx.step(step.__name__, step, history)
        await ctx.step("edit", edit, history, table)
        await ctx.sleep("1h")
        return [[it.content for it in history[-5:]], history[-2] is history[3], history[5].content, table.loc[7, "sku"]]

    assert testing.run(rekindle.App("tables").workflow(chat)) == [[299, "new", "new", 3, "new"], True, "edited", "edited"]


def test_a_compensation_gets_a_long_list_as_it_was() -> None:
    undone: list[Any] = []

    async def order(ctx: Context) -> None:
        lines = [Line(at) for at in range(ROWS)]
        await ctx.step("book", len, lines, compensate=lambda count, booked: undone.append(booked))
        lines.clear()
        await ctx.sleep("1h")
        raise rekindle.TerminalError("declined")

    with pytest.raises(rekindle.SessionFailed):
        testing.run(rekindle.App("tables").workflow(order))
    assert undone == [[Line(at) for at in range(ROWS)]]


@pytest.mark.parametrize(("secret", "content_type"), [("123456", codecs.JSON), ("12.3456", codecs.JSON), ("sk-123456", exact.EXACT)])
def test_a_result_stays_json_if_a_secret_could_match_its_numbers(secret: str, content_type: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [{"id": 91234567} for _ in range(ROWS)]

    async def load(ctx: Context) -> bool:
        return bool(await ctx.step("load", lambda: rows) == rows)

    monkeypatch.setenv("REKINDLE_SECRET_NAMES", "UNSET_PIN,PIN")
    monkeypatch.setenv("PIN", secret)
    monkeypatch.setattr("rekindle.worker.steps.attempt.HAS_NUMERIC_SECRET", runpy.run_path(masking.__file__)["HAS_NUMERIC_SECRET"])
    monkeypatch.setattr(exact, "decode", decode := Mock(wraps=exact.decode))
    assert testing.run(rekindle.App("tables").workflow(load))
    assert {call.args[0] for call in decode.call_args_list} == {content_type}
