"""Clusters of one node that run `parcels.py`, and may share a blob store."""

import shutil

from helpers import APPS

from tools.cluster import TIMEOUT, Cluster, cli, until

PARCELS = APPS / "vault" / "parcels.py"
# Agents learn each other's keys when they renew their leases.
_TIMING = ("--lease-ttl", "15s", "--heartbeat", "200ms", "--election-timeout", "1s")


class Site(Cluster):
    """Has its own copy of the key file, if it gets one. `blobs` is the name of its store, beside its directory."""

    def __init__(self, directory, key=None, blobs="blobs", **options):
        directory.mkdir()
        super().__init__(directory, nodes=1, blobs=directory.parent / blobs, timing=_TIMING, **options)
        self.key = key and shutil.copy(key, directory / "key")
        if key:
            self.environment["REKINDLE_KEY_FILE"] = str(self.key)

    def restart(self, *names):
        """Kills processes, and starts them with their earlier arguments and the present environment."""
        for name in names or list(self.processes):
            self.kill(name)
            self.spawn(name, *self.processes[name].args[1:])

    def complete(self, workflow, id, input, **options):
        with self.client() as client:
            return client.start(f"parcels.{workflow}", input, id=id, **options).result(TIMEOUT)

    def read(self, id):
        with self.client() as client:
            return client.session(id).result(TIMEOUT)

    def rotate(self):
        return self.json("cluster", "key", "rotate", self.key)["key"]

    def keys(self):
        """The fingerprint of each process."""
        status = self.json("cluster", "status")
        nodes = {node["id"]: (node["itself"] or {}).get("key_fingerprint") for node in status["nodes"]}
        return nodes | {agent["agent"]: agent.get("key_fingerprint") for agent in status["agents"]}

    def await_key(self, fingerprint):
        until(lambda: len(keys := self.keys()) == len(self.processes) and set(keys.values()) == {fingerprint})

    def problems(self):
        return {it["code"]: it["text"] for it in self.json("cluster", "status")["verdict"]["problems"]}


def new_key(path):
    cli("cluster", "key", "create", path)
    return path


def wrapping_keys(store):
    """The fingerprints of the root keys that wrap a data key of the store."""
    while True:
        try:
            return {file.read_text()[:16] for file in store.glob("keys/*") if not file.suffix}
        except FileNotFoundError:
            continue
