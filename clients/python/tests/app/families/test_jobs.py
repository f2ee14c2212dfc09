"""Families, pools, runtime-taken branches, resizing and child sessions."""

import asyncio
import itertools
import shutil
from datetime import timedelta
from pathlib import Path

import pytest
from helpers import APPS
from helpers.pools import finish_pool

import rekindle
from rekindle import testing
from rekindle.loader import load
from tools.cluster import TIMEOUT

JOBS = APPS / "jobs"


def app_of(protocol, name="test"):
    return rekindle.App(name, protocol=JOBS / "jobs.scr", global_protocol=protocol)


def scoring(checkpoint_every=None):
    app = app_of("Score")

    @app.role("writer", checkpoint_every=checkpoint_every)
    async def writer(ctx):
        rows, dead = ctx.restored or ([], [])
        async for message in ctx.collect("worker", {"row": int, "failed": rekindle.Failure}):
            if message.label == "row":
                rows.append(message.payload)
            elif message.label == "failed":
                dead.append([message.payload.message.payload, message.payload.attempts, message.payload.error])
            if len(rows) < 5:
                await ctx.checkpoint((rows, dead))
        return sorted(rows), dead

    @app.role("reader", checkpoint_every=checkpoint_every)
    async def reader(ctx, count: int):
        await ctx.dispatch("worker", range(count))

    @app.role("worker", count=3, checkpoint_every=checkpoint_every)
    async def worker(ctx):
        while True:
            await ctx.checkpoint()
            item = await ctx.receive("reader", int)
            if item.label == "stop":
                return await ctx.send("writer", "stop")
            if item.payload == 4:
                raise ValueError("poison")
            await ctx.send("writer", "row", item.payload * 10)
            await ctx.send("reader", "ready")

    return app


@pytest.mark.parametrize(("workers", "checkpoint_every"), [(1, None), pytest.param(3, 2, marks=pytest.mark.slow)])
def test_a_pool_sends_a_poison_item_to_its_dead_letter_branch(workers, checkpoint_every):
    result = testing.run(scoring(checkpoint_every), 7, sizes={"worker": workers}, crash="everywhere", max_crashes=12)
    assert result == [[0, 10, 20, 30, 50, 60], [[4, 3, "ValueError: poison"]]]


@pytest.mark.parametrize("items", [0, 1, pytest.param(6, marks=pytest.mark.slow)])
def test_dispatch_finds_its_labels_and_returns_replies_in_order(items):
    app = app_of("Map")

    @app.role("master")
    async def master(ctx):
        return [reply.payload for reply in await ctx.dispatch("mapper", range(items), int)]

    @app.role("mapper", count=2)
    async def mapper(ctx):
        while True:
            await ctx.send("master", "want")
            task = await ctx.receive("master", int)
            if task.label == "enough":
                return
            await ctx.sleep(10 - task.payload)
            await ctx.send("master", "answer", task.payload**2)

    assert testing.run(app, crash="everywhere") == [item**2 for item in range(items)]


@pytest.mark.parametrize("paginated", [False, True])
def test_dispatch_keeps_the_role_s_own_checkpoint_and_repeats_no_step_of_its_source(paginated):
    app = app_of("Map")

    async def pages(ctx):
        for page in range(2):
            for item in await ctx.step("page", list, range(2 * page, 2 * page + 2), idempotent=True):
                yield item

    @app.role("master", checkpoint_every=1)
    async def master(ctx):
        items = pages(ctx)
        if not paginated:
            items = ctx.restored or await ctx.step("list", list, range(4), idempotent=True)
            await ctx.checkpoint(items)
        await ctx.dispatch("mapper", items)

    @app.role("mapper", count=1)
    async def mapper(ctx):
        while True:
            await ctx.send("master", "want")
            if (task := await ctx.receive("master", int)).label == "enough":
                return
            await ctx.output(task.payload)
            await ctx.send("master", "answer")

    assert testing.simulate(app, crash="master").outputs["mapper[1]"] == [0, 1, 2, 3]


def test_dispatch_continues_without_a_member_that_has_ended_its_lane():
    app = app_of("Quit")

    @app.role("reader")
    async def reader(ctx):
        return [reply.payload for reply in await ctx.dispatch("worker", range(5), int)]

    @app.role("worker", count=2)
    async def worker(ctx):
        while (item := await ctx.receive("reader", int)).label == "item":
            if item.payload == 1:
                return await ctx.send("reader", "quit")
            await ctx.send("reader", "done", item.payload)

    assert testing.run(app) == [0, 2, 3, 4]


def paying():
    app = app_of("Pay")
    app.external("manager")

    @app.role("shop")
    async def shop(ctx, seconds: int):
        if seconds:
            await ctx.send("bank", "charge", seconds)
            return (await ctx.receive("bank")).label
        await ctx.send("bank", "skip")
        await ctx.send("manager", "review", 1)
        return (await ctx.receive("manager")).label

    @app.role("bank")
    async def bank(ctx):
        message = await ctx.receive("shop", int)
        if message.label == "charge":
            await ctx.sleep(message.payload)
            await ctx.send("shop", "paid")

    return app


@pytest.mark.parametrize(
    ("seconds", "signals", "result", "elapsed"),
    [(5, {}, "paid", 5), (60, {}, "expired", 20), (0, {"manager": "approve"}, "approve", 0), (0, {}, "expired", 86_400)],
)
def test_a_deadline_chooses_for_a_role_that_is_late(seconds, signals, result, elapsed):
    report = testing.simulate(paying(), seconds, signals=signals, crash="everywhere")
    assert report.result == result
    assert timedelta(seconds=elapsed) <= report.elapsed < timedelta(seconds=elapsed + 2)


def test_a_branch_after_which_code_cannot_continue_is_rejected():
    app = app_of("Jump")
    app.external("b")

    @app.role("a")
    async def a(ctx):
        pass

    with pytest.raises(rekindle.RekindleError, match="cannot continue after the runtime has sent `y`"):
        testing.run(app)


def solo(name, function):
    app = app_of("Solo", name)
    app.external("log")

    @app.role("main")
    async def main(ctx, value):
        result = await function(ctx, value)
        await ctx.send("log", "done")
        return result

    return app


def test_children_run_once_and_their_failures_reach_the_parent():
    async def square(ctx, value):
        if value < 0:
            raise rekindle.TerminalError("negative")
        await ctx.sleep(5 - value)
        return [ctx.session, value**2]

    async def parent(ctx, _):
        results = await asyncio.gather(*(ctx.call("square", value, key=f"n{value}") for value in (1, 2)))
        child = await ctx.start("square", 3)
        results.append([child.id, (await child.result())[1]])
        try:
            await ctx.call("square", -1)
        except rekindle.SessionFailed as error:
            results.append(error.reason)
        return results

    assert testing.run(solo("parent", parent), apps=[solo("square", square)], crash="everywhere", id="p") == [
        ["p:main:n1", 1],
        ["p:main:n2", 4],
        ["p:main:square", 9],
        "role `main` failed: negative",
    ]


def test_no_child_key_collides_with_the_suffix_of_another():
    async def session(ctx, _):
        return ctx.session

    async def parent(ctx, _):
        return await asyncio.gather(*(ctx.call("child", key=key) for key in ("x", "x", "x~0.2")))

    ids = testing.run(solo("parent", parent), apps=[solo("child", session)], id="p")
    assert ids == ["p:main:x", "p:main:x~0.2", "p:main:x~~0.2"]


@pytest.mark.slow
def test_a_child_has_sizes_of_its_own(cluster, client):
    children = [{"member": 5}, {}, {"coach": 1}, {"N": 3}, {"member": 100_000}]
    cluster.deploy(JOBS / "count.py")
    counts = client.start("count", children).result(TIMEOUT)
    assert [counts[at] for at in (0, 1, 2, 4)] == [2, 5, 2, 3]
    assert "has no family `coach`" in counts[3] and "must be 1 to" in counts[5]
    assert testing.run(load(str(JOBS / "count.py")), children, crash="everywhere") == counts


def test_a_running_session_is_resized_and_upgraded_without_losing_a_step(cluster, client, tmp_path):
    source = Path(shutil.copytree(JOBS, tmp_path / "source")) / "train.py"
    cluster.deploy(source)
    for sizes, error in [({"trainer": 0}, "positive"), ({"coach": 2}, "no family `coach`")]:
        with pytest.raises(rekindle.InvalidRequest, match=error):
            client.start("train", "", sizes=sizes)
    handle = client.start("train", str(tmp_path / "stop"), sizes={"trainer": 3})
    outputs, seen = handle.outputs("ps"), []

    def reaches(size, version):
        while not seen or (seen[-1]["indices"], seen[-1]["version"]) != (list(range(1, size + 1)), version):
            seen.append(next(outputs))

    reaches(3, 1)
    handle.resize(trainer=8)
    reaches(8, 1)
    source.write_text(source.read_text().replace("VERSION = 1", "VERSION = 2"))
    cluster.deploy(source)
    handle.upgrade()
    reaches(8, 2)
    cluster.cli("session", "resize", handle.id, "trainer=1")
    reaches(1, 2)
    (tmp_path / "stop").touch()
    steps = handle.result(TIMEOUT)
    assert [output["step"] for output in itertools.chain(seen, outputs)] == list(range(steps))


@pytest.mark.slow
def test_a_running_pool_is_resized_without_losing_an_item(cluster, client, tmp_path):
    cluster.deploy(JOBS / "score.py")
    handle = client.start("score", str(tmp_path / "limit"))
    outputs, seen = handle.outputs("writer"), []
    for size in (5, 1, 4):
        cluster.cli("session", "resize", handle.id, f"worker={size}")
        while not seen or (seen[-1]["size"], seen[-1]["member"]) != (size, size):
            seen.append(next(outputs))
    count = finish_pool(handle, tmp_path / "limit")
    seen.extend(outputs)
    assert sorted(row["item"] for row in seen) == list(range(count))
