"""A step reports its progress."""

import threading
import time
from pathlib import Path

import pytest

import rekindle
from rekindle import testing
from tools.cluster import TIMEOUT, Cluster

APP = Path(__file__).parents[1] / "apps" / "posts" / "posts.py"

app = rekindle.App("kit")


def count() -> int:
    rekindle.heartbeat(number := (rekindle.last_heartbeat(int) or 0) + 1)
    if number < 3:
        raise OSError("reset")
    return number


def hang() -> None:
    while not rekindle.step_cancelled():
        threading.Event().wait(0.005)


@app.workflow
async def counting(ctx: rekindle.Context) -> list[int]:
    return [await ctx.step("count", count, retry=3, idempotent=True) for _ in range(2)]


@app.workflow
async def silent(ctx: rekindle.Context) -> list[object]:
    with pytest.raises(rekindle.StepTimeout) as timeout:
        await ctx.step("hang", hang, heartbeat_timeout=0.02, idempotent=True)
    return [str(timeout.value), await rekindle.step(lambda heartbeat_timeout: heartbeat_timeout)(heartbeat_timeout="mine")]


def test_a_retry_gets_the_progress_of_its_own_call_whatever_crashes() -> None:
    assert testing.run(counting, crash="everywhere") == [3, 3]


def test_a_silent_step_times_out_and_a_function_keeps_a_parameter_of_that_name() -> None:
    assert testing.run(silent) == ["step `hang` sent no heartbeat for 0.02 s", "mine"]


def test_a_heartbeat_does_nothing_outside_a_step() -> None:
    rekindle.heartbeat(1)
    assert rekindle.last_heartbeat() is None


@pytest.mark.parametrize("progress", [b"binary", "x" * (16 << 10), object()], ids=["binary", "large", "object"])
def test_progress_has_to_be_small_json(progress: object) -> None:
    with pytest.raises(rekindle.PayloadError):
        rekindle.heartbeat(progress)


@pytest.mark.slow
def test_the_heartbeats_of_a_session_cost_one_log_entry_per_second(tmp_path: Path) -> None:
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        cluster.deploy(APP)

        def entries_for(seconds: float) -> float:
            before = cluster.metrics(1)["rekindle_applied_index"]
            client.start("posts.busy", seconds).result(TIMEOUT)
            return cluster.metrics(1)["rekindle_applied_index"] - before

        overhead, began = entries_for(0), time.monotonic()
        # A slower machine only raises the bound. Each step may begin and end in an entry of its own.
        assert entries_for(3) <= overhead + 8 + (time.monotonic() - began)
