# mypy: disable-error-code="import-not-found"
"""Ray on one node. Ray stores nothing, so in W1, W2 and W4 each actor syncs a counter to a file in every call."""

import asyncio
import os
import sys
from typing import Any

import ray

from harness import sandbox
from programs import work
from systems.base import Conversation, Stop, System


class Counter:
    """A number that survives a crash, unless it has no file."""

    def __init__(self, path: str | None) -> None:
        self.file = None if path is None else os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND)
        self.value = 0 if self.file is None else os.fstat(self.file).st_size

    def increment(self) -> None:
        self.value += 1
        if self.file is not None:
            os.write(self.file, b".")
            os.fdatasync(self.file)


class Service:
    def __init__(self, name: str, path: str) -> None:
        self.name = name
        self.served = Counter(path)

    def serve(self, order: work.Order) -> work.Order:
        self.served.increment()
        return work.serve(self.name, order)


class Answerer:
    def __init__(self, conversation: Conversation) -> None:
        self.progress = conversation.progress
        self.count = Counter(None if conversation.large else f"{conversation.progress}.answerer")

    def answer(self, payload: Any) -> list[object]:
        number, text = work.read_question(payload)
        # Ray repeats a call that a crash has interrupted.
        if number > self.count.value:
            self.count.increment()
        work.mark(self.progress, number, self.count.value)
        return [self.count.value, text]


class Asker:
    def run(self, conversation: Conversation, answerer: Any) -> None:
        count = Counter(None if conversation.large else f"{conversation.progress}.asker")
        for number in range(count.value + 1, sys.maxsize):
            answer = ray.get(answerer.answer.remote(work.question(number, conversation.large)))
            work.check_answer(number, conversation.large, answer)
            count.increment()


class Ray(System):
    async def start(self) -> None:
        # Without the sandbox's settings, Ray contacts cloud metadata addresses.
        sandbox.require_isolation()
        ray.init(
            address="local",
            include_dashboard=False,
            log_to_driver=False,
            logging_level="ERROR",
            object_store_memory=500 << 20,
            _node_ip_address="127.0.0.1",
            _temp_dir=os.getcwd(),
        )

    async def prepare_orders(self) -> None:
        restartable: Any = ray.remote(max_restarts=-1, max_task_retries=-1)
        self.services = [restartable(Service).remote(name, os.path.abspath(name)) for name in work.SERVICES]

    async def order(self, order: work.Order, variant: str) -> object:
        # Each actor gets a reference to its predecessor's result, so the client makes no round trip between them.
        result: Any = order
        for service in self.services:
            result = service.serve.remote(result)
        return await result

    async def converse(self, conversation: Conversation) -> Stop:
        restartable: Any = ray.remote(max_restarts=-1, max_task_retries=-1)
        asker, answerer = restartable(Asker).remote(), restartable(Answerer).remote(conversation)
        asker.run.remote(conversation, answerer)

        async def stop() -> None:
            ray.kill(asker)
            ray.kill(answerer)

        return stop

    async def prepare_spare(self) -> None:
        # Ray may refill its pool of idle workers meanwhile.
        await asyncio.sleep(1)
