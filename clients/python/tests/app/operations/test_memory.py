"""The memory of nodes and agents."""

import os
import re
from pathlib import Path

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

pytestmark = pytest.mark.slow

app = rekindle.App("memory")


@app.workflow
async def make(ctx, size: int):
    return len(await ctx.step("make", os.urandom, size, idempotent=True))


class Limited(Cluster):
    def launch(self, command, **options):
        return super().launch(["sh", "-c", f'ulimit -v {1400 << 10} && exec "$@"', "sh", *command], **options)


def load(client, count, size):
    handles = [client.start(make, size) for _ in range(count)]
    assert [handle.result(TIMEOUT, or_paused=True) for handle in handles] == [size] * count


def test_an_idle_agent_returns_the_memory_of_large_values(tmp_path):
    with Cluster(tmp_path, nodes=1, blobs=tmp_path / "blobs") as cluster, app.serve(endpoints=cluster.endpoints) as client:

        def mib(field):
            status = Path(f"/proc/{cluster.processes['agent'].pid}/status").read_text()
            return int(re.search(rf"{field}:\s+(\d+)", status)[1]) >> 10

        load(client, 1, 100)
        before = mib("RssAnon")
        load(client, 6, 24 << 20)
        until(lambda: mib("RssAnon") < before + 20, "the return of the memory")


def test_a_cluster_works_in_a_limited_address_space(tmp_path):
    with Limited(tmp_path, nodes=1, blobs=tmp_path / "blobs") as cluster, app.serve(endpoints=cluster.endpoints) as client:
        load(client, 4, 1 << 20)
        assert [process.poll() for process in cluster.processes.values()] == [None, None]
