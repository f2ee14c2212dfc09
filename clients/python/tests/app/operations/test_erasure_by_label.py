"""`Client.erase`, for which the leader selects the sessions."""

import asyncio

import pytest
from helpers import APPS
from helpers.markers import found, make_cluster

import rekindle
from tools.cluster import TIMEOUT, until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with make_cluster(tmp_path_factory.mktemp("labels") / "cluster") as cluster:
        cluster.deploy(APPS / "vault" / "customers.py")
        yield cluster


def tenant(name):
    return {"tenant": f"<label of {name}>"}


def start(client, workflow, id, name, **labels):
    return client.start(f"customers.{workflow}", f"<input of {name}>", id=id, key=name, labels=tenant(name) | labels)


def test_only_the_sessions_with_all_labels_are_erased(cluster, client):
    for id, name, region in (("a-1", "ada", "eu"), ("a-2", "ada", "us"), ("b-1", "bob", "eu")):
        start(client, "echo", id, name, region=region).result(TIMEOUT)
    plan = client.erase(labels=tenant("ada"), dry_run=True)
    assert (plan.sessions, plan.dry_run, plan.confirmed, plan.confirmed_at) == (["a-1", "a-2"], True, False, None)
    assert client.erase(labels=tenant("ada") | {"region": "eu"}).sessions == ["a-1"]
    assert client.session("a-2").result(TIMEOUT) == "<input of ada>"

    receipt = client.erase(labels=tenant("ada"))
    assert receipt.sessions == ["a-2"] and receipt.confirmed and receipt.confirmed_at and not receipt.warnings
    assert not found(cluster, "ada") and found(cluster, "bob")
    with pytest.raises(rekindle.SessionErased):
        client.session("a-2").status()
    again = client.erase(labels=tenant("ada"))
    assert again.confirmed and not again.sessions and "no session has these labels" in again.warnings[0]


def test_unfinished_sessions_stop_an_erasure_unless_it_terminates_them(cluster, client):
    done = start(client, "echo", "e-done", "eve")
    done.result(TIMEOUT)
    team, chatter = start(client, "team", "e-team", "eve"), start(client, "chatter", "e-chatter", "eve")
    other = start(client, "ticket", "other", "joe")
    until(lambda: sum(it.id.startswith("e-team") for it in client.list()) == 3 and chatter.status().steps)
    with pytest.raises(rekindle.SessionLives, match="nothing was erased"):
        client.erase(labels=tenant("eve"))
    assert len(client.erase(labels=tenant("eve"), terminate=True, dry_run=True).sessions) == 5
    assert done.result(TIMEOUT) and team.status().finished is None

    receipt = client.erase(labels=tenant("eve"), terminate=True)
    assert receipt.confirmed and len(receipt.sessions) == 5 and not receipt.copies
    other.send("close")
    other.result(TIMEOUT)
    assert not found(cluster, "eve")


@pytest.mark.parametrize(
    "selection",
    [
        {},
        {"labels": {}},
        {"ids": []},
        {"ids": [""]},
        {"ids": "kept"},
        {"labels": {"": "x"}},
        {"labels": {"tenant": None}},
        {"labels": "tenant=kim"},
        {"labels": tenant("kim"), "ids": ["kept"]},
        {"labels": {str(number): "" for number in range(33)}},
    ],
)
def test_an_empty_or_unclear_selection_is_refused(client, selection):
    start(client, "echo", "kept", "kim").result(TIMEOUT)
    with pytest.raises(rekindle.InvalidRequest):
        client.erase(**selection, terminate=True)
    assert client.session("kept").result(TIMEOUT) == "<input of kim>"


def test_the_asyncio_client_erases_ids_and_refuses_an_unknown_one(cluster, client):
    start(client, "echo", "by-id", "liz").result(TIMEOUT)

    async def erase():
        async with rekindle.AsyncClient(cluster.endpoints) as other:
            with pytest.raises(rekindle.UnknownSession, match="nothing was erased"):
                await other.erase(ids=["by-id", "misspelt"])
            assert await other.session("by-id").result(TIMEOUT)
            return await other.erase(ids=["by-id"])

    assert asyncio.run(erase()).sessions == ["by-id"] and not found(cluster, "liz")


def test_the_command_terminates_and_refuses_two_values_of_a_label(cluster, client):
    start(client, "chatter", "by-command", "max")
    erase = ("session", "erase", "--label", "tenant=<label of max>")
    assert "two values" in cluster.cli(*erase, "--label", "tenant=other", status=2).stderr
    assert [it["session"] for it in cluster.json(*erase, "--terminate")["sessions"]] == ["by-command"]
    assert not found(cluster, "max")
