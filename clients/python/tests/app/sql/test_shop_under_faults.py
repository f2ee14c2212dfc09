"""`examples/fastapi-postgres` in three uvicorn processes, while workers, agents and leaders fail.

SHOP_ORDERS sets the number of orders. Each fault strikes once per 1,000 orders, and at least once.
"""

import contextlib
import itertools
import os
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import httpx
import psycopg
import pytest

from tools.cluster import ROOT, TIMEOUT, Cluster, until
from tools.cluster.forwarding import Forwarder

EXAMPLE = ROOT / "examples" / "fastapi-postgres"
ORDERS = int(os.environ.get("SHOP_ORDERS", "100"))
WORKERS, AGENTS = ("web1", "web2", "web3"), ("a", "b")
# Longer than a worker's lease, an agent's lease and an election timeout.
FREEZE_SECONDS = {"worker": 7, "agent": 4, "leader": 3}
FAULTS = [*itertools.product(("cut", "kill", "freeze"), FREEZE_SECONDS), ("cut", "database")]


class Shop(Cluster):
    """Every connection to a node, an agent or the database passes through a forwarder."""

    def __init__(self, directory, database):
        timing = ("--lease-ttl", "3s", "--heartbeat", "100ms", "--election-timeout", "750ms")
        super().__init__(directory, agents=AGENTS, timing=timing)
        reserve, server = self.ports.reserve, urlsplit(database).netloc.partition("@")[2]
        self.links = {number: Forwarder(address, reserve()) for number, address in enumerate(self.endpoints, 1)}
        self.links |= {name: Forwarder(reserve(), reserve()) for name in AGENTS}
        self.links["database"] = Forwarder(reserve(), server)
        self.environment["DATABASE_URL"] = database.replace(server, self.links["database"].address)
        self.web = {name: reserve() for name in WORKERS}
        self.http = httpx.Client(trust_env=False, timeout=5)
        self.turns = itertools.cycle(WORKERS)

    def close(self):
        super().close()
        for link in (self.http, *self.links.values()):
            link.close()

    def start_node(self, number):
        super().start_node(number, "--listen", self.links[number].target)
        self.metrics(number)

    def start_agent(self, name):
        addresses = ["--listen", self.links[name].target, "--advertise", self.links[name].address]
        self.spawn(name, "agent", "start", "--name", name, "--data-dir", name, *addresses)

    def start_workers(self, *names):
        for name in names:
            flags = ["--app-dir", EXAMPLE, "--loop", "uvloop", "--port", self.web[name].partition(":")[2]]
            with open(self.directory / f"{name}.log", "ab") as log:
                command = [sys.executable, "-m", "uvicorn", "shop:api", "--no-access-log", *flags]
                self.processes[name] = self.launch(command, env=self.environment, stdout=log, stderr=log)
        for name in names:
            self.wait_for(name, lambda name=name: self.post(name, {}))

    def post(self, name, order):
        """Returns the status, if it is a definite answer."""
        with contextlib.suppress(httpx.TransportError):
            status = self.http.post(f"http://{self.web[name]}/orders", json=order).status_code
            return status if status < 500 else None

    def place(self, number):
        order = {"id": number, "item": "book" if number % 5 else "piano"}
        return until(lambda: self.post(next(self.turns), order), f"an answer to order {number}")

    def strike(self, fault, kind, name):
        if fault == "cut":
            # Workers connect to agents, and agents to nodes.
            for link in {"worker": AGENTS, "agent": (name, 1, 2, 3)}.get(kind, [name]):
                self.links[link].cut()
        elif fault == "freeze":
            self.processes[name].send_signal(signal.SIGSTOP)
            time.sleep(FREEZE_SECONDS[kind])
            self.processes[name].send_signal(signal.SIGCONT)
        else:
            self.kill(name)
            {"worker": self.start_workers, "agent": self.start_agent, "leader": self.start_node}[kind](name)


@pytest.mark.slow
@pytest.mark.timeout(300 + ORDERS)
def test_each_committed_order_has_one_shipment_and_no_other_has_any(postgres, tmp_path):
    faults, statuses = FAULTS * max(1, ORDERS // 1000), {}
    with psycopg.connect(postgres, autocommit=True) as db, Shop(tmp_path, postgres) as shop, shop.client() as client:

        def rows(query, *arguments):
            return db.execute(query, arguments).fetchall()

        db.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public;" + (EXAMPLE / "schema.sql").read_text())
        shop.start_workers(*WORKERS)
        for turn, (fault, kind) in enumerate(faults):
            numbers = range(ORDERS * turn // len(faults), ORDERS * (turn + 1) // len(faults))
            victims = {"worker": WORKERS[(turn // 3) % 3], "agent": AGENTS[turn % 2], "leader": shop.leader()}
            with ThreadPoolExecutor(4) as customers:
                answers = customers.map(shop.place, numbers)
                # The fault then meets requests, relays and steps in flight.
                until(lambda first=numbers[0]: rows("SELECT 1 FROM shipments WHERE order_id >= %s", first), "a shipment")
                shop.strike(fault, kind, victims.get(kind, kind))
                statuses |= zip(numbers, answers, strict=True)

        assert statuses == {number: 202 if number % 5 else 409 for number in range(ORDERS)}
        until(lambda: not rows("SELECT 1 FROM rekindle_outbox WHERE sent_ms IS NULL"), "an empty outbox")
        handles = {number: client.session(f"order-{number}") for number in range(ORDERS) if number % 5}
        results = [(number, handle.result(TIMEOUT, or_paused=True)) for number, handle in handles.items()]
        assert rows("SELECT order_id, id FROM shipments ORDER BY order_id") == results
        assert rows("SELECT id, shipment FROM orders ORDER BY id") == results
        assert {session.id for session in client.list()} == {handle.id for handle in handles.values()}
        recovered = sum(bool(handle.status().recoveries) for handle in handles.values())
        print(f"{ORDERS} orders, {len(results)} shipments, {len(faults)} faults, {recovered} sessions recovered")
