"""An erasure follows what the cluster has recorded, and confirms only what is gone."""

import pytest
from helpers import old_levels
from helpers.sites import PARCELS, Site

from tools.cluster import TIMEOUT, until

LARGE_BYTES = 5 << 20


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with Site(tmp_path_factory.mktemp("facts") / "site") as site:
        site.deploy(PARCELS)
        yield site


def erased(receipt):
    return {it["session"] for it in receipt["sessions"]}


def uploads(site):
    return {file.read_bytes()[1:4] for file in site.blobs.glob("*-apps/uploads/*")}


def test_labels_neither_add_a_relative_nor_hide_one(site):
    site.complete("enrol", "account", "ada")
    for label in ("parent", "forked_from"):
        site.complete("measure", label, "bob", labels={label: "account"})
    receipt = site.json("session", "erase", "account")
    (child,) = erased(receipt) - {"account"}
    assert child.startswith("account:") and not receipt["copies"]
    assert site.json("session", "delete", "account", "--descendants")["descendants"] == [child]
    assert site.read("parent") == site.read("forked_from") == 3


def test_a_job_that_a_client_starts_for_a_session_is_named_by_its_erasure_and_deleted_with_it(site):
    site.deploy(PARCELS.with_name("family.py"))
    with site.client() as client:
        visit = client.start("family.visit", "ada", id="visit")
        client.start("family.nest", ("ada", 0), id="job", labels={"parent": "visit"}).result(TIMEOUT)
        visit.send("leave")
        visit.result(TIMEOUT)
    receipt = site.json("session", "erase", "visit")
    assert list(receipt["copies"]) == ["job"] and site.read("job") == "ada"
    assert "job" in site.json("session", "delete", "visit", "--descendants")["descendants"]


def test_the_large_inputs_of_other_runs_and_of_retried_starts_do_not_stay(site):
    site.complete("measure", "table", "ivy" * (LARGE_BYTES // 3), labels={"person": "ivy"})
    site.complete("measure", "table", "joe" * (LARGE_BYTES // 3), reuse="finished")
    assert site.json("session", "erase", "--label", "person=ivy")["confirmed"]
    assert uploads(site) == {b"joe"}
    site.cli("session", "erase", "table")
    with site.client() as client:
        assert not client.start("parcels.measure", "joe" * (LARGE_BYTES // 3), id="table").created
    assert not uploads(site)


@pytest.mark.slow
def test_agents_without_the_clusters_store_cannot_confirm(tmp_path):
    with Site(tmp_path / "site") as site:
        site.deploy(PARCELS)
        site.complete("large", "order", "ada")
        store = site.blobs
        for site.blobs in (None, tmp_path / "other"):
            site.restart_agent()
            erase = ("session", "erase", "order", "--wait", "1ms")
            until(lambda erase=erase: "with that directory; start an agent" in str(site.json(*erase, status=1)))
        site.blobs = store
        site.restart_agent()
        assert site.json("session", "erase", "order")["confirmed"] and not list(store.glob("*-apps/*/*"))


def switch_store(site, store):
    site.blobs, address = store, site.ports.reserve()
    site.kill("agent")
    site.start_agent(listen=address)
    until(lambda: address in str(site.json("cluster", "status")["agents"]))


def await_doubt(site, store, *selection):
    """Repeats an erasure until it is not confirmed because no agent has this store."""
    erase, remedy = ("session", "erase", *selection, "--wait", "1ms"), f"start an agent with `--blobs file://{store}`"
    until(lambda: remedy in str(site.json(*erase, status=1)["unconfirmed"]))


@pytest.mark.slow
def test_the_store_of_a_deleted_session_must_confirm_unless_it_is_declared_gone(tmp_path):
    with Site(tmp_path / "site") as site:
        site.deploy(PARCELS)
        store, nothing = site.blobs, ("--label", "person=none")
        site.complete("measure", "small", "ada")
        switch_store(site, None)
        assert site.json("session", "erase", "small")["confirmed"], "nothing was written to the store"

        switch_store(site, store)
        site.complete("large", "order", "ada")
        switch_store(site, None)
        site.cli("session", "delete", "order")
        await_doubt(site, store, *nothing)
        assert list(store.glob("*-apps/*/*"))
        assert "--assume-gone" in str(site.json("session", "erase", *nothing, "--assume-gone")["out_of_reach"])
        assert site.json("session", "erase", *nothing)["confirmed"]


@pytest.mark.slow
def test_every_store_to_which_the_cluster_has_written_must_confirm(tmp_path):
    with Site(tmp_path / "site") as site:
        site.deploy(PARCELS)
        first, second = site.blobs, tmp_path / "second"
        site.complete("large", "order", "ada")
        switch_store(site, second)
        site.complete("large", "other", "bob")
        await_doubt(site, first, "order")
        assert list(first.glob("*-apps/*/*"))
        switch_store(site, first)
        assert site.json("session", "erase", "order")["confirmed"] and not list(first.glob("*-apps/*/*"))
        await_doubt(site, second, "other")


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    directory = tmp_path_factory.mktemp("earlier")
    with Site(directory / "site", snapshot=old_levels.unpack_backup(directory)) as site:
        site.wait_for_agent()
        yield site


def test_an_earlier_session_with_only_a_label_is_named_and_stays(earlier):
    receipt = earlier.json("session", "erase", "nested")
    assert len(erased(receipt)) == 2 and list(receipt["copies"]) == ["stranger"]
    assert earlier.read("stranger") == "bob"


def test_an_earlier_child_is_erased_although_it_has_changed_its_label(earlier):
    (child,) = erased(earlier.json("session", "erase", "enrolled")) - {"enrolled"}
    assert child.startswith("enrolled:") and earlier.read("enrolled:enrol:other") == 3


def test_behind_a_deleted_child_an_earlier_session_that_started_too_late_fails_the_command(earlier):
    with earlier.client() as client:
        (child,) = client.list(labels={"parent": "deep"})
        imitator = f"{child.id}:nest:other"
        (grandchild,) = {it.id for it in client.list(labels={"parent": child.id})} - {imitator}
        client.session(child.id).delete()
    receipt = earlier.json("session", "erase", "deep", status=1)
    assert erased(receipt) == {"deep", grandchild} and receipt["left"] == [imitator]
    assert earlier.read(imitator) == "bob"
    assert earlier.cli("session", "erase", "deep", status=1).stdout.endswith(f"erase it by its id:\n  {imitator}\n")


def test_an_earlier_fork_is_erased_and_a_session_with_only_its_label_stays(earlier):
    assert erased(earlier.json("session", "erase", "order")) == {"order", "retry"}
    assert earlier.json("session", "erase", "unforked", status=1)["left"] == ["imitation"] and earlier.read("imitation") == 3


def test_an_earlier_child_is_erased_although_a_long_timeline_has_lost_it(earlier):
    with earlier.client() as client:
        (child,) = client.list(labels={"parent": "busy"})
    assert child.id not in earlier.cli("session", "show", "busy", "--steps", "-o", "json").stdout
    assert erased(earlier.json("session", "erase", "busy")) == {"busy", child.id}


def test_a_deletion_includes_an_earlier_child_that_has_changed_its_label(earlier):
    (child,) = earlier.json("session", "delete", "deleted", "--descendants")["descendants"]
    assert child.startswith("deleted:") and earlier.read("deleted:enrol:other") == 3


def test_a_deletion_includes_a_child_that_has_changed_its_label(site):
    site.complete("enrol", "school", "ada")
    site.complete("measure", "school:enrol:other", "bob", labels={"parent": "someone"})
    (child,) = site.json("session", "delete", "school", "--descendants")["descendants"]
    assert child.startswith("school:") and site.read("school:enrol:other") == 3
