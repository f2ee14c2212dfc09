"""Rekindle: three nodes, one agent, and the public `AsyncClient`."""

import asyncio

import rekindle

from harness.cluster import Cluster
from programs.work import Order
from systems.base import Approve, Conversation, Stop, System, unique


class Rekindle(System):
    async def start(self) -> None:
        cluster = Cluster(self.options)
        await cluster.start()
        variables = {"CHECKPOINT_EVERY": str(self.options.checkpoint_every)}
        await asyncio.gather(
            cluster.deploy("order.py"),
            cluster.deploy("approval.py"),
            cluster.deploy("conversation.py", variables),
            cluster.deploy("conversation.py", variables, name="stored-conversation", durable_messages=True),
        )
        self.client = rekindle.AsyncClient(await cluster.endpoints())

    async def order(self, order: Order) -> object:
        handle = await self.client.start("order", order, id=unique("order"))
        return await handle.result(or_paused=True)

    async def converse(self, conversation: Conversation) -> Stop:
        app = "stored-conversation" if conversation.stored else "conversation"
        settings = {"progress": conversation.progress, "large": conversation.large, "fail_at": conversation.fail_at}
        handle = await self.client.start(app, settings, id=unique("conversation"))

        async def stop() -> None:
            info = await handle.status()
            await handle.terminate()
            if info.status != "running" or len(info.recoveries) > 1:
                causes = [recovery.cause for recovery in info.recoveries]
                raise RuntimeError(f"the conversation is {info.status} ({info.reason}) after the recoveries {causes}")

        return stop

    async def prepare_spare(self) -> None:
        # The agent starts a spare worker one second after it has used the previous one.
        await asyncio.sleep(2)

    async def wait_for_approval(self, progress: str) -> Approve:
        handle = await self.client.start("approval", {"progress": progress}, id=unique("approval"))

        async def approve(decision: str) -> object:
            await handle.signal("person", "decide", decision)
            return await handle.result(or_paused=True)

        return approve
