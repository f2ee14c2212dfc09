"""The blocking client. It runs the methods of the asyncio client over calls that block, so that they never suspend."""

from __future__ import annotations

import functools
import inspect
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, overload

import grpc

from ..app import App
from ..durations import Duration
from ..signatures import Input, MapFunction, RequestOptions, Result, StartOptions, WithInput, WithoutInput
from . import feeds, schedules
from .aio import AsyncClient, AsyncHandle
from .base import _BaseClient, _BaseHandle
from .items import Items
from .routing import Attempts, Router

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")
P = ParamSpec("P")


def _call(attempts: Attempts, method: str, request: Any) -> Any:
    while True:
        try:
            with attempts.next(method, request) as (call, options):
                reply, completed = call.with_call(request, **options)
            attempts.router.prefer_leader(completed.initial_metadata())
            return reply
        except grpc.RpcError as failure:
            time.sleep(attempts.failed(failure))


async def _call_inline(attempts: Attempts, method: str, request: Any) -> Any:
    return _call(attempts, method, request)


def _pages(router: Router, method: str, request: Any, read: Callable[[Any], Iterable[T]]) -> Iterator[T]:
    while True:
        page = _call(Attempts(router), method, request)
        yield from read(page)
        if not page.next_page_token:
            return
        request.page_token = page.next_page_token


def _follow(router: Router, feed: feeds.Feed[T]) -> Iterator[T]:
    attempts = Attempts(router, waits=True)
    while True:
        try:
            with attempts.next(feed.method) as (call, options):
                replies = call(feed.request, **options)
                try:
                    for reply in replies:
                        yield from feed.read(reply)
                        attempts.progressed()
                    return
                finally:
                    replies.cancel()
        except grpc.RpcError as failure:
            time.sleep(attempts.failed(failure))


@overload
def _blocking(method: Callable[Concatenate[Any, P], Items[T]]) -> Callable[Concatenate[Any, P], Iterator[T]]: ...
@overload
def _blocking(method: Callable[Concatenate[Any, P], AsyncHandle[Any]]) -> Callable[Concatenate[Any, P], Handle[Any]]: ...
@overload
def _blocking(method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]]) -> Callable[Concatenate[Any, P], T]: ...
def _blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    is_async = inspect.iscoroutinefunction(method)

    @functools.wraps(method)
    def run(*arguments: Any, **keywords: Any) -> Any:
        if not is_async:
            return method(*arguments, **keywords)
        try:
            method(*arguments, **keywords).send(None)
        except StopIteration as finished:
            return finished.value
        raise AssertionError(f"`{method.__name__}` awaits more than `_call`")

    run.__module__ = __name__
    run.__qualname__ = method.__qualname__.removeprefix("Async")
    return run


def _blocking_fork(method: Callable[Concatenate[Any, P], Any]) -> Callable[Concatenate[Any, P], Handle[Any]]:
    return _blocking(method)


class Handle(_BaseHandle[Result]):
    """A session. Calls raise `UnknownSession` if it does not exist.

    Attributes:
        id: The session's id.
        created: Whether the `start` that returned this handle created the session.
    """

    _call = staticmethod(_call_inline)
    _follow = staticmethod(_follow)
    _frames = 2

    # A type checker cannot carry overloads through `_blocking`.
    if TYPE_CHECKING:

        @overload
        def result(self, timeout: Duration | None = None, *, type: None = None, or_paused: bool = False) -> Result: ...
        @overload
        def result(self, timeout: Duration | None = None, *, type: type[T], or_paused: bool = False) -> T: ...
        @overload
        def result(self, timeout: Duration | None = None, *, type: Any = None, or_paused: bool = False) -> Any: ...
        def result(self, *arguments: Any, **keywords: Any) -> Any: ...
        @overload
        def request(self, name: str, payload: Any = None, *, type: type[T], **options: Unpack[RequestOptions]) -> T: ...
        @overload
        def request(self, name: str, payload: Any = None, *, type: Any = None, **options: Unpack[RequestOptions]) -> Any: ...
        def request(self, *arguments: Any, **keywords: Any) -> Any: ...
        @overload
        def query(self, role: str | None = None, *, type: type[T], wait: Duration = 5) -> T | Any: ...
        @overload
        def query(self, role: str | None = None, *, type: Any = None, wait: Duration = 5) -> Any: ...
        def query(self, *arguments: Any, **keywords: Any) -> Any: ...
        @overload
        def outputs(self, role: str | None = None, *, type: type[T], follow: bool = True, after: int = 0) -> Iterator[T]: ...
        @overload
        def outputs(self, role: str | None = None, *, type: Any = None, follow: bool = True, after: int = 0) -> Iterator[Any]: ...
        def outputs(self, *arguments: Any, **keywords: Any) -> Any: ...

    else:
        result = _blocking(AsyncHandle.result)
        request = _blocking(AsyncHandle.request)
        query = _blocking(AsyncHandle.query)
        outputs = _blocking(AsyncHandle.outputs)

    status = _blocking(AsyncHandle.status)
    signal = _blocking(AsyncHandle.signal)
    send = _blocking(AsyncHandle.send)
    stream = _blocking(AsyncHandle.stream)
    logs = _blocking(AsyncHandle.logs)
    cancel = _blocking(AsyncHandle.cancel)
    terminate = _blocking(AsyncHandle.terminate)
    pause = _blocking(AsyncHandle.pause)
    resume = _blocking(AsyncHandle.resume)
    repair = _blocking(AsyncHandle.repair)
    resolve = _blocking(AsyncHandle.resolve)
    rewind = _blocking(AsyncHandle.rewind)
    upgrade = _blocking(AsyncHandle.upgrade)
    resize = _blocking(AsyncHandle.resize)
    delete = _blocking(AsyncHandle.delete)
    fork = _blocking_fork(AsyncHandle.fork)


class Schedules(schedules.BaseSchedules):
    """The calls of `client.schedules`. Those that take an `app` also accept the schedule's workflow."""

    _frames = 2

    set = _blocking(schedules.AsyncSchedules.set)
    get = _blocking(schedules.AsyncSchedules.get)
    list = _blocking(schedules.AsyncSchedules.list)
    pause = _blocking(schedules.AsyncSchedules.pause)
    resume = _blocking(schedules.AsyncSchedules.resume)
    trigger = _blocking(schedules.AsyncSchedules.trigger)
    delete = _blocking(schedules.AsyncSchedules.delete)


class Client(_BaseClient):
    """Starts and finds sessions. It is thread-safe, connects on first use, and retries across changes of leader.

    Args:
        endpoints: `host:port` of any nodes. Default: `REKINDLE_ENDPOINTS`, else this directory's running embedded
            cluster, else 127.0.0.1:7101 to 7103.
        timeout: How long a call tries to reach a leader. Default: `REKINDLE_TIMEOUT`, else 30 seconds.
        token: An access token. Default: `REKINDLE_TOKEN`.
        token_file: A file with a token. Default: `REKINDLE_TOKEN_FILE`.
        secret_file: A file with the cluster's secret. Default: `REKINDLE_SECRET_FILE`.
        tls_dir: A directory with `ca.pem`, `cert.pem` and `key.pem`. Default: `REKINDLE_TLS_DIR`.
        tls_ca: The CA certificates, which are all that a worker token needs. Default: `REKINDLE_TLS_CA`.
    """

    _api = grpc
    _call = staticmethod(_call_inline)
    _pages = staticmethod(_pages)
    _handle = Handle

    if TYPE_CHECKING:

        @overload
        def start(
            self, app: App | str | MapFunction[..., Any], input: Any = None, **options: Unpack[StartOptions]
        ) -> Handle[Any]: ...
        @overload
        def start(
            self, app: WithInput[Input, T], input: Input, **options: Unpack[StartOptions]
        ) -> Handle[T]: ...
        @overload
        def start(
            self, app: WithoutInput[T], input: None = None, **options: Unpack[StartOptions]
        ) -> Handle[T]: ...
        def start(self, *arguments: Any, **keywords: Any) -> Any: ...

    else:
        start = _blocking(AsyncClient.start)

    session = _blocking(AsyncClient.session)
    list = _blocking(AsyncClient.list)
    erase = _blocking(AsyncClient.erase)
    set_limit = _blocking(AsyncClient.set_limit)

    @property
    def schedules(self) -> Schedules:
        """Sets, lists, pauses and deletes schedules."""
        return Schedules(self._router, _call_inline, _pages)

    def close(self) -> None:
        """Closes the connections. Sessions continue."""
        for channel in self._router.close():
            channel.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()
