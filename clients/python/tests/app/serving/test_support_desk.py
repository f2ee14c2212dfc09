"""`examples/support-desk` as its README runs it, in both designs."""

import contextlib
import json
import subprocess
import sys

import httpx
import pytest

from tools.cluster import ROOT, TIMEOUT, Cluster, until
from tools.cluster.ports import Ports

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples" / "support-desk"


class Desk:
    def __init__(self, cluster, stack, ticket):
        self.cluster, self.stack = cluster, stack
        ports = stack.enter_context(contextlib.closing(Ports()))
        self.environment = cluster.environment | {"TICKET": ticket}
        self.providers = self.serve_http("providers:providers", ports.reserve())
        self.environment["PROVIDERS"] = str(self.providers.base_url)
        self.api = self.serve_http("api:api", ports.reserve())

    def launch(self, *command):
        process = subprocess.Popen(command, cwd=EXAMPLE, env=self.environment, stdin=subprocess.DEVNULL)
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    def serve_http(self, target, address):
        # By default, both sides drop an idle connection after 5 s, and a request may cross the server's close.
        flags = ("--no-access-log", f"--timeout-keep-alive={TIMEOUT}")
        self.launch(sys.executable, "-m", "uvicorn", target, *flags, "--port", address.partition(":")[2])
        http = self.stack.enter_context(httpx.Client(base_url=f"http://{address}", timeout=TIMEOUT, trust_env=False))

        def is_listening():
            with contextlib.suppress(httpx.TransportError):
                return http.get("/docs")

        until(is_listening)
        return http

    def start_worker(self, *arguments):
        worker = self.launch(self.cluster.binary, "worker", *arguments, "--version", "1")
        until(lambda: f":{worker.pid} " in self.cluster.run("app", "workers", "desk").stdout)
        return worker

    def put(self, path, **parameters):
        self.api.put(path, params=parameters).raise_for_status()

    def mails(self, to):
        return [mail["body"] for mail in self.providers.get("/mails").json() if mail["to"] == to]


@pytest.fixture
def own_cluster(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster:
        yield cluster


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def test_a_tenant_has_its_own_drafts_quota_and_digest_until_it_is_erased(own_cluster, stack):
    desk = Desk(own_cluster, stack, "desk.ticket")
    desk.start_worker("function.py")
    desk.put("/acme/tickets/1", text="refund 9")
    events = [json.loads(line[5:]) for line in desk.api.get("/acme/tickets/1/draft").text.splitlines() if line]
    assert " ".join(event["word"] for event in events) == "Sorry about that: refund 9"
    until(lambda: desk.mails("customer@acme") == ["Sorry about that: refund 9 (refunded 900 cents)"])

    # The first ticket under the new quota leaves a debt of some minutes.
    desk.put("/acme/quota", tokens_per_minute=1)
    for number in (2, 3):
        desk.put(f"/acme/tickets/{number}", text="where is my parcel, which I have ordered last month?")
    desk.put("/bolt/tickets/1", text="hello")
    until(lambda: desk.mails("customer@bolt"))
    assert len(desk.mails("customer@acme")) < 3
    desk.put("/acme/quota", tokens_per_minute=100_000)
    until(lambda: len(desk.mails("customer@acme")) == 3)

    assert desk.api.put("/acme/digest", params={"cron": "at nine"}).status_code == 400
    desk.put("/acme/digest", cron="* * * * * *", zone="Europe/Oslo")
    assert until(lambda: desk.mails("team@acme"))[0].startswith("Your digest for ")

    assert {"acme-1", "acme-1:ticket:billing"} <= set(desk.api.delete("/acme").json())
    with own_cluster.client() as client:
        assert not list(client.schedules.list("desk"))
        assert not list(client.list(labels={"tenant": "acme"}))
        assert "bolt-1" in [session.id for session in client.list(labels={"tenant": "bolt"})]


def test_only_refunds_wait_while_billing_is_down(own_cluster, stack):
    desk = Desk(own_cluster, stack, "desk")
    workers = {role: desk.start_worker("roles.py", "--role", role) for role in ("triage", "billing", "notify")}
    workers["billing"].terminate()
    workers["billing"].wait(TIMEOUT)
    desk.put("/acme/tickets/1", text="refund 9")
    desk.put("/acme/tickets/2", text="hello")
    desk.put("/acme/digest", cron="* * * * * *")
    until(lambda: desk.mails("customer@acme") == ["Sorry about that: hello (no refund)"] and desk.mails("team@acme"))
    desk.start_worker("roles.py", "--role", "billing")
    until(lambda: desk.mails("customer@acme")[1:] == ["Sorry about that: refund 9 (refunded 900 cents)"])
    assert desk.providers.get("/refunds").json() == [900]
