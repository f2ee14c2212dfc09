"""What an agent does with attached workers, played frame by frame: admission, refusals, leases and shutdown."""

import contextlib
import itertools
import json
import re
import select
import socket
import ssl
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from rekindle.client import apps_pb2

from tools.cluster import TIMEOUT, Cluster, until

PREFIX = struct.Struct(">QII")
JSON = "application/json"
PROTOCOL = "global protocol Pay(role shop, role bank) { charge() from shop to bank; }"
NUMBERS = itertools.count()


class Service:
    """A new app, with a token and the CA but no certificate."""

    def __init__(self, cluster, stack, app=None, roles=(), manifest=None, kind="--worker"):
        self.cluster, self.stack, self.roles = cluster, stack, list(roles)
        self.name = f"service{next(NUMBERS)}"
        self.app = app or self.name
        self.ca = cluster.directory / "tls" / "client" / "ca.pem"
        self.authorization = token(cluster, self.name, kind, self.app, *(f"--role={role}" for role in roles))
        manifest = {"name": self.app, **(manifest or {"workflows": {"job": {}}})}
        revision = apps_pb2.DeployRequest(manifest=json.dumps(manifest), sources={"pay.scr": PROTOCOL})
        reply = self.call("RegisterWorker", apps_pb2.RegisterWorkerRequest(revision=revision, roles=roles))
        self.registration = apps_pb2.RegisterWorkerReply.FromString(reply).registration

    def call(self, method, request, metadata=None):
        credentials = grpc.ssl_channel_credentials(self.ca.read_bytes())
        with grpc.secure_channel(self.cluster.endpoints[0], credentials, [("grpc.enable_http_proxy", 0)]) as channel:
            call = channel.unary_unary(f"/rekindle.v1.Applications/{method}")
            return call(request.SerializeToString(), TIMEOUT, metadata or [("authorization", self.authorization)])

    def agents(self):
        return apps_pb2.LocateAgentsReply.FromString(self.call("LocateAgents", apps_pb2.LocateAgentsRequest(app=self.app))).agents

    def connect(self, relayed=False):
        address = self.cluster.endpoints[0] if relayed else until(self.agents)[0].address
        return self.stack.enter_context(contextlib.closing(Worker(address, self.ca)))

    def offer(self, relayed=False, **changes):
        """Returns a worker that has had its final answer."""
        own = {key: getattr(self, key) for key in ("app", "name", "roles", "registration", "authorization")}

        def attempt():
            with contextlib.suppress(ConnectionRefusedError):
                worker = self.connect(relayed)
                worker.send(0, "attach", **{"protocol": 2, "agent": "agent", "version": "default", **own, **changes})
                _, worker.answer = worker.read()
                return worker.answer.get("code") != "unavailable" and worker

        return until(attempt)

    def attach(self, relayed=False):
        worker = self.offer(relayed)
        assert worker.answer["type"] == "attached", worker.answer
        return worker

    def start(self, value=None):
        return self.cluster.admin.start(self.app, value)


class Worker:
    """One connection. Until it is frozen, a thread renews its lease."""

    def __init__(self, address, ca):
        host, port = address.rsplit(":", 1)
        plain = socket.create_connection((host, int(port)), TIMEOUT)
        self.socket = ssl.create_default_context(cafile=ca).wrap_socket(plain, server_hostname=host)
        self.answer, self.buffer = {}, b""
        self.frozen, self.lock = threading.Event(), threading.Lock()
        self.renewer = threading.Thread(target=self.renew)
        self.renewer.start()

    def renew(self):
        with contextlib.suppress(OSError):
            while not self.frozen.wait(0.3):
                if "connection" in self.answer:
                    self.send(0, "renew", number=1)

    def freeze(self):
        """Renews once more, and returns the time until which the lease certainly lasts."""
        self.frozen.set()
        self.renewer.join()
        now = time.monotonic()
        self.send(0, "renew", number=2)
        until(lambda: self.expect("renewed")[1]["number"] == 2)
        return now + self.answer["lease_ms"] / 1000 * 0.8

    def close(self):
        self.frozen.set()
        self.renewer.join()
        self.socket.close()

    def write(self, data):
        with self.lock:
            self.socket.settimeout(TIMEOUT)
            self.socket.sendall(data)

    def send(self, *arguments, **keys):
        self.write(frame(*arguments, **keys))

    def take(self, count):
        deadline = time.monotonic() + TIMEOUT
        while len(self.buffer) < count:
            assert time.monotonic() < deadline
            try:
                with self.lock:
                    self.socket.setblocking(False)
                    data = self.socket.recv(1 << 16)
            except ssl.SSLWantReadError:
                select.select([self.socket], [], [], 0.1)
                continue
            assert data, "the connection was closed without a reason"
            self.buffer += data
        data, self.buffer = self.buffer[:count], self.buffer[count:]
        return data

    def read(self):
        instance, header, body = PREFIX.unpack(self.take(PREFIX.size))
        return instance, json.loads(self.take(header + body)[:header])

    def expect(self, kind):
        deadline = time.monotonic() + TIMEOUT
        while (received := self.read())[1]["type"] != kind:
            assert received[1]["type"] not in ("close", "run") and time.monotonic() < deadline, received
            if received[1]["type"] == "abort":
                self.send(received[0], "aborted")
        return received

    def request_step(self, instance, number=1):
        self.send(instance, "step", request=number, key=f"{number}/1", name="charge", attempt=1, begin=True)

    def begin(self):
        """Takes the next instance into its step. Returns it, and whether an earlier one had begun that step."""
        instance, _ = self.expect("start")
        self.request_step(instance)
        return instance, self.expect("run")[1]["unknown"]

    def finish(self, instance):
        self.send(instance, "complete", request=1, outcome="ok")
        self.expect("result")
        self.send(instance, "done", b"7", content_type=JSON)

    def confirm(self, other):
        self.send(0, "ended", connection=other.answer["connection"])


def frame(instance, kind, body=b"", **keys):
    header = json.dumps({"type": kind, **keys}).encode()
    return PREFIX.pack(instance, len(header), len(body)) + header + body


def token(cluster, name, *flags):
    cluster.cli("cluster", "token", "create", name, name, *flags)
    return f"Bearer {(cluster.directory / name).read_text().strip()}"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("attached"), nodes=1, secure=True) as cluster:
        cluster.wait_for_agent()
        tls = cluster.directory / "tls"
        with cluster.client(secret_file=tls / "secret", tls_dir=tls / "client") as cluster.admin:
            yield cluster


@pytest.fixture
def service(cluster):
    with contextlib.ExitStack() as stack:
        yield Service(cluster, stack)


@pytest.mark.parametrize("relayed", [False, True])
def test_a_token_and_the_ca_suffice(service, relayed):
    worker, handle = service.attach(relayed), service.start()
    worker.finish(worker.begin()[0])
    assert handle.result(TIMEOUT) == 7


@pytest.mark.parametrize("relayed", [False, True])
def test_other_credentials_are_refused(cluster, service, relayed):
    secret = (cluster.directory / "tls" / "secret").read_text().strip()
    operator = token(cluster, f"operator-{relayed}", "--permission", "operate")
    for code, changes in [
        ("unauthenticated", {"authorization": None}),
        ("unauthenticated", {"authorization": f"Bearer {service.name}.{'0' * 64}"}),
        ("unauthenticated", {"authorization": None, "secrets": [secret]}),
        ("unauthenticated", {"authorization": operator}),
        ("forbidden", {"authorization": token(cluster, f"other-{relayed}", "--worker", "other")}),
        ("invalid", {"protocol": 4}),
        ("invalid", {"roles": 1}),
        ("invalid", {"name": "x" * 70_000}),
    ]:
        assert service.offer(relayed, **changes).answer.get("code") == code, list(changes)


def test_only_worker_tokens_call_nodes_without_a_certificate(cluster, service):
    secret = (cluster.directory / "tls" / "secret").read_text().strip()
    for credential in [("rekindle-secret", secret), ("authorization", token(cluster, "admin", "--permission", "admin"))]:
        with pytest.raises(grpc.RpcError, match="no client certificate"):
            service.call("ListApps", apps_pb2.ListAppsRequest(), [credential])


def test_a_serving_token_runs_sessions_and_can_make_no_other_call(cluster, service):
    serving = Service(cluster, service.stack, kind="--serve")
    worker, handle = serving.attach(), serving.start()
    instance, _ = worker.begin()
    for method in apps_pb2.DESCRIPTOR.services_by_name["Applications"].methods:
        if method.name in ("RegisterWorker", "LocateAgents") or method.client_streaming:
            continue
        own = {key: value for key, value in [("id", handle.id), ("app", serving.app)] if key in method.input_type.fields_by_name}
        with pytest.raises(grpc.RpcError, match="can only serve"):
            serving.call(method.name, getattr(apps_pb2, method.input_type.name)(**own))
    with pytest.raises(grpc.RpcError, match="and not for"):
        serving.call("LocateAgents", apps_pb2.LocateAgentsRequest(app=service.app))
    worker.finish(instance)
    assert handle.result(TIMEOUT) == 7
    kinds = {row["token"]: row["only_serves"] for row in cluster.json("cluster", "token", "list")["tokens"]}
    assert (kinds[serving.name], kinds[service.name]) == (True, False)


def test_a_revoked_token_ends_its_connection(cluster, service):
    worker = service.attach()
    worker.freeze()
    cluster.cli("cluster", "token", "revoke", service.name)
    assert worker.expect("close")[1]["code"] == "unauthenticated"


def test_bad_frames_end_only_their_own_connection(cluster, service):
    neighbour, handle = service.attach(), service.start()
    instance, _ = neighbour.begin()
    other = Service(cluster, service.stack)
    for code, text, data in [
        ("forbidden", "not given", frame(instance, "complete", request=1, outcome="error")),
        ("forbidden", "not given", frame(1 << 30, "done")),
        ("forbidden", "not given", frame(1 << 60, "done")),
        ("malformed", "dance", frame(1, "dance")),
        ("malformed", "shared", frame(0, "shared", buffer=1, length=1)),
        ("malformed", "the limits are", PREFIX.pack(1, 2, 300 << 20)),
        ("malformed", "the limits are", PREFIX.pack(1, 2 << 20, 0)),
        ("malformed", "reserved", frame(1, "output", content_type="application/vnd.rekindle.blob")),
    ]:
        worker = other.attach()
        worker.write(data)
        _, close = worker.expect("close")
        assert (close["code"], text in close["message"]) == (code, True), close
    neighbour.finish(instance)
    assert handle.result(TIMEOUT) == 7
    assert not handle.status().recoveries


def test_a_worker_gets_and_reaches_only_its_own_role(cluster, service):
    manifest = {"protocol": "pay.scr", "roles": {"shop": {}, "bank": {}}}
    shops, banks = (Service(cluster, service.stack, "pay", [role], manifest) for role in ("shop", "bank"))
    assert banks.offer(roles=["shop"], registration=shops.registration).answer["code"] == "forbidden"
    shop, bank = shops.attach(), banks.attach()
    shops.start()
    instance, start = shop.expect("start")
    assert (start["role"], bank.expect("start")[1]["role"]) == ("shop", "bank")
    bank.send(instance, "send", to="bank", label="charge")
    assert bank.expect("close")[1]["code"] == "forbidden"


def test_a_confirmation_ends_a_connection_that_still_looks_open(service):
    old, handle = service.attach(), service.start()
    old.begin()
    new = service.attach()
    new.confirm(old)
    instance, is_unknown = new.begin()
    new.finish(instance)
    assert (is_unknown, handle.result(TIMEOUT)) == (True, 7)
    assert "gave up its connection" in handle.status().recoveries[0].cause


def test_a_draining_worker_finishes_its_step_and_gets_no_other(service):
    old, handle = service.attach(), service.start()
    instance, _ = old.begin()
    new = service.attach()
    old.send(0, "drain", grace_ms=0)
    old.send(instance, "complete", request=1, outcome="ok")
    old.request_step(instance, 2)
    assert old.expect("close")[1]["code"] == "drained"
    instance, _ = new.expect("start")
    new.request_step(instance)
    new.expect("result")
    new.request_step(instance, 2)
    assert not new.expect("run")[1]["unknown"]
    assert not handle.status().recoveries


def test_a_session_that_ends_its_workers_pauses(service):
    worker, handle = service.attach(), service.start()
    for _ in range(4):
        worker.send(worker.expect("start")[0], "dance")
        worker.expect("close")
        dead, worker = worker, service.attach()
        worker.confirm(dead)
    until(lambda: handle.status().status == "paused")


@pytest.mark.slow
def test_six_large_frames_at_once_leave_the_agent_below_a_gibibyte(cluster, service):
    piece, pieces = bytes(64 << 10), 3200
    nearly_sent = threading.Barrier(6, timeout=5)

    def send_large(worker, instance, in_parts):
        header = frame(instance, "log", level="info", text="large")[PREFIX.size :]
        if not in_parts:
            worker.write(PREFIX.pack(instance, len(header), pieces * len(piece)) + header)
        for left in range(pieces, 0, -1):
            if left == 1:
                # The barrier breaks if the agent makes some workers wait.
                with contextlib.suppress(threading.BrokenBarrierError):
                    nearly_sent.wait()
            worker.write(frame(0, "part", piece) if in_parts else piece)
        if in_parts:
            worker.send(instance, "log", level="info", text="large")

    services = [Service(cluster, service.stack) for _ in range(6)]
    workers = [it.attach() for it in services]
    for it in services:
        it.start()
    instances = [worker.begin()[0] for worker in workers]
    for worker in workers:
        # A renewal must not land inside a frame.
        worker.frozen.set()
        worker.renewer.join()
    with ThreadPoolExecutor(6) as senders:
        sent = [senders.submit(send_large, *it) for it in zip(workers, instances, [False, True] * 3, strict=True)]
    for sending in sent:
        # On a slow machine a transfer outlasts its lease, which ends the connection.
        with contextlib.suppress(ssl.SSLError, ConnectionError):
            sending.result()
    worker, handle = service.attach(), service.start()
    worker.finish(worker.begin()[0])
    assert handle.result(TIMEOUT) == 7
    status = Path(f"/proc/{cluster.processes['agent'].pid}/status").read_text()
    assert int(re.findall(r"VmHWM:\s*(\d+) kB", status)[0]) < 1 << 20


@pytest.mark.slow
def test_instances_wait_for_the_leases_of_silent_workers(cluster, service):
    services = [service, Service(cluster, service.stack), Service(cluster, service.stack)]
    cut, frozen, deaf = (it.attach() for it in services)
    handles = [it.start() for it in services[:2]]
    unread = [services[2].start(bytes(3 << 20)) for _ in range(4)]
    cut.begin()
    frozen.begin()
    ends = [cut.freeze(), frozen.freeze()]
    cut.close()
    for successor, handle, end in zip([it.attach() for it in services[:2]], handles, ends, strict=True):
        instance, is_unknown = successor.begin()
        assert is_unknown and time.monotonic() > end
        successor.finish(instance)
        assert handle.result(TIMEOUT) == 7
    assert "lost its lease" in handles[1].status().recoveries[0].cause
    until(lambda: not deaf.renewer.is_alive())
    services[2].attach().confirm(deaf)
    assert "did not re" in until(lambda: unread[0].status().recoveries)[0].cause


@pytest.mark.slow
def test_the_sessions_of_a_lost_agent_wait_for_the_leases_of_its_workers(cluster, service):
    worker, handle = service.attach(), service.start()
    worker.begin()
    end = worker.freeze()
    cluster.restart_agent()
    successor = service.attach()
    instance, is_unknown = successor.begin()
    assert is_unknown and time.monotonic() > end
    successor.finish(instance)
    assert handle.result(TIMEOUT) == 7
