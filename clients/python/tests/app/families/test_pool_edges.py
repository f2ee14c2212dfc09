"""Pools and families with members that fail, several pools, and sources that change."""

import asyncio
import itertools
import shutil
from pathlib import Path

import pytest
from helpers import APPS

import rekindle
from rekindle import testing
from tools.cluster import TIMEOUT, until

JOBS = APPS / "jobs"


def app_of(protocol, name="test"):
    return rekindle.App(name, protocol=JOBS / "jobs.scr", global_protocol=protocol)


def map_reduce(master):
    app = app_of("MapReduce")
    app.role("master")(master)

    @app.role("worker", count=2)
    async def worker(ctx):
        while (message := await ctx.receive("master")).label != "stop":
            if message.label != "mapped":
                await ctx.send("master", "answer", message.payload * 2)

    return app


@pytest.mark.parametrize("size", [1, 2])
def test_a_label_selects_one_of_two_pools(size):
    async def master(ctx):
        mapped = await ctx.dispatch("worker", [1, 2, 3], label="map")
        reduced = await ctx.dispatch("worker", [reply.payload for reply in mapped], label="reduce")
        return [[reply.item, reply.payload] for reply in reduced]

    assert testing.run(map_reduce(master), sizes={"worker": size}, crash="everywhere") == [[0, 4], [1, 8], [2, 12]]


def test_two_pools_need_a_label():
    async def master(ctx):
        await ctx.dispatch("worker", [1])

    with pytest.raises(Exception, match="set `label=` to one of: `map`, `reduce`"):
        testing.run(map_reduce(master))


def scoring(reader, checkpoint_every=None):
    app = app_of("Score")

    @app.role("writer")
    async def writer(ctx):
        messages = [it async for it in ctx.collect("worker", {"failed": rekindle.Failure})]
        dead = [it.payload.message for it in messages if it.label == "failed"]
        return [[it.number, it.payload and it.payload.hex(), it.omitted] for it in dead]

    app.role("reader", checkpoint_every=checkpoint_every)(reader)

    @app.role("worker", count=1)
    async def worker(ctx):
        while (item := await ctx.receive("reader")).label != "stop":
            if isinstance(item.payload, bytes):
                raise ValueError("poison")
            await ctx.send("writer", "row", 0)
            await ctx.send("reader", "ready")
        await ctx.send("writer", "stop")

    return app


def test_a_dead_letter_has_a_binary_item_unless_that_is_large():
    async def reader(ctx):
        await ctx.dispatch("worker", [0, b"\xff\x00", bytes(2 << 20)])

    assert testing.run(scoring(reader)) == [[2, "ff00", False], [3, None, True]]


def test_items_that_change_behind_a_checkpoint_are_an_error():
    starts = itertools.count()

    async def reader(ctx):
        # Only the first item differs, which a role that resumes from a checkpoint does not send again.
        await ctx.dispatch("worker", [-1 if ctx.restored else 0, *range(8)], state=next(starts) + 1)

    with pytest.raises(Exception, match="must yield the same items"):
        testing.run(scoring(reader, checkpoint_every=1), crash="reader")


def test_calls_of_another_task_end_the_checkpoints_of_dispatch():
    async def reader(ctx):
        await asyncio.gather(ctx.dispatch("worker", range(6)), ctx.output("once"))

    report = testing.simulate(scoring(reader, checkpoint_every=1), crash="reader")
    assert report.outputs["reader"] == ["once"]


def test_items_that_no_member_is_left_for_are_an_error():
    app = app_of("Quit")

    @app.role("reader")
    async def reader(ctx):
        await ctx.dispatch("worker", range(5))

    @app.role("worker", count=2)
    async def worker(ctx):
        await ctx.receive("reader")
        await ctx.send("reader", "quit")

    with pytest.raises(Exception, match="has ended after 2 items, and more remain"):
        testing.run(app)


@pytest.fixture
def start(cluster, client):
    def start(protocol):
        cluster.cli("deploy", JOBS / "failing.py", "--env", f"PROTOCOL={protocol}", PROTOCOL=protocol)
        return client.start("failing", timeout=TIMEOUT)

    return start


def test_only_the_member_that_kills_its_process_stays_down_and_a_resize_follows(start):
    handle = start("Fragile")
    rounds = handle.outputs("master")
    assert next(rounds) == ["answer", "crash", "answer"]
    handle.resize(worker=4)
    assert next(labels for labels in rounds if len(labels) == 4) == ["answer", "crash", "answer", "answer"]


def test_a_member_that_stayed_down_is_new_after_it_was_removed_and_added(start):
    handle = start("Fragile")
    rounds = handle.outputs("master")
    assert [next(rounds)[1] for _ in range(3)] == ["crash"] * 3
    handle.resize(worker=1)
    assert ["answer"] in rounds
    handle.resize(worker=3)
    assert next(labels for labels in rounds if len(labels) == 3) == ["answer"] * 3


@pytest.mark.parametrize("good", [0, 3])
@pytest.mark.slow
def test_a_pool_whose_members_fail_in_every_round_is_resized_and_upgraded(cluster, client, tmp_path, good):
    source = Path(shutil.copytree(JOBS, tmp_path / "source")) / "broken.py"
    cluster.deploy(source)
    handle = client.start("broken", good, timeout=TIMEOUT)
    outputs, seen = handle.outputs("writer"), []

    def reaches(member, handled):
        while not any(row[1:] == [member, handled] for row in seen):
            seen.append(next(outputs))

    reaches(1, None)
    reaches(2, None)
    handle.resize(worker=3)
    reaches(3, None)
    source.write_text(source.read_text().replace("IS_REPAIRED = False", "IS_REPAIRED = True"))
    cluster.deploy(source)
    handle.upgrade()
    for member in (1, 2, 3):
        reaches(member, good + 1)
    assert len({item for item, _, _ in seen}) == len(seen)
    counts = [handled for _, member, handled in seen if member == 1 and handled]
    assert counts == list(range(1, len(counts) + 1))


def test_a_member_whose_step_hangs_delays_neither_the_next_round_nor_its_removal(start):
    handle = start("Straggle")
    rounds = handle.outputs("master")
    assert [next(rounds)[1] for _ in range(2)] == ["late", "late"]
    handle.resize(worker=1)
    assert any(len(labels) == 1 for labels in itertools.islice(rounds, 60))


def test_a_pool_whose_members_ask_first_is_resized(start):
    handle = start("Ask")
    sizes = handle.outputs("worker[1]")
    assert next(sizes) == 3
    for size in (5, 1):
        handle.resize(worker=size)
        assert size in sizes


def test_a_parent_ends_its_children_and_can_run_again_under_its_id(cluster, client):
    cluster.deploy(JOBS / "parent.py")
    children = []
    for _ in range(2):
        children.append(client.start("parent", True, id="p").result(TIMEOUT))
        until(lambda: client.session(children[-1]).status().status == "cancelled")
        cluster.cli("session", "delete", "p")
    assert children[0] == "p:main:child"
    assert children[1].startswith("p:main:child@")
