"""Waiting sessions grow until a small disk is full, and an operator removes them with ordinary commands."""

import base64
import contextlib
import os
import subprocess

import pytest

import rekindle
from tools.cluster import Cluster, until

pytestmark = [pytest.mark.slow, pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root")]

app = rekindle.App("growing", evict_after=0.01)


def noise(size):
    return base64.b64encode(os.urandom(size * 3 // 4)).decode()


@rekindle.step(readonly=True)
def answer(size: int) -> str:
    return noise(size)


@app.workflow
async def chat(ctx, _prompt: str) -> None:
    while True:
        await answer(await ctx.signal("go", int))


@pytest.fixture
def small_disk(tmp_path):
    (tmp_path / "n1").mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=96m,mode=700", "tmpfs", tmp_path / "n1"], check=True)
    yield
    subprocess.run(["umount", "--lazy", tmp_path / "n1"], check=True)


@pytest.mark.usefixtures("small_disk")
def test_terminating_and_deleting_in_turns_frees_a_disk_that_signals_have_filled(tmp_path):
    with Cluster(tmp_path, nodes=1, node_flags=["--offload-after", "0s"]) as cluster, cluster.client() as client:
        chats = []

        def takes_work():
            return cluster.metrics(1)["rekindle_takes_work"]

        def is_settled():
            return len(list(client.list(status="waiting"))) >= len(chats) - 4 or not takes_work()

        with app.serve(endpoints=cluster.endpoints, grace=0), rekindle.Client(cluster.endpoints, timeout=5) as impatient:
            with contextlib.suppress(rekindle.HistoryFull):
                while len(chats) < 150:
                    chats.append(client.start(chat, noise(100_000)).id)
            with pytest.raises(rekindle.ClientError, match="nearly full"):
                for id in chats * 100:
                    impatient.session(id).send("go", 200_000)
                    until(is_settled)

        def remove_some():
            before = len(list(client.list()))
            cluster.run("session", "terminate", "--app", "growing", "--timeout", "1s")
            cluster.run("session", "delete", "--app", "growing", "--timeout", "1s")
            assert cluster.processes[1].poll() is None
            return len(list(client.list())) < before

        def accepts_start():
            with contextlib.suppress(rekindle.HistoryFull):
                return client.start(chat, noise(100_000))

        while list(client.list()):
            until(remove_some)
        # Those need more than the space that is kept free, so the node must have freed that of the deleted ones.
        for _ in range(100):
            until(accepts_start)
