"""A cluster whose attached workers run the app `outages` behind a network that a test controls."""

import contextlib
import functools
import itertools
import time
from collections import namedtuple
from unittest import mock

from suites import served

from tools.cluster import Cluster, until
from tools.cluster.forwarding import Forwarder, is_from

Effect = namedtuple("Effect", "event id pid key")


class Shop(contextlib.ExitStack):
    """With `is_relayed`, the cluster has TLS, and its agents are unreachable for the workers."""

    def __init__(self, directory, language, lease_seconds, *, nodes=1, agents=("a1",), is_relayed=False, takeover="10m"):
        super().__init__()
        timing = ["--lease-ttl", f"{lease_seconds * 500}ms", "--heartbeat", "100ms", "--election-timeout", "750ms"]
        self.cluster = Cluster(directory, nodes=nodes, agents=(), secure=is_relayed, timing=timing)
        if takeover:
            self.cluster.environment["TAKEOVER"] = takeover
        self.directory, self.agents = directory, agents
        self.workers = []
        self.isolated = set()
        self.bytes_per_second = None
        self._file, self._is_relayed = served(self.cluster, "outages", language), is_relayed
        self._numbers = itertools.count()
        (directory / "effects").touch()

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            cluster = stack.enter_context(self.cluster)
            reserve = cluster.ports.reserve
            self._to_nodes = [Forwarder(reserve(), endpoint, self._delay_of) for endpoint in cluster.endpoints]
            self._to_agents = {name: Forwarder(reserve(), reserve(), self._delay_to_agent) for name in self.agents}
            for forwarder in self._forwarders():
                stack.callback(forwarder.close)
            stack.callback(self.isolated.clear)
            for name in self.agents:
                self.start_agent(name)
            tls = {"secret_file": self.directory / "tls/secret", "tls_dir": self.directory / "tls/client"}
            self.client = stack.enter_context(cluster.client(**tls if self._is_relayed else {}))
            if self._is_relayed:
                until(lambda: not cluster.run("cluster", "token", "create", "pod", "token", "--worker", "outages").returncode)
            self.push(stack.pop_all())
        return self

    def start_agent(self, name):
        forwarder = self._to_agents[name]
        self.cluster.start_agent(name, "--advertise", forwarder.address, listen=forwarder.target)
        self.cluster.wait_for_agent(name)

    def add_worker(self):
        name, endpoints = f"worker-{len(self.workers)}", ",".join(it.address for it in self._to_nodes)
        with mock.patch.dict(self.cluster.environment) as environment:
            if environment.pop("REKINDLE_SECRET_FILE", None):
                environment["REKINDLE_TOKEN_FILE"] = str(self.directory / "token")
            self.workers.append(self.cluster.spawn(name, "worker", self._file, "--endpoints", endpoints))
        self.cluster.wait_for(name, lambda: "serving app" in self.cluster.log_tail(name))
        return self.workers[-1]

    def reset_connections(self):
        for forwarder in self._forwarders():
            forwarder.cut()

    def order(self, kind, gate=".", **fields):
        id = f"{kind}-{next(self._numbers)}"
        return self.client.start("outages.order", {"id": id, "kind": kind, "gate": gate, **fields}, id=id)

    def open(self, gate):
        (self.directory / gate).touch()

    def effects(self, event, *orders):
        lines = (self.directory / "effects").read_text().split("\n")[:-1]
        ids = {order.id for order in orders}
        return [it for it in (Effect(*line.split()) for line in lines) if it.event == event and it.id in ids]

    def wait_for(self, event, orders, times=1):
        until(lambda: len(self.effects(event, *orders)) >= times * len(orders), f"`{event}` of {len(orders)} orders")

    def _forwarders(self):
        return [*self._to_nodes, *self._to_agents.values()]

    def _delay_to_agent(self, client):
        if self._is_relayed and is_from(client, *(it.pid for it in self.workers)):
            raise ConnectionRefusedError
        return self._delay_of(client)

    def _delay_of(self, client):
        @functools.cache
        def worker():
            return next((it for it in self.workers if is_from(client, it.pid)), None)

        def delay(count):
            while self.isolated and worker() in self.isolated:
                time.sleep(0.05)
            if (rate := self.bytes_per_second) and worker():
                time.sleep(count / rate)

        return delay
