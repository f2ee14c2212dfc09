"""Clusters that share a blob store, and key rotations that are in progress."""

import contextlib
import os
import random
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from helpers.sites import PARCELS, Site, new_key, wrapping_keys

import rekindle
from tools.cluster import TIMEOUT, cli, until
from tools.compat.scratch import LOWEST_SERVED_LEVEL

SEEDS = [int(os.environ["REKINDLE_SEED"])] if "REKINDLE_SEED" in os.environ else [1, 2]
MOVES = 16


def values(store):
    return {file: file.read_bytes() for file in store.glob("*-apps/*/*")}


def test_a_restored_cluster_and_its_original_leave_each_others_values_alone(tmp_path):
    with Site(tmp_path / "live") as live:
        live.deploy(PARCELS)
        for id in ("first", "second"):
            live.complete("large", id, id)
        live.cli("cluster", "snapshot", "save", tmp_path / "backup")
        before = values(live.blobs)
        with Site(tmp_path / "trial", new_key(tmp_path / "key"), snapshot=tmp_path / "backup") as trial:
            assert values(live.blobs).items() > before.items()
            assert live.json("session", "erase", "first")["confirmed"]
            assert trial.read("first").startswith("first")
            assert trial.json("session", "erase", "first")["confirmed"]

            for _ in range(2):
                left = trial.json("session", "erase", "second", status=1)["unconfirmed"]
                assert left and all("the earlier cluster's blob" in line for line in left)
            assert live.read("second").startswith("second")
            live.cli("session", "erase", "second")
            assert trial.json("session", "erase", "second")["confirmed"] and not values(live.blobs)


@pytest.mark.slow
def test_a_cluster_copies_the_values_that_its_backup_lacked(tmp_path):
    with Site(tmp_path / "live") as live:
        live.deploy(PARCELS)
        live.complete("large", "first", "first")
        originals = len(values(live.blobs))
        live.cli("cluster", "snapshot", "save", tmp_path / "backup", "--blobs", "file:///none", "--allow-incomplete")
        with Site(tmp_path / "copy", snapshot=tmp_path / "backup") as copy:
            until(lambda: sum(not file.suffix for file in live.blobs.glob("*-apps/*/*")) == 2 * originals)
            live.cli("session", "erase", "first")
            assert copy.read("first").startswith("first")


@pytest.mark.slow
def test_an_old_wrapping_stays_while_an_agent_needs_it(tmp_path):
    with Site(tmp_path / "site", new_key(tmp_path / "key"), agents=("a", "b")) as site, site.client() as client:
        site.wait_for_agent("b")
        site.cli("agent", "cordon", "b")
        site.deploy(PARCELS)
        handle = client.start("parcels.waits", "text", id="order")
        until(lambda: values(site.blobs))
        old, new = site.keys()["b"], site.rotate()
        site.restart(1)
        site.cli("agent", "cordon", "a")
        site.restart("a")
        site.cli("agent", "uncordon", "b")
        handle.send("go")
        assert handle.result(TIMEOUT) == "text"
        until(lambda: site.keys() == {1: new, "a": new, "b": old})
        assert wrapping_keys(site.blobs) == {old, new} and f"agent b: key {old}" in site.problems()["mixed_keys"]
        assert site.metrics(1)[f'rekindle_encryption_key{{kind="agent",name="b",fingerprint="{old}"}}'] == 1

        site.restart("b")
        site.await_key(new)
        until(lambda: wrapping_keys(site.blobs) == {new})
        assert "mixed_keys" not in site.problems() and new in site.cli("cluster", "status").stdout

        # An agent that missed the rotation gets a wrapping again.
        site.start_agent("late", "--key-file", tmp_path / "key")
        until(lambda: wrapping_keys(site.blobs) == {old, new})


def test_an_encrypted_cluster_refuses_a_new_member_without_the_key(tmp_path):
    with Site(tmp_path / "site", new_key(tmp_path / "key")) as site:
        key = site.environment.pop("REKINDLE_KEY_FILE")
        site.start_agent("late")
        joining = ["--join", site.endpoints[0], "--listen", site.ports.reserve(), "--data-dir", "n2"]
        assert "hint: start it with the cluster's --key-file" in site.cli("node", "start", *joining, status=10).stderr
        site.wait_for("late", lambda: "agent `late` has no key" in site.log_tail("late"))
        assert site.keys().keys() == {1, "agent"}

        site.environment["REKINDLE_KEY_FILE"] = key
        site.restart("late")
        site.await_key(site.keys()[1])


@pytest.mark.slow
def test_a_session_outlasts_an_agent_that_has_no_key_yet(tmp_path):
    with Site(tmp_path / "site", agents=("a", "b"), node_flags=[f"--highest-level={LOWEST_SERVED_LEVEL}"]) as site, site.client() as client:
        site.wait_for_agent("b")
        site.cli("agent", "cordon", "b")
        site.deploy(PARCELS)
        site.environment["REKINDLE_KEY_FILE"] = str(new_key(tmp_path / "key"))
        site.restart(1, "a")
        until(lambda: "agent b: no key" in site.problems().get("mixed_keys", ""))
        until(lambda: "cannot return" in site.log_tail(1))
        handle = client.start("parcels.waits", "text", id="order")
        until(lambda: handle.status().questions)
        site.cli("agent", "cordon", "a")
        site.restart("a")
        site.cli("agent", "uncordon", "b")
        handle.send("go")
        until(lambda: "waits until this agent can decrypt" in site.log_tail("b"))
        site.restart("b")
        assert handle.result(TIMEOUT) == "text"


@pytest.mark.slow
def test_a_key_that_was_dropped_before_the_store_was_rewrapped_is_reported(tmp_path):
    with Site(tmp_path / "site", new_key(tmp_path / "key")) as site:
        site.deploy(PARCELS)
        site.complete("large", "order", "order")
        old, _ = site.keys()[1], site.rotate()
        site.stop("agent")
        site.restart(1)
        site.leader()
        both = site.key.read_text()
        site.key.write_text(both.split()[0])
        site.start_agent("new")
        until(lambda: f"encrypted with key {old}" in site.problems().get("mixed_keys", ""))
        site.key.write_text(both)
        site.restart("new")
        until(lambda: "mixed_keys" not in site.problems())
        assert site.read("order").startswith("order")


def test_simultaneous_rotations_keep_every_key(tmp_path):
    key, count = new_key(tmp_path / "key"), 16
    with ThreadPoolExecutor(count) as pool:
        list(pool.map(lambda _: cli("cluster", "key", "rotate", key), range(count)))
    assert len(set(key.read_text().split())) == count + 1


class Pair:
    """Two clusters on one store, and the sessions that each must be able to read."""

    def __init__(self, directory, seed, stack):
        self.directory, self.random, self.stack = directory, random.Random(seed), stack
        first = stack.enter_context(Site(directory / "first", new_key(directory / "key")))
        first.deploy(PARCELS)
        self.readable, self.erased = {first: set()}, {first: set()}
        self.write(first, "initial")
        self.restore(first, "second")

    def write(self, site, name):
        site.complete("large", name, name)
        self.readable[site].add(name)

    def restore(self, site, name):
        """Replaces the other cluster by a copy of this one."""
        for other in [it for it in self.readable if it is not site]:
            other.close()
            del self.readable[other]
        site.cli("cluster", "snapshot", "save", self.directory / f"{name}.backup")
        copy = Site(self.directory / name, site.key, snapshot=self.directory / f"{name}.backup")
        if self.random.random() < 0.5:
            copy.rotate()
        self.readable[copy], self.erased[copy] = set(self.readable[site]), set(self.erased[site])
        self.stack.enter_context(copy)

    def rotate(self, site, _):
        """Leaves the rotation unfinished, or finishes it and drops the earlier keys."""
        fingerprint, names = site.rotate(), self.random.sample(list(site.processes), 2)
        site.restart(names[0])
        if self.random.random() < 0.6:
            site.restart(names[1])
            site.await_key(fingerprint)
            until(lambda: fingerprint in wrapping_keys(site.blobs))
            shutil.move(site.key, earlier := site.directory / "earlier")
            site.key.touch(0o600)
            site.key.write_text(earlier.read_text().split()[0])
            site.restart()

    def reboot(self, site, _):
        site.restart(self.random.choice(list(site.processes)))

    def erase(self, site, _):
        for id in self.random.sample(sorted(self.readable[site]), min(1, len(self.readable[site]))):
            # It exits with 1 while the original cluster has its own copy.
            site.run("session", "erase", id)
            self.readable[site].remove(id)
            self.erased[site].add(id)

    def check(self):
        for site, ids in self.readable.items():
            for id in ids:
                assert site.read(id).startswith(id)
            for id in self.erased[site]:
                with pytest.raises(rekindle.SessionErased):
                    site.read(id)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_each_cluster_reads_its_values_after_random_operations(tmp_path, seed):
    with contextlib.ExitStack() as stack:
        pair = Pair(tmp_path, seed, stack)
        for number in range(MOVES):
            move = pair.random.choice([pair.write, pair.write, pair.restore, pair.rotate, pair.reboot, pair.erase])
            site = pair.random.choice(list(pair.readable))
            print(number, move.__name__, site.directory.name)
            move(site, f"move-{number}")
            pair.check()
        # A process that keeps running has its data keys in memory.
        for site in pair.readable:
            site.restart()
        pair.check()
