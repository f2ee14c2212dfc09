"""A change that a replay could not repeat pauses the first run. Any other is repeated."""

import argparse
import array
import asyncio
import collections
import configparser
import csv
import hashlib
import heapq
import io
import itertools
import json
import operator
import queue
import random
import secrets
import threading
from collections.abc import Awaitable, Callable, Iterator
from email.message import EmailMessage
from typing import Any
from xml.dom import minidom
from xml.etree import ElementTree

import httpx
import pytest
import requests

import rekindle
from rekindle import Context, testing

Body = Callable[[Context], Awaitable[Any]]


class Cart:
    def __init__(self, lock: object = None) -> None:
        self.lock, self.total, self.counts = lock, 0, {"items": 0}
        self.receipt: object = None

    def add(self, cents: int) -> None:
        self._book(cents)

    def _book(self, cents: int) -> None:
        self.total += cents

    def count(self, items: int) -> None:
        self.counts["items"] += items

    def print(self) -> None:
        self.receipt = Cart()

    async def quote(self, cents: int) -> int:
        await asyncio.sleep(cents / 100_000)
        return cents


class Api:
    def __init__(self) -> None:
        self.http: httpx.Client | None = None
        self.token: str | None = None
        self.receipt: str | None = None
        self.calls = 0

    def pay(self) -> str:
        if self.http is None:
            self.http = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200, text="paid")))
        self.calls += 1
        self.receipt = self.http.get("http://provider.test").text
        return self.receipt

    def log_in_and_pay(self) -> None:
        if self.token is None:
            self.token = "secret"
        self.pay()


@rekindle.connection_state("token")
class DeclaredApi(Api):
    pass


def run(body: Body) -> Any:
    async def main(ctx: Context) -> Any:
        return await body(ctx)

    return testing.run(rekindle.App("changes").workflow(main))


def concurrently(function: Callable[[], Callable[[int], Any]]) -> Body:
    async def body(ctx: Context) -> None:
        add = function()
        await asyncio.gather(*(ctx.step("add", add, cents) for cents in (300, 700)))

    return body


def adding_to_a_variable() -> Callable[[int], None]:
    total = 0

    def add(cents: int) -> None:
        nonlocal total
        total += cents

    return add


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (concurrently(adding_to_a_variable), "the `nonlocal` variable `total`"),
        (concurrently(lambda: Cart().add), "assigned `Cart.total`"),
        (concurrently(lambda: Cart(threading.Lock()).add), "assigned `Cart.total`"),
        (concurrently(lambda: Cart().count), "an item of a `dict`"),
        (concurrently(lambda: (cart := Cart()) and (lambda cents: vars(cart).update(total=cents))), "assigned `Cart.total`"),
        (concurrently(lambda: (heap := [10]) and (lambda cents: heapq.heappushpop(heap, cents))), "an item of a `list`"),
        (lambda ctx: ctx.step("print", Cart(threading.Lock()).print), "`Cart.receipt` cannot be encoded"),
        (lambda ctx: ctx.step("pay", Api().log_in_and_pay), r'`Api.token` may describe a connection.*connection_state\("token"\)'),
    ],
    ids=["a variable", "an attribute", "beside a lock", "an item", "`vars`", "a heap", "not encodable", "a login"],
)
def test_the_first_run_pauses(body: Body, reason: str) -> None:
    with pytest.raises(testing.Nondeterminism, match=f"{reason}.*return the new value"):
        run(body)


def test_a_step_and_the_role_may_not_change_one_argument_at_once() -> None:
    async def body(ctx: Context) -> None:
        cart = Cart()

        async def add(it: Cart) -> None:
            it.total += 300
            await asyncio.to_thread(lambda: changed.wait(60))

        async def label() -> None:
            cart.receipt = await ctx.step("label", str, "gift")
            changed.set()

        await asyncio.gather(ctx.step("add", add, cart), label())

    changed = threading.Event()
    with pytest.raises(testing.Nondeterminism, match=r"assigned `Cart\.total`"):
        run(body)


REVERSE = operator.methodcaller("reverse")


@pytest.mark.parametrize("has_other_ended", [False, True])
def test_a_replay_repeats_a_change_beside_another_task_that_the_code_of_the_step_does_not_show(has_other_ended: bool) -> None:
    gates = threading.Event(), threading.Event()

    async def body(ctx: Context) -> Any:
        prices = [10, 30]

        async def change() -> None:
            await ctx.step("change", lambda: (not has_other_ended or gates[1].wait(60)) and REVERSE(prices))
            gates[0].set()

        async def other() -> None:
            await ctx.step("other", lambda: has_other_ended or gates[0].wait(60))
            gates[1].set()

        await asyncio.gather(change(), other())
        await ctx.sleep("1h")
        return await ctx.step("report", list, prices)

    assert run(body) == [30, 10]


def test_a_replay_leaves_a_counter_to_the_tasks_that_raise_and_lower_it() -> None:
    async def body(ctx: Context) -> Any:
        cart = Cart()

        async def branch(number: int) -> None:
            for _ in range(3):
                cart.total += 1
                await ctx.step(f"quote {number}", cart.quote, number % 2)
                cart.total -= 1
                await ctx.step(f"wait {number}", cart.quote, 0)

        await asyncio.gather(*map(branch, range(8)))
        await ctx.sleep("1h")
        return await ctx.step("report", int, cart.total)

    assert run(body) == 0


def test_the_role_may_change_what_its_running_steps_have_captured() -> None:
    async def body(ctx: Context) -> Any:
        cart = Cart()

        async def branch(cents: int) -> None:
            cart.add(await ctx.step("quote", cart.quote, cents))
            cart.count(1)

        await asyncio.gather(branch(300), branch(7000))
        await ctx.sleep("1h")
        return [cart.total, cart.counts]

    assert run(body) == [7300, {"items": 2}]


@pytest.mark.parametrize(("cls", "method"), [(Api, "pay"), (DeclaredApi, "log_in_and_pay")])
def test_a_client_connects_again_and_keeps_its_data(cls: type[Api], method: str) -> None:
    async def body(ctx: Context) -> Any:
        api = cls()
        await ctx.step("pay", getattr(api, method))
        await ctx.sleep("1h")
        receipt = api.receipt
        await ctx.step("pay", getattr(api, method))
        return [receipt, api.calls]

    assert run(body) == ["paid", 2]


class Session(Api):
    """Its methods reach their conditions indirectly."""

    def __init__(self) -> None:
        super().__init__()
        self.tokens: dict[str, str] = {}
        self.sent: list[str] = []

    @property
    def is_open(self) -> bool:
        return bool(self.token)

    def login(self) -> str | None:
        return self.token

    def log_in(self) -> None:
        self.token = self.tokens["eu"] = "secret"
        self.pay()

    def by_variable(self) -> None:
        token = self.token
        if token is None:
            self.log_in()

    def by_table(self) -> None:
        is_known = {"eu": self.token, "us": None}.get("eu")
        if not is_known:
            self.log_in()

    def by_property(self) -> None:
        if not self.is_open:
            self.log_in()

    def by_method(self) -> None:
        if self.login() != "secret":
            self.log_in()

    def by_item(self) -> None:
        if self.tokens.get("eu") is None:
            self.log_in()

    def by_reply(self) -> None:
        self.pay()
        assert self.http is not None
        self.sent.append("hello")
        body = {"messages": self.sent, "number": self.calls}
        reply = self.http.post("http://provider.test", json=body)
        if reply.status_code != 200 or not self.http.post("http://provider.test", json=self.sent).text:
            raise ValueError(self.calls)


@pytest.mark.parametrize("method", ["by_variable", "by_table", "by_property", "by_method", "by_item"])
def test_a_login_that_is_tested_indirectly_pauses(method: str) -> None:
    with pytest.raises(testing.Nondeterminism, match=r"`Session\.tokens?` may describe a connection"):
        run(lambda ctx: ctx.step("pay", getattr(Session(), method)))


def test_a_test_of_a_reply_is_no_test_of_what_was_sent() -> None:
    async def body(ctx: Context) -> Any:
        session = Session()
        await ctx.step("send", session.by_reply)
        await ctx.sleep("1h")
        return [session.sent, session.calls]

    assert run(body) == [["hello"], 1]


def test_concurrent_steps_may_share_the_client_of_a_library() -> None:
    async def body(ctx: Context) -> Any:
        http = httpx.Client(transport=httpx.MockTransport(lambda _: httpx.Response(200, headers={"set-cookie": "a=1"})))
        return await asyncio.gather(*(ctx.step("get", lambda: http.get("http://provider.test").status_code) for _ in range(2)))

    assert run(body) == [200, 200]


@pytest.mark.parametrize(("make", "row"), [(io.StringIO, "a\r\n"), (io.BytesIO, b"a\r\n")])
def test_a_replay_repeats_what_steps_did_to_a_buffer(make: Any, row: Any) -> None:
    async def body(ctx: Context) -> Any:
        buffer = make()
        await ctx.step("header", buffer.write, row)
        await ctx.step("rows", lambda: buffer.writelines([row, row]))
        buffer.seek(0)
        await ctx.step("peek", make.readline, buffer)
        await ctx.sleep("1h")
        rest = buffer.read()
        await ctx.step("close", buffer.close)
        await ctx.sleep("1h")
        return [rest == 2 * row, buffer.closed]

    assert run(body) == [True, True]


def drain(items: Any) -> list[Any]:
    return [items.get_nowait() for _ in range(items.qsize())]


@pytest.mark.parametrize(
    ("make", "change", "read", "expected"),
    [
        (lambda: iter([1, 2, 3]), lambda it: next(it), list, [2, 3]),
        (lambda: iter({"a": 1, "b": 2}.items()), lambda it: next(it), list, [["b", 2]]),
        (lambda: zip("abc", map(str, range(3))), lambda it: next(it), list, [["b", "1"], ["c", "2"]]),
        (lambda: iter(range(5)), lambda it: sum(itertools.islice(it, 3)), list, [3, 4]),
        (lambda: (number for number in range(3)), lambda it: sum(it), list, []),
        (lambda: enumerate(itertools.chain("a", "b")), lambda it: list(it), list, []),
        (lambda: itertools.count(7), lambda it: next(it), next, 8),
        (queue.Queue, lambda it: it.put("a"), drain, ["a"]),
        (asyncio.Queue, lambda it: it.put_nowait("a"), drain, ["a"]),
        (threading.Event, lambda it: it.set(), lambda it: it.is_set(), True),
        (asyncio.Event, lambda it: it.set(), lambda it: it.is_set(), True),
        (hashlib.sha256, lambda it: it.hexdigest(), lambda it: it.digest_size, 32),
    ],
)
def test_a_replay_moves_an_iterator_a_queue_or_an_event(make: Any, change: Any, read: Any, expected: Any) -> None:
    async def body(ctx: Context) -> Any:
        value = make()
        await ctx.step("change", change, value)
        await ctx.sleep("1h")
        return await ctx.step("report", lambda seen: seen, read(value))

    assert json.loads(json.dumps(run(body))) == expected


def put(mapping: Any) -> None:
    mapping["to"] = "Zoë <zoe@shop.test>"


def draft() -> EmailMessage:
    mail = EmailMessage()
    mail["Subject"] = "Grüße"
    mail.set_content("Dear Zoë")
    return mail


def with_attachment() -> EmailMessage:
    (mail := draft()).add_attachment("invoice")
    return mail


@pytest.mark.parametrize(
    ("make", "change", "read"),
    [
        *((make, put, lambda it: dict(it)) for make in (collections.UserDict, collections.ChainMap, requests.structures.CaseInsensitiveDict)),
        (lambda: httpx.Headers(encoding="utf-8"), put, lambda it: dict(it)),
        (collections.UserList, lambda it: it.append(1), list),
        (lambda: array.array("i", [7]), lambda it: it.append(1), list),
        (argparse.Namespace, lambda it: setattr(it, "total", 1), repr),
        (lambda: ElementTree.XML("<a><b/></a>"), lambda it: it[0].set("paid", "yes"), ElementTree.tostring),
        (lambda: ElementTree.XML("<a><b/><c/></a>"), lambda it: it.remove(it[0]), ElementTree.tostring),
        (lambda: ElementTree.ElementTree(ElementTree.XML("<a><b/></a>")), ElementTree.indent, lambda it: it.getroot().text),
        (draft, put, bytes),
        (draft, lambda it: it.set_content("Dear Bob"), bytes),
        # Sending it chooses its boundary.
        (with_attachment, lambda it: len(bytes(it)), lambda it: it.get_boundary()),
    ],
)
def test_a_replay_repeats_a_change_to_the_data_of_a_library(make: Any, change: Any, read: Any) -> None:
    async def body(ctx: Context) -> bool:
        value = make()
        await ctx.step("change", change, value)
        changed = await ctx.step("report", lambda seen: seen, read(value))
        await ctx.sleep("1h")
        return bool(read(value) == changed != read(make()))

    assert run(body)


def test_a_step_may_read_an_element_of_minidom() -> None:
    element = minidom.parseString("<order/>").documentElement
    assert run(lambda ctx: ctx.step("read", lambda it: it.tagName, element)) == "order"


def test_a_step_may_send_a_mail_whose_id_differs_in_the_replay() -> None:
    async def body(ctx: Context) -> bool:
        mail = with_attachment()
        mail["Message-ID"] = f"<{secrets.token_hex()}@shop.test>"
        sent = await ctx.step("send", EmailMessage.as_string, mail)
        await ctx.sleep("1h")
        return bool(mail.as_string() == sent)

    assert run(body)


def test_a_replay_repeats_the_rows_of_a_csv_writer() -> None:
    async def body(ctx: Context) -> str:
        buffer = io.StringIO()
        await ctx.step("list", lambda rows: rows.writerow([1]), csv.writer(buffer))
        await ctx.step("dict", lambda rows: rows.writerow({"id": 2}), csv.DictWriter(buffer, ["id"]))
        await ctx.sleep("1h")
        return buffer.getvalue()

    assert run(body) == "1\r\n2\r\n"


@pytest.mark.parametrize(
    ("make", "change"),
    [
        (lambda: ElementTree.Element("invoice"), lambda it: ElementTree.SubElement(it, "line").tag),
        (draft, lambda it: it.add_attachment("invoice")),
        (configparser.ConfigParser, lambda it: it.add_section("shop")),
    ],
)
def test_a_new_part_of_a_document_pauses_the_first_run(make: Any, change: Any) -> None:
    with pytest.raises(testing.Nondeterminism, match="cannot be encoded"):
        run(lambda ctx: ctx.step("change", change, make()))


class Sampler:
    def __init__(self, generator: random.Random) -> None:
        self.generator, self.draws = generator, 0

    def draw(self) -> float:
        self.draws += 1
        return self.generator.gauss(0, 1)


@pytest.mark.parametrize("make", [lambda _: random.Random(3), lambda _: random.Random(), lambda ctx: ctx.random], ids=["seed", "none", "ctx"])
@pytest.mark.parametrize("is_held", [False, True])
def test_a_replay_advances_a_random_generator(make: Any, is_held: bool) -> None:
    async def body(ctx: Context) -> Any:
        sampler, drawn = Sampler(make(ctx)), []
        for _ in range(3):
            drawn.append(await (ctx.step("draw", sampler.draw) if is_held else ctx.step("draw", lambda it: it.gauss(0, 1), sampler.generator)))
            await ctx.sleep("1h")
        return len({*drawn, sampler.draw()})

    assert run(body) == 4


def test_a_replay_leaves_the_random_generators_of_the_process_alone() -> None:
    async def body(ctx: Context) -> int:
        await ctx.step("draw", lambda *draws: [draw() for draw in draws], random.random, random.SystemRandom().random)
        drawn = set()
        for _ in range(3):
            await ctx.sleep("1h")
            drawn.add(await ctx.step("next", lambda: random.random()))
        return len(drawn)

    assert run(body) == 3


def test_a_replay_advances_the_source_of_a_batch() -> None:
    async def body(ctx: Context) -> Any:
        rows = iter(range(5))
        batches: list[object] = []
        while batch := await ctx.step("upload", lambda batch: [*batch], itertools.islice(rows, 2)):
            batches.append(batch)
            await ctx.sleep("1h")
        return [batches, list(rows)]

    assert run(body) == [[[0, 1], [2, 3], [4]], []]


@pytest.mark.parametrize(
    ("make", "change"),
    [
        (hashlib.sha256, lambda it: it.update(b"row")),
        (lambda: (line for line in io.StringIO("a\nb\n")), lambda it: next(it)),
        (lambda: enumerate("ab"), lambda it: next(it)),
    ],
)
def test_a_state_that_cannot_be_restored_pauses_the_first_run(make: Any, change: Any) -> None:
    with pytest.raises(testing.Nondeterminism, match="cannot be restored; pass a list or bytes"):
        run(lambda ctx: ctx.step("change", change, make()))


def zeros() -> Iterator[int]:
    return (0 for _ in range(9))


def first(items: Iterator[int]) -> int:
    return next(items)


def test_a_step_may_leave_a_generator_half_read_that_nothing_uses_again() -> None:
    attempts = itertools.count()

    def flaky(items: Iterator[int]) -> int:
        next(items)
        return 1 // next(attempts)

    async def body(ctx: Context) -> Any:
        rows, begun = iter(range(9)), zeros()
        next(begun)
        kept = (row for row in rows)
        taken = [await ctx.step("kept", first, kept), await ctx.step("begun", first, begun)]
        taken += [await ctx.step("throwaway", first, (row for row in rows)), next(rows)]
        taken += await asyncio.gather(*(ctx.step("each", first, zeros()) for _ in range(2)))
        taken.append(await ctx.step("flaky", flaky, zeros(), retry=rekindle.Retry(attempts=2)))
        await ctx.sleep("1h")
        return [*taken, next(rows)]

    assert run(body) == [0, 0, 1, 2, 0, 0, 1, 3]


@pytest.mark.parametrize(
    ("use", "reason"),
    [
        (lambda ctx, it: ctx.output(next(it)), "has read from it again"),
        (lambda ctx, it: asyncio.sleep(0, next(it)), "has read from it again"),
        (lambda ctx, it: asyncio.sleep(0, list(it)), "has read from it again"),
        (lambda ctx, it: ctx.step("again", first, it), "passes it to another step"),
        (lambda ctx, it: ctx.step("again", lambda: next(it), track_arguments=False), "passes it to another step"),
        (lambda ctx, it: ctx.step("again", id, collections.UserDict(rows=itertools.islice(it, 1))), "passes it to another step"),
    ],
)
def test_the_role_pauses_when_it_uses_a_half_read_generator_again(use: Any, reason: str) -> None:
    async def body(ctx: Context) -> None:
        items = zeros()
        await ctx.step("peek", first, items)
        await use(ctx, items)

    with pytest.raises(testing.Nondeterminism, match=f"step `peek` has advanced a generator.*{reason}"):
        run(body)


def test_concurrent_steps_may_not_share_a_generator() -> None:
    async def peek(items: Iterator[int]) -> int:
        return next(items)

    async def body(ctx: Context) -> None:
        items = zeros()
        await asyncio.gather(ctx.step("peek", peek, items), ctx.step("peek", peek, items))

    with pytest.raises(testing.Nondeterminism, match="has advanced a .?generator"):
        run(body)


def test_a_half_read_generator_may_not_change_the_role_s_objects() -> None:
    async def body(ctx: Context) -> None:
        stack = [1, 2, 3]
        await ctx.step("pop", first, (stack.pop() for _ in range(3)))

    with pytest.raises(testing.Nondeterminism, match="changes other objects"):
        run(body)


def test_a_step_that_feeds_another_task_through_a_queue_pauses() -> None:
    async def produce(items: asyncio.Queue[int]) -> None:
        await items.put(1)

    async def body(ctx: Context) -> None:
        items = asyncio.Queue[int]()
        await asyncio.gather(ctx.step("produce", produce, items), items.get())

    with pytest.raises(testing.Nondeterminism, match="put items into a `Queue`"):
        run(body)


def test_a_replay_does_not_set_the_event_of_a_connection() -> None:
    class Feed:
        def __init__(self) -> None:
            self.http, self.connected = httpx.Client(), threading.Event()

        def connect(self) -> None:
            self.connected.set()

    seen: list[bool] = []

    async def body(ctx: Context) -> None:
        feed = Feed()
        await ctx.step("connect", feed.connect)
        seen.append(feed.connected.is_set())
        await ctx.sleep("1h")

    run(body)
    assert seen[:2] == [True, False]
