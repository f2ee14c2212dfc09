"""The guarantees on which the other suites rely."""

import socket

import pytest

from tools.cluster import Cluster, ClusterError


def test_the_port_of_a_node_stays_reserved_until_it_starts(tmp_path):
    with Cluster(tmp_path, nodes=1, agents=()) as cluster, socket.socket() as other:
        host, port = cluster.endpoints[0].split(":")
        cluster.kill(1)
        with pytest.raises(OSError, match="in use"):
            other.bind((host, int(port)))
        cluster.start_node(1)
        assert cluster.leader() == 1


def test_a_wait_for_a_process_that_exits_reports_its_output(tmp_path):
    with Cluster(tmp_path, nodes=1, agents=(), node_flags=["--sideways"]) as cluster:
        with pytest.raises(ClusterError, match="exited with 2:\n.*--sideways"):
            cluster.metrics(1)
