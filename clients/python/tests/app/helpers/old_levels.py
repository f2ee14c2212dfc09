"""A backup with sessions of feature levels 9 and 10, which have no recorded ancestors.

No current binary runs sessions at those levels. To write the backup again, call `record` with the binary of release 0.8.0.
"""

import asyncio
import lzma
import os
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

import rekindle
from helpers.journals import SWITCH
from helpers.sites import PARCELS
from tools.cluster import TIMEOUT, Cluster, until

_ARCHIVE = Path(__file__).with_suffix(".backup.xz")
_NEVER_SECONDS = 1e9


def unpack_backup(directory: Path) -> Path:
    """Returns the file from which a cluster can be restored."""
    backup = directory / "old-levels.backup"
    backup.write_bytes(lzma.decompress(_ARCHIVE.read_bytes()))
    return backup


def refund_app(pay: Callable[[], object], crashes: bool) -> rekindle.App:
    """With `crashes`, the first run crashes after its wait was withdrawn. Level 9 records that like a timeout."""
    app, runs = rekindle.App("withdrawals"), []

    @app.workflow
    async def refund(ctx: rekindle.Context) -> None:
        async def payment() -> None:
            await ctx.signal("approve", timeout=_NEVER_SECONDS)
            pay()

        timer = asyncio.ensure_future(ctx.sleep(_NEVER_SECONDS))
        runs.append(task := asyncio.ensure_future(payment()))
        await ctx.step("check", int, idempotent=True)
        if crashes and len(runs) == 1:
            task.cancel()
            await asyncio.wait([task])
            await ctx.checkpoint()
            raise MemoryError
        await task
        timer.cancel()

    return app


def record(directory: Path, binary: Path) -> None:
    with Cluster(directory, nodes=1, node_flags=["--highest-level=9"], program=binary) as cluster:
        cluster.wait_for_agent()
        with patch.dict(os.environ, {SWITCH: "1"}), refund_app(print, crashes=True).serve(endpoints=cluster.endpoints) as client:
            handle = client.start("withdrawals.refund", id="withdrawn")
            until(lambda: handle.status().status == "paused")
        cluster.node_flags = ["--highest-level=10", "--raise-after=1s"]
        cluster.kill(1)
        cluster.start_node(1)
        until(lambda: "level 10" in cluster.run("cluster", "level").stdout.partition("\n")[0])
        _complete_relatives(cluster)
        cluster.cli("cluster", "snapshot", "save", "backup")
    _ARCHIVE.write_bytes(lzma.compress((directory / "backup").read_bytes()))


def _complete_relatives(cluster: Cluster) -> None:
    with cluster.client() as client:
        cluster.deploy(PARCELS)
        cluster.deploy(PARCELS.with_name("family.py"))

        def complete(workflow: str, id: str, input: object, **labels: str) -> None:
            client.start(workflow, input, id=id, labels=labels).result(TIMEOUT)

        complete("family.nest", "nested", ("ada", 1))
        complete("family.nest", "stranger", ("bob", 0), parent="nested")
        for id in ("enrolled", "deleted"):
            complete("parcels.enrol", id, "ada")
            complete("parcels.measure", f"{id}:enrol:other", "bob", parent="someone")

        complete("family.nest", "deep", ("ada", 2))
        (child,) = client.list(labels={"parent": "deep"})
        complete("family.nest", f"{child.id}:nest:other", ("bob", 0), parent=child.id)

        complete("family.count", "order", "ada", forked_from="secret")
        cluster.cli("session", "fork", "order", "--as", "retry", "--step", "count")
        client.session("retry").result(TIMEOUT)
        complete("parcels.measure", "unforked", "ada")
        complete("parcels.measure", "imitation", "bob", forked_from="unforked")

        complete("family.busy", "busy", "ada")
