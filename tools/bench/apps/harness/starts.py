"""Starts sessions in bulk.

A call through `grpc` costs the client more CPU time than a short session costs the cluster, and both share the
machine. So batches of `Start` calls are written as HTTP/2 frames, and only failed ones are repeated with the SDK.
"""

import asyncio
import json
import struct
import time
from collections import deque
from collections.abc import Callable

import rekindle
from rekindle.client import apps_pb2

from harness.cluster import Cluster
from harness.load import STALL_TIMEOUT

BATCH = 200
"""Its requests must fit into the node's flow-control window of 1 MiB."""
UNSETTLED_BATCHES = 10
"""More would fill the agent, and add sessions to its workers' memory without keeping them any busier."""
_REPORT_INTERVAL = 10

_DATA, _HEADERS, _RST_STREAM, _SETTINGS, _PING, _GOAWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM = _ACK = 1
_END_HEADERS = 4
_FIELDS = {
    ":method": "POST",
    ":scheme": "http",
    ":path": "/rekindle.v1.Applications/Start",
    ":authority": "localhost",
    "content-type": "application/grpc",
    "te": "trailers",
}
# HPACK literals without indexing.
_HEADER_BLOCK = b"".join(b"\0%c%b%c%b" % (len(k), k.encode(), len(v), v.encode()) for k, v in _FIELDS.items())
_FRAME = struct.Struct(">IBI")


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return _FRAME.pack(len(payload) << 8 | kind, flags, stream) + payload


class _Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self.writer = reader, writer
        self._next_stream = 1
        self._partial = b""
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + _frame(_SETTINGS, 0, 0))

    async def call(self, requests: list[bytes]) -> list[bool]:
        """Returns whether each call succeeded. A refusal has no message."""
        streams = range(self._next_stream, self._next_stream + 2 * len(requests), 2)
        self._next_stream = streams.stop
        frames = [_frame(_WINDOW_UPDATE, 0, 0, (7 * len(requests)).to_bytes(4, "big"))]
        for stream, request in zip(streams, requests):
            frames.append(_frame(_HEADERS, _END_HEADERS, stream, _HEADER_BLOCK))
            frames.append(_frame(_DATA, _END_STREAM, stream, len(request).to_bytes(5, "big") + request))
        self.writer.write(b"".join(frames))
        unfinished, answered = set(streams), set()
        while unfinished:
            for kind, flags, stream, payload in await self._read():
                if kind == _DATA and payload:
                    answered.add(stream)
                elif kind == _RST_STREAM or (kind == _HEADERS and flags & _END_STREAM):
                    unfinished.discard(stream)
                elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                    self.writer.write(_frame(kind, _ACK, 0, payload if kind == _PING else b""))
                elif kind == _GOAWAY:
                    raise ConnectionError("the node closes the connection")
        return [stream in answered for stream in streams]

    async def _read(self) -> list[tuple[int, int, int, bytes]]:
        if not (chunk := await self._reader.read(1 << 20)):
            raise ConnectionError("the node has closed the connection")
        data, start, frames = self._partial + chunk, 0, []
        while start + _FRAME.size <= len(data):
            length_and_kind, flags, stream = _FRAME.unpack_from(data, start)
            if (end := start + _FRAME.size + (length_and_kind >> 8)) > len(data):
                break
            frames.append((length_and_kind & 0xFF, flags, stream, data[start + _FRAME.size : end]))
            start = end
        self._partial = data[start:]
        return frames


async def start_many(
    cluster: Cluster,
    client: rekindle.AsyncClient,
    app: str,
    input_of: Callable[[int], object],
    numbers: range,
    seconds: float,
) -> int:
    """Starts the session `APP-NUMBER` for each number, but begins no batch after `seconds`. Returns how many."""
    begun = reported = time.monotonic()
    connection, started = None, 0
    last_of_batches: deque[int] = deque()
    while started < len(numbers) and time.monotonic() < begun + seconds:
        batch = numbers[started : started + BATCH]
        try:
            if connection is None:
                host, port = (await cluster.endpoints())[0].split(":")
                connection = _Connection(*await asyncio.open_connection(host, port))
            requests = [_request(app, number, input_of(number)) for number in batch]
            succeeded = await asyncio.wait_for(connection.call(requests), STALL_TIMEOUT)
        except ConnectionError:
            succeeded = [False] * len(batch)
        if failed := [number for number, ok in zip(batch, succeeded) if not ok]:
            _close(connection)
            connection = None
            await asyncio.gather(*(client.start(app, input_of(number), id=f"{app}-{number}") for number in failed))
        started += len(batch)
        last_of_batches.append(batch[-1])
        if len(last_of_batches) > UNSETTLED_BATCHES:
            await _settled(client.session(f"{app}-{last_of_batches.popleft()}"))
        if time.monotonic() > reported + _REPORT_INTERVAL:
            reported = time.monotonic()
            print(f"  {app}: {started:,} of {len(numbers):,} begun after {reported - begun:.0f} s")
    _close(connection)
    return started


def _close(connection: _Connection | None) -> None:
    if connection is not None:
        connection.writer.close()


def _request(app: str, number: int, input: object) -> bytes:
    payload = apps_pb2.Payload(content_type="application/json", data=json.dumps(input).encode())
    return apps_pb2.AppStartRequest(app=app, id=f"{app}-{number}", input=payload).SerializeToString()


async def _settled(handle: rekindle.AsyncHandle) -> None:
    """Waits until a session waits or has finished. One with a short `keep` may be gone already."""
    deadline = time.monotonic() + STALL_TIMEOUT
    try:
        while (await handle.status()).status in ("queued", "running"):
            if time.monotonic() > deadline:
                raise TimeoutError(f"session {handle.id} does not advance")
            await asyncio.sleep(0.02)
    except rekindle.UnknownSession:
        pass
