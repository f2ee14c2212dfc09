"""A node's `/readyz`, on which a rolling restart waits."""

import contextlib

import httpx
import pytest
from helpers import APPS

from tools.cluster import TIMEOUT, Cluster


@pytest.mark.slow
def test_a_restarted_node_is_ready_only_with_the_entries_that_it_missed(tmp_path):
    with Cluster(tmp_path) as cluster, cluster.client() as client, httpx.Client(trust_env=False) as http:
        cluster.deploy(APPS / "newsroom" / "newsroom.py")
        leader = cluster.leader()
        follower = leader % 3 + 1

        def is_ready():
            with contextlib.suppress(httpx.TransportError):
                return http.get(f"http://{cluster.metrics_addresses[follower]}/readyz", timeout=TIMEOUT).is_success

        cluster.wait_for(follower, is_ready)
        cluster.kill(follower)
        for _ in range(100):
            client.start("newsroom", "x" * 200_000, delay="1h")
        missed = cluster.metrics(leader)["rekindle_applied_index"]
        cluster.start_node(follower)
        cluster.wait_for(follower, is_ready)
        assert cluster.metrics(follower)["rekindle_applied_index"] >= missed
