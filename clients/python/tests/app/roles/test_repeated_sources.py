"""The clocks and random values of the standard library in a role, against an agent that only answers `ctx.sleep` and keeps memos."""

import asyncio
import dataclasses
import datetime
import functools
import json
import logging
import os
import pickle
import random
import secrets
import subprocess
import sys
import time
import uuid
from collections import deque
from collections.abc import Awaitable, Callable
from random import getrandbits
from time import perf_counter
from typing import Any
from uuid import uuid4

import pytest

import rekindle
from rekindle import testing
from rekindle.codecs import exact
from rekindle.worker.host import Host
from rekindle.worker.replay.sources import clock, interception
from rekindle.worker.transport import real_time

HOUR = 3600
Body = Callable[[rekindle.Context], Awaitable[Any]]


@dataclasses.dataclass
class Stamped:
    at: datetime.datetime = dataclasses.field(default_factory=datetime.datetime.now)


SOURCES: dict[str, Callable[[], object]] = {
    "time": time.time,
    "time_ns": time.time_ns,
    "monotonic": time.monotonic,
    "perf_counter": perf_counter,
    "perf_counter_ns": time.perf_counter_ns,
    "clock_gettime": lambda: time.clock_gettime(time.CLOCK_REALTIME),
    "strftime": lambda: time.strftime("%c"),
    "gmtime": time.gmtime,
    "loop": lambda: asyncio.get_running_loop().time(),
    "now": lambda: datetime.datetime.now(tz=datetime.timezone.utc),
    "default_factory": Stamped,
    "today": datetime.datetime.today,
    "date": datetime.date.today,
    "random": random.random,
    "getrandbits": lambda: getrandbits(70),
    "sample": lambda: random.sample(range(1000), 5),
    "gauss": lambda: random.gauss(0, 1),
    "uuid4": uuid4,
}


class Session:
    """Each `play` is an instance that repeats the answers of the earlier ones. `lead` moves the real clocks."""

    def __init__(self, body: Body, monkeypatch: pytest.MonkeyPatch) -> None:
        self.app, self.lead, self.seed = rekindle.App("sources"), 0.0, secrets.token_hex(16)
        self.memos: dict[str, str] = {}
        self.times: list[int] = []
        self.checkpoints: list[tuple[int, str, bytes]] = []
        self.values: list[Any] = []
        unix, monotonic = real_time.unix, real_time.monotonic
        monkeypatch.setattr(real_time, "unix", lambda: unix() + self.lead)
        monkeypatch.setattr(real_time, "monotonic", lambda: monotonic() + self.lead)
        self._began = self._now()

        @self.app.workflow(checkpoint_every=1)
        async def flow(ctx: rekindle.Context) -> None:
            self.values.append(await body(ctx))
            await ctx.sleep(0)

    def play(self, checkpoint: int | None = None) -> Any:
        asyncio.run(self._play(None if checkpoint is None else self.checkpoints[checkpoint]))
        self.lead += 24 * HOUR
        return self.values[-1]

    def _now(self) -> int:
        return int(real_time.unix() * 1000)

    async def _play(self, checkpoint: tuple[int, str, bytes] | None) -> None:
        frames: asyncio.Queue[tuple[dict[str, Any], bytes]] = asyncio.Queue()
        host = Host(self.app, asyncio.get_running_loop(), lambda _, text, parts: frames.put_nowait((json.loads(text), b"".join(parts))))
        answers, now_ms = 0, self._began
        if checkpoint is not None:
            answers, now_ms = checkpoint[0], exact.decode(*checkpoint[1:])["now"]
            host.receive(1, {"type": "restore", "content_type": checkpoint[1]}, checkpoint[2])
        matching = {"memos": dict(self.memos), "recorded": {"answers": len(self.times) - answers} if self.times else {}}
        start = {"type": "start", "session": "s", "seed": self.seed, "incarnation": 1, "stable_keys": True, "now": now_ms}
        role = self.app.workflows["flow"].first_role.name
        host.receive(1, start | {"workflow": "flow", "role": role, "ledger": {"matching": matching}}, b"")
        while (frame := await frames.get())[0]["type"] != "done":
            header, data = frame
            assert header["type"] != "failed", header.get("traceback") or header["error"]
            if header["type"] == "memo":
                self.memos.setdefault(header["key"], header["value"])
            elif header["type"] == "checkpoint" and not header.get("local"):
                self.checkpoints.append((answers, header["content_type"], data))
            elif header["type"] == "sleep":
                if answers == len(self.times):
                    self.lead += header["ms"] / 1000
                    self.times.append(self._now())
                host.receive(1, {"type": "fired", "request": header["request"], "now": self.times[answers]}, b"")
                answers += 1

    def records(self) -> list[str]:
        return [key for key in self.memos if key.startswith("clock/")]


Make = Callable[[Body], Session]


@pytest.fixture
def make(monkeypatch: pytest.MonkeyPatch) -> Make:
    return lambda body: Session(body, monkeypatch)


@pytest.mark.parametrize("source", SOURCES)
def test_a_replay_gets_the_values_of_the_first_run(make: Make, source: str) -> None:
    async def body(ctx: rekindle.Context) -> list[object]:
        before = SOURCES[source]()
        await ctx.sleep(48 * HOUR)
        return [before, SOURCES[source]()]

    session = make(body)
    first = session.play()
    assert first[0] != first[1]
    assert session.play() == first


def test_the_clocks_of_the_sdk_are_not_intercepted() -> None:
    interception.install()
    assert type(real_time.unhooked.monotonic) is type(len) is not type(time.monotonic)


def test_the_first_run_gets_the_real_time(make: Make) -> None:
    async def body(_: rekindle.Context) -> tuple[float, float]:
        time.sleep(0.01)
        return time.time(), time.monotonic()

    session, earliest = make(body), (time.time() + 0.009, time.monotonic() + 0.009)
    wall, steady = session.play()
    assert earliest[0] <= wall <= time.time() and earliest[1] <= steady <= time.monotonic()


def test_a_journal_without_records_gives_the_logical_time(make: Make) -> None:
    async def body(ctx: rekindle.Context) -> list[float]:
        await ctx.sleep(HOUR)
        return [time.time() - ctx.now().timestamp(), time.time() - ctx.now().timestamp()]

    session = make(body)
    session.play()
    session.memos.clear()
    first, second = session.play()
    assert first < second and first == pytest.approx(0, abs=1e-4)
    assert session.records() == []


def test_a_loop_that_polls_the_clock_ends_in_a_journal_without_records(make: Make) -> None:
    async def body(_: rekindle.Context) -> bool:
        end, polls = time.time() + 30, 0
        while time.time() < end and (polls := polls + 1) < 100:
            session.lead += 1
        return polls < 100

    session = make(body)
    session.play()
    session.memos.clear()
    assert session.play()


def test_durations_repeat_on_a_host_whose_steady_clock_has_another_zero(make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    async def body(ctx: rekindle.Context) -> tuple[float, int]:
        began, began_ns = time.monotonic(), time.monotonic_ns()
        await ctx.sleep(1.234)
        return time.monotonic() - began, time.monotonic_ns() - began_ns

    session = make(body)
    first, monotonic = session.play(), real_time.monotonic
    monkeypatch.setattr(real_time, "monotonic", lambda: monotonic() + 98765.4321)
    assert session.play() == first


def test_many_readings_take_few_records_and_repeat(make: Make) -> None:
    async def body(_: rekindle.Context) -> list[float]:
        readings = []
        for _round in range(5000):
            session.lead += 1
            readings.append(time.time())
        return readings

    session = make(body)
    first = session.play()
    assert len(session.records()) < 1000 and sorted(set(first)) == first and first[-1] - first[0] > 4800
    assert session.play() == first


@pytest.mark.parametrize("is_exact", [True, False])
@pytest.mark.parametrize("shape", ["head", "tail"])
def test_a_restored_role_repeats_the_values_before_its_loop_and_within_it(
    make: Make, monkeypatch: pytest.MonkeyPatch, shape: str, is_exact: bool
) -> None:
    monkeypatch.setattr(clock, "_EXACT_RECORDS", 256 * is_exact)

    async def body(ctx: rekindle.Context) -> list[object]:
        early = [read() for read in (time.time, time.time, uuid4, uuid4, ctx.uuid, random.random)]
        later = time.monotonic(), uuid4()
        seen: list[object] = ctx.restored or []
        while len(seen) < 4:
            if shape == "head":
                await ctx.checkpoint(seen)
            drawn = time.time(), ctx.uuid(), uuid4(), random.random()
            await ctx.sleep(len(seen) % 2)
            seen.append([*drawn, time.time(), uuid4()])
            if shape == "tail":
                await ctx.checkpoint(seen)
        return [early, later, seen]

    session = make(body)
    first = session.play()
    assert [session.play(checkpoint) for checkpoint in range(4)] == [first] * 4


def test_a_draw_above_the_loop_differs_from_those_within_it_after_a_checkpoint_without_any(make: Make) -> None:
    async def body(ctx: rekindle.Context) -> list[object]:
        """The first run stands for an earlier release."""
        early = [uuid4(), time.time()] if session.values else []
        drawn: list[object] = []
        for round in range(ctx.restored or 0, 2):
            await ctx.checkpoint(round)
            drawn += [uuid4(), time.time()] if session.values else []
            await ctx.sleep(1)
        return early + drawn

    session = make(body)
    session.play()
    del session.times[1:]
    second = session.play(1)
    assert second[0] != second[2] and session.play(1) == second


def test_a_seeded_generator_belongs_to_its_role_and_survives_a_checkpoint(make: Make) -> None:
    async def body(ctx: rekindle.Context) -> list[float]:
        random.seed(7)
        drawn: list[float] = ctx.restored or []
        while len(drawn) < 3:
            await ctx.checkpoint(drawn)
            drawn.append(random.random())
            await ctx.sleep(0)
        return drawn

    session, expected, state = make(body), random.Random(7), random.getstate()
    assert session.play() == session.play(2) == [expected.random() for _ in range(3)]
    assert random.getstate() == state


def test_draws_leave_the_values_of_ctx_uuid_alone_and_differ_between_sessions(make: Make) -> None:
    draws: list[uuid.UUID] = []

    async def body(ctx: rekindle.Context) -> list[uuid.UUID]:
        draws.extend(uuid4() for _ in range(len(session.values)))
        return [ctx.uuid(), ctx.uuid()]

    for _ in range(2):
        session = make(body)
        assert session.play() == session.play()
    assert len(set(draws)) == 2


def test_secrets_threads_imports_and_logging_get_the_real_sources(make: Make, tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "stamped_module.py").write_text("import uuid\nID = uuid.uuid4()")
    monkeypatch.syspath_prepend(tmp_path)
    logged: list[uuid.UUID] = []
    logger = logging.Logger("stamping")
    logger.addFilter(lambda _: logged.append(uuid4()) is not None)  # type: ignore[func-returns-value]

    async def body(_: rekindle.Context) -> list[object]:
        logger.handle(logging.makeLogRecord({}))
        imported = __import__("stamped_module").ID
        del sys.modules["stamped_module"]
        return [os.urandom(16), secrets.token_hex(), await asyncio.to_thread(uuid4), imported, logged[-1]]

    session = make(body)
    assert [one == other for one, other in zip(session.play(), session.play(), strict=True)] == [False] * 5
    assert session.records() == []


class Bucket:
    def __init__(self) -> None:
        self.updated = 0.0

    def elapsed(self) -> float:
        now = time.monotonic()
        elapsed, self.updated = now - self.updated, now
        return elapsed


class Window:
    def __init__(self) -> None:
        self.calls = deque([0.0])

    def elapsed(self) -> float:
        self.calls.append(time.time())
        return self.calls[-1] - self.calls[-2]


LIMITERS: dict[str, Bucket | Window] = {"bucket": Bucket(), "window": Window()}


@pytest.mark.parametrize("kind", LIMITERS)
def test_the_time_of_a_shared_limiter_does_not_run_backwards_in_a_replay(make: Make, kind: str) -> None:
    async def body(ctx: rekindle.Context) -> list[float]:
        shared, own = LIMITERS[kind], type(LIMITERS[kind])()
        first = shared.elapsed()
        await ctx.sleep(HOUR)
        return [first, shared.elapsed(), own.elapsed()]

    session = make(body)
    first, second = session.play(), session.play()
    assert min(second) >= 0 and first[2] == second[2]


class Sale:
    def __init__(self) -> None:
        self.ends = time.time() + HOUR

    def is_open(self) -> bool:
        return time.time() < self.ends


def test_a_shared_object_that_only_holds_a_date_gets_the_time_of_the_first_run(make: Make) -> None:
    sale = Sale()

    async def body(_: rekindle.Context) -> bool:
        return sale.is_open()

    session = make(body)
    assert [session.play(), session.play()] == [True, True]


def test_the_test_kit_gives_its_simulated_time_and_steps_keep_the_real_one() -> None:
    @rekindle.App("kit").workflow
    async def flow(ctx: rekindle.Context) -> list[int]:
        began, id = time.time(), uuid4()
        await ctx.sleep(24 * HOUR)
        real = await ctx.step("real", lambda _: time.time(), id, idempotent=True)
        return [round((it - began) / HOUR) for it in (time.time(), real)]

    assert testing.run(flow, crash="everywhere") == [24, 0]


def test_the_changed_functions_keep_their_identity(make: Make) -> None:
    make(lambda _: asyncio.sleep(0)).play()
    for function in (time.time, datetime.datetime.now, uuid4):
        assert pickle.loads(pickle.dumps(function)) == function
    assert exact.decode(*rekindle.codecs.join(exact.encode(time.time))) is time.time
    assert pickle.loads(pickle.dumps(random.choice))([1]) == 1


def test_a_process_may_mock_the_sources_while_it_begins_to_serve() -> None:
    program = """if True:
        import time, unittest.mock as mock, uuid
        from rekindle.worker.replay.sources import interception
        with mock.patch("time.time"), mock.patch("uuid.uuid4"):
            interception.install()
        print(time.time() > 0, uuid.uuid4().version)
    """
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "True 4\n"


@functools.cache
def process_identity() -> tuple[object, ...]:
    return uuid4(), random.random(), time.time()


def test_a_cached_function_shifts_no_later_value(make: Make) -> None:
    async def body(_: rekindle.Context) -> list[object]:
        process_identity()
        return [uuid4(), random.random(), time.time()]

    process_identity.cache_clear()
    session = make(body)
    assert session.play() == session.play()


def test_a_replay_repeats_a_prediction_although_it_finds_few_records(make: Make) -> None:
    async def body(ctx: rekindle.Context) -> float:
        for _ in range(3000):
            time.monotonic()
        await ctx.sleep(0)
        return time.time()

    session = make(body)
    session.play()
    # The instance has crashed after that reading, and the agent has deleted the records before a checkpoint.
    del session.times[1:]
    session.memos = {key: value for key, value in session.memos.items() if key not in session.records()}
    assert session.play() == pytest.approx(session.times[0] / 1000, abs=1, rel=0)
