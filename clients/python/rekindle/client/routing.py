"""Chooses the node and the connection for each attempt of a call, and decides whether to retry."""

from __future__ import annotations

import asyncio
import contextvars
import math
import random
import threading
from collections.abc import Callable
from typing import Any

import grpc

from ..codecs.limits import LOGGED_BYTES, VALUE_BYTES
from ..errors import Timeout, Unavailable, UsageError
from ..worker.steps import current_attempt
from ..worker.transport.real_time import monotonic
from . import apps_pb2, greenlets, rejections
from .batching import Batcher
from .settings import Settings

_SERVICE = apps_pb2.DESCRIPTOR.services_by_name["Applications"]
_STREAMING = ("Outputs", "Stream", "Logs", "Watch")
# Each wait holds a stream, or a place on the connection's one `Batch` stream, of which a node allows 1,024.
_BATCHED_CALLS_PER_CHANNEL = 900
# gRPC does not reveal a proxy's limit on streams. RFC 9113 recommends at least 100, and `Batch` takes one.
_STREAMS_PER_CHANNEL = 99
_ATTEMPT_TIMEOUT = 10.0
# A session with its input and its result.
_MESSAGE_BYTES = 2 * VALUE_BYTES + (16 << 20)
_OPTIONS = [
    ("grpc.max_receive_message_length", _MESSAGE_BYTES),
    ("grpc.max_send_message_length", _MESSAGE_BYTES),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.enable_retries", 0),
    ("grpc.enable_http_proxy", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    # Pings end a wait on a node that has frozen or lost its network.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 10_000),
    ("grpc.http2.ping_timeout_ms", 10_000),
    ("grpc.http2.max_pings_without_data", 0),
]


class _Channel:
    def __init__(self, channel: Any, batch_refused_at: float) -> None:
        self.channel = channel
        self._batch_refused_at = batch_refused_at
        self.calls = {False: 0, True: 0}
        """By whether they are batched."""
        self.batcher: Batcher | None = None
        self._methods: dict[str, Any] = {}

    def method(self, name: str) -> Any:
        if name == "Batch":
            self.batcher = self.batcher or Batcher(_bind(self.channel.stream_stream, name), self._batch_refused_at)
            return self.batcher
        if name not in self._methods:
            bind = self.channel.unary_stream if name in _STREAMING else self.channel.unary_unary
            self._methods[name] = _bind(bind, name)
        return self._methods[name]

    async def close_async(self) -> None:
        """Closes a channel of `grpc.aio`."""
        if self.batcher is not None:
            await self.batcher.close()
        await self.channel.close()


def _bind(bind: Callable[..., Any], name: str) -> Any:
    method = _SERVICE.methods_by_name[name]
    request, reply = getattr(apps_pb2, method.input_type.name), getattr(apps_pb2, method.output_type.name)
    return bind(f"/{_SERVICE.full_name}/{name}", request.SerializeToString, reply.FromString)


class Router:
    """The connections of one client. `api` is `grpc` or `grpc.aio`."""

    def __init__(self, settings: Settings, api: Any) -> None:
        self.settings = settings
        self.endpoint = settings.endpoints[0]
        self._api = api
        self._channels: dict[str, list[_Channel]] = {}
        self._retired: list[_Channel] = []
        """They take no further calls, and are closed after their last one."""
        self._closing: dict[asyncio.Task[None], _Channel] = {}
        self._batch_refused_at = -math.inf
        """A new connection would otherwise try the stream again for each retry."""
        self._next = 0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._closed = False
        # Reentrant, because the garbage collector may close an abandoned stream at any point.
        self._lock = threading.RLock()

    def reserve(self, endpoint: str, is_batched: bool) -> _Channel:
        """Reserves a stream, or a place on the `Batch` stream, on a connection to `endpoint` until `release`."""
        with self._lock:
            if self._closed:
                raise UsageError("the client is closed")
            # An asyncio channel belongs to one event loop, and a client may outlive a call of `asyncio.run`.
            if self._api is grpc.aio and self._loop is not (loop := asyncio.get_running_loop()):
                self._loop, self._channels, self._retired, self._closing = loop, {}, [], {}
            channels = self._channels.setdefault(endpoint, [])
            for channel in channels:
                if channel.calls[is_batched] < (_BATCHED_CALLS_PER_CHANNEL if is_batched else _STREAMS_PER_CHANNEL):
                    break
            else:
                channel = self._connect(endpoint)
                channels.append(channel)
            channel.calls[is_batched] += 1
        if self._retired:
            self._close_retired()
        return channel

    def release(self, channel: _Channel, is_batched: bool) -> None:
        """Frees what `reserve` has taken."""
        with self._lock:
            channel.calls[is_batched] -= 1

    def retire(self, endpoint: str, channel: _Channel) -> None:
        """Makes later calls use another connection, which a load balancer may give to another node."""
        with self._lock:
            if channel in (channels := self._channels.get(endpoint, [])):
                channels.remove(channel)
                self._retired.append(channel)
            if channel.batcher is not None:
                self._batch_refused_at = max(self._batch_refused_at, channel.batcher.refused_at)

    def leave(self, endpoint: str, leader: str | None) -> None:
        """Moves away from a node that failed a call, unless another call has done so."""
        with self._lock:
            if self.endpoint != endpoint:
                return
            endpoints = self.settings.endpoints
            if leader and leader != endpoint:
                self.endpoint = leader
            else:
                self._next = (self._next + 1) % len(endpoints)
                self.endpoint = endpoints[self._next]

    def prefer_leader(self, metadata: Any) -> None:
        """Skips the relay for later calls.

        An address that is not configured may be unreachable from here, so it is ignored.
        """
        for key, value in metadata or ():
            if key == "rekindle-leader" and value in self.settings.endpoints:
                self.endpoint = value

    def close(self) -> list[Any]:
        """Rejects further calls and returns the streams and channels to close, in that order."""
        with self._lock:
            self._closed = True
            channels, self._channels = self._channels, {}
            retired, self._retired = [*self._retired, *self._closing.values()], []
        if self._loop is not None and self._loop.is_closed():
            return []
        connected = [channel for group in (*channels.values(), retired) for channel in group]
        batchers = [channel.batcher for channel in connected if channel.batcher]
        return [*batchers, *(channel.channel for channel in connected)]

    def _close_retired(self) -> None:
        """`release` cannot do this: the garbage collector may call it on the thread of gRPC for which closing waits."""
        with self._lock:
            unused = [channel for channel in self._retired if not any(channel.calls.values())]
            self._retired = [channel for channel in self._retired if channel not in unused]
        for channel in unused:
            if self._loop is None:
                channel.channel.close()
            else:
                task = contextvars.Context().run(self._loop.create_task, channel.close_async())
                self._closing[task] = channel
                task.add_done_callback(self._closing.pop)

    def _connect(self, endpoint: str) -> _Channel:
        if self._api is grpc:
            greenlets.adapt_grpc()
        if self.settings.tls is None:
            return _Channel(self._api.insecure_channel(endpoint, _OPTIONS), self._batch_refused_at)
        return _Channel(self._api.secure_channel(endpoint, self.settings.tls, _OPTIONS), self._batch_refused_at)


class Attempts:
    """The attempts of one call. Each is a block that gets the gRPC method and its options.

    A call fails when the cluster has been unreachable for the client's timeout. A call that `waits` for a session has
    no other limit; if it has a `timeout` of its own, only that applies. Meanwhile the calling step frees its place under
    `max_steps`, unless the wait `is_brief`.
    """

    def __init__(self, router: Router, waits: bool = False, timeout: float | None = None, is_brief: bool = False) -> None:
        self.router = router
        step = current_attempt.get() if waits and not is_brief else None
        self._place = None if step is None else step.place
        self._waits = waits
        self._timeout = timeout
        self._started = monotonic()
        self._deadline = self._started + (router.settings.timeout if timeout is None else timeout)
        self._failures = 0
        self._endpoint = router.endpoint
        self._blames_channel = False
        self._last_refusal: rejections.Rejection | None = None

    def next(self, name: str, request: Any = None) -> Attempts:
        """Prepares the next attempt."""
        if self._last_refusal is not None:
            raise self._last_refusal.error()
        if self._blames_channel:
            self._retire_channel()
        self._endpoint, self._started = self.router.endpoint, monotonic()
        remaining = max(self._deadline - self._started, 0.001)
        self._name = name
        self._limit: float | None = remaining
        if self._waits and self._timeout is None:
            self._limit = None
        elif not self._waits and not _may_be_large(name, request):
            self._limit = min(remaining, _ATTEMPT_TIMEOUT)
        return self

    def __enter__(self) -> tuple[Any, dict[str, Any]]:
        self._channel = self.router.reserve(self._endpoint, self._name == "Batch")
        if self._place is not None:
            self._place.vacate()
        return self._channel.method(self._name), {"timeout": self._limit, "metadata": self.router.settings.metadata}

    def __exit__(self, *_exception: object) -> None:
        self.router.release(self._channel, self._name == "Batch")
        if self._place is not None:
            self._place.occupy()

    def _retire_channel(self) -> None:
        """Follows the backoff, so that many failing calls do not open a connection each."""
        self.router.retire(self._endpoint, self._channel)
        self._blames_channel = False

    def progressed(self) -> None:
        """Notes that the cluster was reachable just now."""
        self._failures = 0
        if self._timeout is None:
            self._deadline = monotonic() + self.router.settings.timeout

    def ended(self) -> None:
        """Notes that an attempt has ended without a reply. A long wait shows that the cluster was reachable."""
        if self._waits and monotonic() - self._started > _ATTEMPT_TIMEOUT / 2:
            self.progressed()

    def failed(self, failure: grpc.RpcError) -> float:
        """Returns the seconds to wait before the next attempt, or raises the error for the caller."""
        rejection = rejections.parse(failure)
        if not rejection.transient:
            raise rejection.error() from None
        if not rejection.never_connected:
            self.ended()
        remaining = self._deadline - monotonic()
        if self._timeout is not None and (remaining <= 0 or rejection.deadline_exceeded):
            cause = "" if rejection.deadline_exceeded else f"; the last attempt failed: {rejection.message}"
            raise Timeout(f"the session did not finish within {self._timeout:g} s{cause}") from None
        if not rejection.throttled:
            self.router.leave(self._endpoint, rejection.leader)
            self._blames_channel = True
        if remaining <= 0:
            if rejection.throttled:
                raise rejection.error() from None
            self._retire_channel()
            settings = self.router.settings
            raise Unavailable(
                f"no leader answered at {', '.join(settings.endpoints)} within {settings.timeout:g} s: "
                f"{rejection.message}; check REKINDLE_ENDPOINTS, the TLS settings, and that the cluster is running"
            ) from None
        self._failures += 1
        backoff = min(0.005 * 2.0 ** min(self._failures, 10), 0.5) * _jitter.uniform(0.5, 1)
        delay = max(backoff, rejection.retry_after or 0)
        if rejection.throttled and not self._waits and remaining - delay < min(1.0, self.router.settings.timeout / 4):
            # The timeout could cut a further attempt short, and so hide this refusal.
            self._last_refusal, delay = rejection, remaining
        return min(delay, remaining)


def _may_be_large(method: str, request: Any) -> bool:
    """Whether a call may have to wait for the blob store."""
    return method == "Get" or (method in ("Start", "Signal", "Send") and request.ByteSize() > LOGGED_BYTES)


_jitter = random.Random()
