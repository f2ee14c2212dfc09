"""A replay or a restore must compute what the first run did. `crash="everywhere"` compares the results."""

import asyncio
import dataclasses
import json
import random
from unittest import mock

import numpy as np
import pytest

import rekindle
from rekindle import codecs, durations
from rekindle.codecs import exact
from rekindle.testing import run
from tools.cluster import ROOT


def test_a_checkpoint_without_state_is_not_a_first_start(solo):
    charges = []

    async def role(ctx):
        if ctx.restored is None:
            await ctx.step("charge", charges.append, 1, unknown=int)
        await ctx.checkpoint()
        await ctx.sleep(1)

    run(solo(role), crash="everywhere")
    assert charges == [1]


async def checkpoint_at_the_end(ctx):
    order, rng = ctx.uuid(), ctx.random
    done, seen = ctx.restored or (0, [])
    while done < 5:
        seen += [str(ctx.uuid()), rng.random()]
        if done in (1, 4):
            seen.append(await ctx.step("key", rekindle.idempotency_key, idempotent=True))
        done += 1
        await ctx.checkpoint((done, seen))
    return str(order), seen


async def draws_before_the_loop(ctx):
    order, salt = ctx.uuid(), ctx.random.random()
    first, seen = ctx.restored or (await ctx.step("first", int, idempotent=True), [])
    for done in range(first, 3):
        ticket = ctx.uuid()
        await ctx.checkpoint((done, seen))
        seen += [str(ticket), str(ctx.uuid()), await ctx.step("key", rekindle.idempotency_key, idempotent=True)]
    return str(order), salt, seen


async def two_checkpoints_in_a_round(ctx):
    done, seen = ctx.restored or (0, [])
    while done < 3:
        await ctx.checkpoint((done, seen))
        seen.append(await ctx.step("key", rekindle.idempotency_key, idempotent=True))
        done += 1
        await ctx.checkpoint((done, seen))
    return seen


async def pops_from_a_set(ctx):
    todo, seen = ctx.restored or ({f"page-{n}" for n in range(20)}, [])
    while len(todo) > 14:
        await ctx.checkpoint((todo, seen))
        seen.append(todo.pop())
        await ctx.sleep(1)
    return seen + list(todo)


@dataclasses.dataclass
class Chat:
    lines: list
    turns: int = 0


def answer(chat, scores):
    chat.lines.append({"text": "answer"})
    chat.turns += 1
    scores += 1


async def step_changes_its_arguments(ctx):
    lines, scores = ["question"], np.zeros(2)
    chat = Chat(lines)
    await ctx.step("answer", answer, chat, scores=scores, idempotent=True)
    await ctx.step("bound", lines.append, "bound", idempotent=True)
    await ctx.step("closure", lambda: lines[1].update(seen=True), idempotent=True)
    await ctx.sleep(1)
    return lines, chat.turns, scores.tolist()


async def timer_cancels_a_sleep(ctx):
    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(ctx.sleep("1h"), 0.001)
    return await ctx.step("fallback", abs, 1, idempotent=True)


@pytest.mark.parametrize(
    "role",
    [
        checkpoint_at_the_end,
        draws_before_the_loop,
        two_checkpoints_in_a_round,
        pops_from_a_set,
        step_changes_its_arguments,
        timer_cancels_a_sleep,
    ],
)
def test_every_crash_gives_the_same_result(solo, role):
    assert run(solo(role), crash="everywhere")


def test_the_time_before_a_loop_is_the_same_after_a_restore(solo):
    async def role(ctx):
        started = ctx.now()
        for number in range(ctx.restored or 0, 3):
            await ctx.checkpoint(number)
            await ctx.output((ctx.now() - started).total_seconds())
            await ctx.sleep("1m")
        return (ctx.now() - started).total_seconds()

    assert run(solo(role, checkpoint_every=1), crash="everywhere") == 180


def test_a_change_in_one_of_many_rows_is_repeated(solo):
    def mark(rows):
        rows[40]["seen"] = True
        rows.append(rows[3])

    async def role(ctx):
        rows = [{"id": number, "seen": 1} for number in range(50)]
        await ctx.step("mark", mark, rows, idempotent=True)
        await ctx.sleep(1)
        return [row["id"] for row in rows if row["seen"] is True], rows[-1] is rows[3]

    assert run(solo(role), crash="everywhere") == [[40], True]


def test_a_changed_member_that_is_replaced_by_its_earlier_value_is_replaced_on_replay(solo):
    def flush(state):
        state["pending"].append("last")
        state["pending"] = []

    async def role(ctx):
        state = {"pending": (sent := [])}
        await ctx.step("flush", flush, state, idempotent=True)
        await ctx.sleep(1)
        return state, sent

    assert run(solo(role), crash="everywhere") == [{"pending": []}, ["last"]]


def test_a_change_that_cannot_be_repeated_stops_the_first_run(solo):
    async def role(ctx):
        items = []
        await ctx.step("fill", items.append, object(), idempotent=True)
        await ctx.sleep(1)
        return len(items)

    with pytest.raises(Exception, match=r"test_replay_identity.py:\d+: step `fill` changed an object"):
        run(solo(role), replay=False)


class Crawler:
    async def fetch(self, page):
        if page == "slow":
            EVENTS["started"].set()
            await EVENTS["second"].wait()
        elif page == "first":
            await EVENTS["started"].wait()
        else:
            EVENTS["second"].set()
        return {"page": page}


EVENTS = {}


def test_a_replay_does_not_undo_the_assignment_of_another_task(solo):
    async def role(ctx):
        EVENTS.update(started=asyncio.Event(), second=asyncio.Event())
        crawler = Crawler()
        crawler.last = {"page": "none"}

        async def crawl():
            for page in ("first", "second"):
                crawler.last = await ctx.step(page, crawler.fetch, page)

        await asyncio.gather(crawl(), ctx.step("slow", crawler.fetch, "slow"))
        await ctx.sleep(1)
        await ctx.sleep(1)
        return crawler.last

    assert run(solo(role), crash=("a", 4)) == {"page": "second"}


def test_a_replay_repeats_a_replacement_beside_another_task(solo):
    async def role(ctx):
        pages = {"last": ["none"]}
        await asyncio.gather(ctx.step("set", pages.update, last=["first"], idempotent=True), ctx.sleep(1))
        await ctx.sleep(1)
        return pages

    assert run(solo(role), crash="everywhere") == {"last": ["first"]}


CHATS = {"support": Chat([])}


def test_a_member_of_a_global_variable_is_not_replayed(solo):
    async def role(ctx):
        for _ in range(2):
            await ctx.step("answer", answer, CHATS["support"], 0, idempotent=True)
        await ctx.sleep(1)

    run(solo(role), crash="everywhere")


def test_a_step_takes_a_mock_of_a_container(solo):
    async def role(ctx):
        return await ctx.step("use", bool, mock.Mock(spec=dict))

    assert run(solo(role)) is True


def copy(value, **options):
    return exact.decode(*codecs.join(exact.encode(value, **options)))


@pytest.mark.parametrize("seed", range(30))
def test_a_restored_set_keeps_its_order_through_further_changes(seed):
    def change(value, rng):
        return [value.pop() if value and rng.random() < 0.4 else value.add(rng.randrange(999)) for _ in range(seed * 9)]

    original = set()
    change(original, random.Random(seed))
    restored, frozen = copy((original, frozenset(original)), set_order=True)
    assert list(frozen) == list(frozenset(original))
    assert change(restored, random.Random(0)) == change(original, random.Random(0))
    assert list(restored) == list(original)


@pytest.mark.parametrize("value", ["text", 7, 0.5, b"data", (1, 2), [1], {"a": 1}, {1}])
def test_subclasses_of_builtin_types_keep_their_type(value, monkeypatch):
    cls = type("Tagged", (type(value),), {"__module__": __name__})
    monkeypatch.setitem(globals(), "Tagged", cls)
    original = cls(value)
    original.tag = "x"
    restored = copy(original)
    assert (type(restored), restored, restored.tag) == (cls, value, "x")


def test_numpy_times_keep_their_meaning_in_messages():
    moment, span = np.datetime64("2026-01-02T03:04:05.123456789"), np.timedelta64(1500000000, "ns")
    encoded = codecs.join(codecs.encode([moment, span]))
    assert codecs.decode(*encoded) == ["2026-01-02T03:04:05.123456789", 1.5]
    assert codecs.decode(*encoded, tuple[np.datetime64, np.timedelta64]) == (moment, span)


def test_bfloat16_arrays_keep_their_dtype():
    import ml_dtypes

    array = np.array([1.5, -2], ml_dtypes.bfloat16)
    for restored in (copy(array), codecs.decode(*codecs.join(codecs.encode(array)))):
        assert restored.dtype == array.dtype and restored.tolist() == [1.5, -2]
    assert copy(np.zeros(2, [("weight", ml_dtypes.bfloat16)])).dtype["weight"] == array.dtype


def test_durations_match_the_shared_vectors():
    vectors = json.loads((ROOT / "clients" / "conformance" / "durations.json").read_text())
    assert {text: durations.milliseconds(text, "it") for text in vectors["valid"]} == vectors["valid"]
    for text in vectors["invalid"]:
        with pytest.raises(ValueError, match="not a duration"):
            durations.seconds(text)


def test_a_replay_keeps_a_flag_that_another_task_has_reset(solo):
    events = []

    class Box:
        def __init__(self):
            self.flag = False

        async def fetch(self, number):
            if number == 9:
                events.append(asyncio.Event())
                await events[-1].wait()
            while number == 1 and not events:
                await asyncio.sleep(0.01)
            if number == 2:
                events[-1].set()

    async def role(ctx):
        box = Box()

        async def flip_twice():
            for number in (1, 2):
                await ctx.step("a", box.fetch, number, idempotent=True)
                box.flag = not box.flag

        await asyncio.gather(flip_twice(), ctx.step("b", box.fetch, 9, idempotent=True))
        await ctx.sleep(1)
        await ctx.sleep(1)
        return box.flag

    assert run(solo(role), crash=("a", 4)) is False
