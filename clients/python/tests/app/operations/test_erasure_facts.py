"""An erasure follows what the cluster has recorded, and confirms only what is gone."""

import pytest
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
    assert site.json("session", "delete", "account", "--descendants")["descendants"] == []
    assert site.read("parent") == site.read("forked_from") == 3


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


@pytest.mark.slow
def test_an_earlier_session_with_only_a_label_is_named_and_stays(tmp_path):
    with Site(tmp_path / "site", node_flags=["--highest-level", "10"]) as site, site.client() as client:
        site.deploy(PARCELS.with_name("family.py"))
        client.start("family.nest", ("ada", 1), id="account").result(TIMEOUT)
        client.start("family.nest", ("bob", 0), id="other", labels={"parent": "account"}).result(TIMEOUT)
        receipt = site.json("session", "erase", "account")
        assert len(erased(receipt)) == 2 and list(receipt["copies"]) == ["other"]
        assert site.read("other") == "bob"


@pytest.mark.slow
def test_an_earlier_child_is_erased_although_it_has_changed_its_label(tmp_path):
    with Site(tmp_path / "site", node_flags=["--highest-level", "10"]) as site:
        site.deploy(PARCELS)
        site.complete("enrol", "account", "ada")
        site.complete("measure", "account:enrol:other", "bob", labels={"parent": "someone"})
        (child,) = erased(site.json("session", "erase", "account")) - {"account"}
        assert child.startswith("account:") and site.read("account:enrol:other") == 3


@pytest.mark.slow
def test_an_earlier_child_is_erased_behind_a_deleted_one(tmp_path):
    with Site(tmp_path / "site", node_flags=["--highest-level", "10"]) as site, site.client() as client:
        site.deploy(PARCELS.with_name("family.py"))
        client.start("family.nest", ("ada", 2), id="account").result(TIMEOUT)
        (child,) = client.list(labels={"parent": "account"})
        (grandchild,) = client.list(labels={"parent": child.id})
        client.start("family.nest", ("bob", 0), id="other", labels={"parent": child.id}).result(TIMEOUT)
        client.session(child.id).delete()
        receipt = site.json("session", "erase", "account")
        assert erased(receipt) == {"account", grandchild.id} and list(receipt["copies"]) == ["other"]
