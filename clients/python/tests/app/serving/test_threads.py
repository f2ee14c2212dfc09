"""Two apps of one process, each with the loop of its own thread."""

import asyncio
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

from rekindle.worker.transport.connection import Connection
from tools.cluster import TIMEOUT


def test_two_connections_flush_at_the_same_time():
    both = threading.Barrier(2, timeout=TIMEOUT)

    async def flush():
        sent = []

        def transmit(data):
            both.wait()
            sent.append(bytes(data))
            return len(data)

        own, other = socket.socketpair()
        with own, other:
            connection = Connection(own, asyncio.get_running_loop(), lambda *_: None)
            connection._transmit, connection._batch_deadline = transmit, float("inf")
            connection.write(1, "{}")
            await asyncio.sleep(0)
        return len(sent)

    with ThreadPoolExecutor(2) as threads:
        assert list(threads.map(asyncio.run, [flush(), flush()])) == [1, 1]
