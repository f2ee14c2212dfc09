"""Listings through the indexes of workflows, and cancellations that share log entries."""

import asyncio

import pytest
from helpers import APPS

import rekindle
from tools.cluster import TIMEOUT, Cluster, until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("many"), nodes=1) as cluster:
        cluster.deploy(APPS / "vault" / "customers.py")
        yield cluster


def test_a_workflow_is_listed_from_the_disk_the_buffer_and_the_state(cluster, client):
    def start(id, workflow="echo", **options):
        return client.start(f"customers.{workflow}", "text", id=id, key=id, **options)

    start("stored").result(TIMEOUT)
    start("early", delay="1h")
    start("other", "chatter", delay="1h").terminate()
    # An erasure writes the history to the disk.
    assert client.erase(ids=["other"]).confirmed
    start("buffered").result(TIMEOUT)
    start("late", delay="1h")
    for _ in range(2):
        assert [it.id for it in client.list("customers.echo", page_size=1)] == ["late", "buffered", "early", "stored"]
        assert [it.id for it in client.list("customers.chatter")] == ["other"]
        cluster.restart_node(1)


def test_each_of_many_concurrent_cancellations_gets_its_own_answer(cluster, client):
    started = [client.start("customers.ticket", "text", key=number) for number in range(40)]
    for handle in started:
        until(lambda handle=handle: handle.status().questions)

    async def cancel_all():
        async with rekindle.AsyncClient(cluster.endpoints, timeout=TIMEOUT) as client:
            tickets = [client.session(handle.id) for handle in started]
            finished = await client.start("customers.echo", "text")
            await finished.result(TIMEOUT)
            handles = [*tickets[:20], client.session("unknown"), finished, *tickets[20:]]
            answers = await asyncio.gather(*(it.cancel(f"for {it.id}") for it in handles), return_exceptions=True)
            assert [type(it) for it in answers[20:22]] == [rekindle.UnknownSession, rekindle.SessionEnded]
            assert answers[:20] + answers[22:] == [None] * 40
            for ticket in tickets:
                with pytest.raises(rekindle.SessionCancelled, match=f"for {ticket.id}"):
                    await ticket.result(TIMEOUT)

    asyncio.run(cancel_all())
