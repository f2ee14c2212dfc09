"""The sessions that an erasure includes, and those that its receipt names."""

import pytest
from helpers import APPS
from helpers.markers import found, make_cluster

from tools.cluster import TIMEOUT, until


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with make_cluster(tmp_path_factory.mktemp("relatives") / "cluster") as cluster:
        cluster.deploy(APPS / "vault" / "family.py")
        yield cluster


def nest(client, id, name, depth):
    """Returns the ids of a new session and its descendants, oldest first."""
    client.start("family.nest", (f"<input of {name}>", depth), id=id).result(TIMEOUT)
    return ids(client, "")[-depth - 1 :]


def ids(client, prefix):
    return [session.id for session in client.list() if session.id.startswith(prefix)][::-1]


def visit(client, name):
    return client.start(
        "family.visit", f"<input of {name}>", id="table", labels={"person": name}, signal="stay", reuse="finished"
    )


def erase(cluster, *arguments):
    planned, receipt = (cluster.json("session", "erase", *arguments, *flags) for flags in (["--dry-run"], []))
    assert receipt["confirmed"] and all(receipt[key] == planned[key] for key in ("sessions", "copies", "out_of_reach"))
    return {it["session"] for it in receipt["sessions"]}, receipt


def test_descendants_are_found_behind_deleted_sessions(cluster, client):
    root, child, grandchild, last = nest(client, "order", "ada", 3)
    client.session(grandchild).fork("copy", step=None).result(TIMEOUT)
    # These ids only look like those of its descendants and runs.
    others = [
        *nest(client, "order:2", "bob", 2),
        *nest(client, "order:3", "bob", 1),
        *nest(client, "order@2", "bob", 0),
    ]
    for id in (child, grandchild, others[1], "order:3"):
        client.session(id).delete()
    erased, _ = erase(cluster, root)
    assert erased >= {root, last, "copy"} and not erased & set(others)
    assert not found(cluster, "ada")
    assert "no app has a session `order:`" in cluster.cli("session", "erase", "order:", "order:3", status=1).stderr
    assert erase(cluster, "order:3")[0] == {others[4]}
    assert "no app has a session `ordre`" in cluster.cli("session", "erase", "ordre", status=1).stderr


def test_earlier_runs_and_their_children_are_erased_unless_they_have_other_labels(cluster, client):
    replaced = visit(client, "ivy")
    replaced.send("leave")
    replaced.result(TIMEOUT)
    visit(client, "joe")
    for count in (1, 2):
        visit(client, "ivy").send("leave")
        until(lambda count=count: len(ids(client, "table@")) == count)
    client.session("table").send("leave")
    client.session("table").result(TIMEOUT)
    (others, _), children = ids(client, "table@"), ids(client, "table:")

    erased, receipt = erase(cluster, "--label", "person=ivy")
    # The first child's parent was replaced, and the child has inherited its label.
    assert set(ids(client, "table")) - erased == {others, children[1]}
    assert set(receipt["copies"]) == {others}
    assert not found(cluster, "ivy") and found(cluster, "joe")
    assert erase(cluster, "table")[0] >= {others, children[1]}
    assert not found(cluster, "joe")


def test_the_receipt_names_the_parent_and_the_schedule_that_keep_a_copy(cluster, client):
    parent, child = nest(client, "parent", "eve", 1)
    assert (
        f"{parent} has the input and other values of {child}"
        in cluster.cli("session", "erase", child, "--dry-run").stdout
    )
    erased, receipt = erase(cluster, child)
    assert erased == {child} and list(receipt["copies"]) == [parent]
    assert not erase(cluster, parent)[1]["copies"] and not found(cluster, "eve")

    tick = cluster.json("schedule", "trigger", "family", "yearly")
    client.session(tick["session"]).result(TIMEOUT)
    assert "the input of schedule yearly of app family" in erase(cluster, tick["session"])[1]["out_of_reach"]


def test_a_continued_receipt_is_reported_apart_and_a_label_without_sessions_is_noted(cluster, client):
    for id in ("one", "two"):
        nest(client, id, "kim", 0)
        printed = cluster.cli("session", "erase", id, "--receipt", "receipt").stdout
    assert printed.startswith("erased 1 session\n  two\nand 1 session that the receipt already listed\n")
    assert (
        "no session has these labels" in cluster.cli("session", "erase", "--label", "person=none", "--dry-run").stderr
    )
