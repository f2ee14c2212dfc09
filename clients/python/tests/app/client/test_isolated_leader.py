"""A wait on a leader that has lost its peers."""

import grpc
import pytest

import rekindle
from rekindle.client import apps_pb2 as pb
from rekindle.client import rejections
from tools.cluster import TIMEOUT, Cluster, until

app = rekindle.App("patient")


@app.workflow
async def listen(ctx):
    return await ctx.signal("go")


@pytest.mark.slow
def test_the_leader_ends_the_wait_so_that_the_client_tries_another_node(tmp_path):
    with Cluster(tmp_path) as cluster:
        with app.serve(endpoints=cluster.endpoints) as client:
            handle = client.start(listen)
            until(lambda: handle.status().status != "queued")
        leader = cluster.leader()
        cluster.kill(*{1, 2, 3} - {leader})
        with grpc.insecure_channel(cluster.endpoints[leader - 1]) as channel, pytest.raises(grpc.RpcError) as caught:
            request = pb.AppWaitRequest(id=handle.id).SerializeToString()
            channel.unary_unary("/rekindle.v1.Applications/Wait")(request, timeout=TIMEOUT)
    assert rejections.parse(caught.value).reason == "NOT_LEADER"
