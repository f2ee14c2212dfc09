"""A task's exception that does not recur must not give one call the outcome of another."""

import pytest

from tools.cluster import TIMEOUT

APP = """
import asyncio
import rekindle

app = rekindle.App("failed-tasks")

async def charge(path, customer):
    with open(path, "a") as file:
        print(customer, file=file)
    return customer

@app.workflow
async def one(ctx, arguments):
    return await ctx.step("charge", charge, *arguments)

@app.workflow
async def both(ctx, order):
    async def bill(customer):
        if customer == "ann" and ctx.recovery is None:
            raise ConnectionError("only once")
        if order["kind"] == "child":
            return await ctx.call(one, [order["path"], customer])
        return await ctx.step("charge", charge, order["path"], customer, idempotent=order["kind"] == "idempotent")

    tasks = [asyncio.create_task(bill(customer)) for customer in ("ann", "bob")]
    if order["late"]:
        await asyncio.wait(tasks)
    return await asyncio.gather(*tasks)
"""


@pytest.fixture(scope="module")
def deployed(shared_cluster, tmp_path_factory):
    (path := tmp_path_factory.mktemp("failed-tasks") / "failed_tasks.py").write_text(APP)
    shared_cluster.deploy(path)


@pytest.fixture(params=["at-most-once", "idempotent", "child"])
def bill(request, deployed, client, tmp_path):
    order = {"path": str(tmp_path / "charges"), "kind": request.param}
    return lambda late: client.start("failed-tasks.both", order | {"late": late}).result(TIMEOUT, or_paused=True)


def test_a_crashing_role_starts_no_step_under_the_key_of_the_failed_task(bill, tmp_path):
    assert bill(late=False) == ["ann", "bob"]
    assert sorted((tmp_path / "charges").read_text().split()) == ["ann", "bob"]


def test_a_replay_that_shifts_a_call_gives_it_its_own_record(bill, tmp_path):
    assert bill(late=True) == ["ann", "bob"]
    assert (tmp_path / "charges").read_text().split() == ["bob", "ann"]
