"""A client whose node still leads, but has lost its peers."""

import contextlib

import pytest
from helpers.sites import PARCELS, Site

import rekindle
from tools.cluster import TIMEOUT, Cluster, until


@pytest.mark.slow
def test_a_client_that_polls_for_a_result_leaves_a_leader_without_a_quorum(tmp_path):
    timing = ("--heartbeat", "100ms", "--election-timeout", "500ms")
    with Cluster(tmp_path, agents=(), timing=timing) as split, Site(tmp_path / "majority") as majority:
        for cluster in (split, majority):
            cluster.deploy(PARCELS)
        majority.complete("measure", "order", "ada")
        with split.client() as client:
            client.start("parcels.measure", "ada", id="order")
        leader = split.leader()
        split.kill(*{1, 2, 3} - {leader})

        with rekindle.Client([split.endpoints[leader - 1], *majority.endpoints], timeout=TIMEOUT) as client:

            def poll():
                with contextlib.suppress(rekindle.Timeout):
                    return client.session("order").result(0.5)

            assert until(poll) == 3
