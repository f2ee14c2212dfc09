"""W1 with 32 clients, for a check that decides when the load ends."""

import asyncio
import time
from collections.abc import Callable

import rekindle

from harness.cluster import Cluster
from harness.load import STALL_TIMEOUT
from programs.work import SERVICES

CONCURRENCY = 32
WARM_UP_ORDERS = 500


class Orders:
    def __init__(self, client: rekindle.AsyncClient) -> None:
        self._client = client
        self._started = 0

    @classmethod
    async def deploy(cls, cluster: Cluster) -> "Orders":
        """Returns when the app's workers are warm."""
        await cluster.deploy("order.py")
        orders = cls(rekindle.AsyncClient(await cluster.endpoints(), timeout=STALL_TIMEOUT))
        await orders.run(WARM_UP_ORDERS)
        return orders

    async def run(self, count: int) -> None:
        end = self._started + count
        await self.run_until(lambda: self._started >= end)

    async def run_until(self, is_over: Callable[[], bool]) -> list[float]:
        """Waits for the orders in flight, and returns the latency of each order in seconds."""
        latencies: list[float] = []

        async def lane() -> None:
            while not is_over():
                number, begun = self._started, time.monotonic()
                self._started += 1
                handle = await self._client.start("order", {"number": number, "served": []}, id=f"order-{number}")
                result = await handle.result(STALL_TIMEOUT, or_paused=True)
                if result != {"number": number, "served": list(SERVICES)}:
                    raise ValueError(f"order-{number} has the result {result!r}")
                latencies.append(time.monotonic() - begun)

        await asyncio.gather(*(lane() for _ in range(CONCURRENCY)))
        return latencies
