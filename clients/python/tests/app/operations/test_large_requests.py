"""Oversized requests to a node whose memory is limited."""

import re
import resource
from pathlib import Path

import grpc
import httpx
import pytest

import rekindle
from rekindle.client import apps_pb2 as pb
from tools.cluster import TIMEOUT, Cluster, until

pytestmark = pytest.mark.slow

MIB = 1 << 20
LIMIT_MIB = 1536
app = rekindle.App("sizes")


@app.workflow
async def measure(ctx, text: str) -> int:
    return len(text)


class Node(Cluster):
    """A node with the HTTP API. With `is_limited`, it has a data limit from its start."""

    def __init__(self, directory, is_limited=False):
        super().__init__(directory, nodes=1, blobs=directory / "blobs")
        self.web = self.ports.reserve()
        self.node_flags = ["--web", self.web]
        self._prefix = ["sh", "-c", f'ulimit -d {LIMIT_MIB << 10} && exec "$@"', "sh"] * is_limited

    def launch(self, command, **options):
        return super().launch([*self._prefix, *command], **options)

    def limit(self, mib):
        resource.prlimit(self.processes[1].pid, resource.RLIMIT_DATA, (mib * MIB, mib * MIB))

    def mib(self, field):
        status = Path(f"/proc/{self.processes[1].pid}/status").read_text()
        return int(re.search(rf"{field}:\s+(\d+)", status)[1]) >> 10

    def post(self, path, before, mib, after, has_length=True):
        """Sends `mib` MiB of letters between two texts."""
        parts = [before.encode(), *[b"x" * MIB] * mib, after.encode()]
        headers = {"content-length": str(sum(map(len, parts)))} if has_length else {}
        url = f"http://{self.web}/api/v1{path}"
        return httpx.post(url, content=iter(parts), headers=headers, timeout=TIMEOUT, trust_env=False)

    def start(self, mib, has_length=True):
        return self.post(f"/apps/sizes.measure/sessions?wait_ms={TIMEOUT * 1000}", '{"input": "', mib, '"}', has_length)


def refusal(response):
    assert (response.status_code, response.json()["code"]) == (413, "LIMIT"), response.text
    return response.json()["error"]


@pytest.mark.parametrize("is_limited", [True, False], ids=["from the start", "later"])
def test_an_oversized_input_is_refused_without_a_copy(tmp_path, is_limited):
    with Node(tmp_path, is_limited) as node, app.serve(endpoints=node.endpoints):
        node.limit(LIMIT_MIB)
        before = node.mib("VmHWM")
        assert "the input" in refusal(node.start(300))
        assert "the input" in refusal(node.start(300, has_length=False))
        assert "256 MiB" in refusal(node.start(400))
        assert node.mib("VmHWM") < before + 400
        assert node.start(20).json()["result"] == 20 * MIB


def test_every_route_refuses_an_oversized_body(tmp_path):
    with Node(tmp_path, is_limited=True) as node, app.serve(endpoints=node.endpoints):
        for path, before, after in [
            ("/apps/sizes.measure/sessions", '{"signal": {"name": "go", "payload": "', '"}}'),
            ("/apps/sizes.measure/sessions", '{"id": "', '"}'),
            ("/sessions/s/signal", '{"role": "r", "label": "go", "payload": "', '"}'),
            ("/sessions/s/send", '{"name": "go", "payload": "', '"}'),
            ("/sessions/s/request", '{"name": "go", "payload": "', '"}'),
            ("/sessions/s/cancel", '{"reason": "', '"}'),
            ("/sessions/s/repair", '{"result": "', '"}'),
        ]:
            refusal(node.post(path, before, 260, after))
        assert node.start(1).json()["result"] == MIB


def test_a_request_for_which_no_buffer_can_be_had_gets_an_error(tmp_path):
    with Node(tmp_path) as node, app.serve(endpoints=node.endpoints), grpc.insecure_channel(node.endpoints[0]) as channel:
        until(lambda: node.start(0).json().get("result") == 0)
        node.limit(node.mib("VmData") + 150)
        assert "no memory" in refusal(node.start(200))
        request = pb.AppStartRequest(app="sizes.measure", id="large", input=pb.Payload(data=bytes(200 * MIB)))
        with pytest.raises(grpc.RpcError) as caught:
            channel.unary_unary("/rekindle.v1.Applications/Start")(request.SerializeToString(), timeout=TIMEOUT)
        assert "no memory" in caught.value.details()
        assert node.start(1).json()["result"] == MIB


def test_an_erasure_of_more_sessions_than_the_memory_allows_is_refused(tmp_path):
    with Node(tmp_path) as node, node.client() as client:
        node.limit(512)
        until(lambda: node.metrics(1)["rekindle_unfinished_limit_bytes"] == 32 * MIB)
        with pytest.raises(rekindle.InvalidRequest, match="erase them in parts"):
            client.erase(ids=[f"order-{number:030}" for number in range(750_000)], dry_run=True)
        assert not client.erase(labels={"customer": "none"}, dry_run=True).sessions
