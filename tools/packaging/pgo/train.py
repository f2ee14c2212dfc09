"""Runs the binary that REKINDLE names on varied workloads. The compiler optimises for size what they leave out."""

import asyncio
import subprocess
import sys
import tempfile
from pathlib import Path

import rekindle
from tools.cluster import TIMEOUT, Cluster, binary

from .workflows import app

# Counts instead of durations, so that the weights do not depend on the machine.
SESSIONS_BY_CLIENTS = {1: 40, 24: 480}
GENERATED_PROGRAMS = 100


async def run_sessions(client: rekindle.AsyncClient, workflow: str, count: int) -> None:
    for number in range(count):
        handle = await client.start(f"{app.name}.{workflow}", number)
        if workflow == "approval":
            await handle.status()
            await handle.send("approve")
        if (result := await handle.result(TIMEOUT, or_paused=True)) != number:
            raise ValueError(f"workflow `{workflow}` returned {result!r} instead of {number}")


async def serve(endpoints: list[str]) -> None:
    async with app.serve(endpoints=endpoints) as client:
        for workflow in app.workflows:
            for clients, sessions in SESSIONS_BY_CLIENTS.items():
                await asyncio.gather(*(run_sessions(client, workflow, sessions // clients) for _ in range(clients)))
        await client.list(app)


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory)) as cluster:
        cluster.wait_for_agent()
        asyncio.run(serve(cluster.endpoints))
    # Hosted workers, messages, checkpoints, replays and rollbacks.
    subprocess.run([sys.executable, "-m", "tools.generator", binary(), "--programs", str(GENERATED_PROGRAMS)], check=True)


if __name__ == "__main__":
    main()
