"""Reads the evidence in an error and its causes: timeouts and lost connections, failures to connect, and HTTP statuses."""

from __future__ import annotations

import contextlib
import errno
import socket
import sys
import traceback
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any, Literal

from ...codecs.plain import lineage
from ...errors import leaves

Kind = Literal["lost", "broken", "vague", "unsent"]
"""
lost    A library was past connecting.
broken  The error of a socket or a database driver, which also occurs while a library connects.
vague   The class also covers a refused connection, which one of its causes would show.
unsent  No connection came about.
"""

# By package and class, so that no library is imported. The nearest base class of an error decides.
_CLASSES: dict[Kind, str] = {
    "lost": """
        httpx.ReadTimeout httpx.WriteTimeout httpx.ReadError httpx.WriteError httpx.RemoteProtocolError
        httpcore.ReadTimeout httpcore.WriteTimeout httpcore.ReadError httpcore.WriteError httpcore.RemoteProtocolError
        requests.ReadTimeout requests.ChunkedEncodingError urllib3.ReadTimeoutError urllib3.ProtocolError
        aiohttp.ServerDisconnectedError aiohttp.SocketTimeoutError aiohttp.ClientPayloadError
        http.RemoteDisconnected http.IncompleteRead subprocess.TimeoutExpired
        botocore.ConnectionClosedError botocore.ResponseStreamingError
    """,
    "broken": """
        builtins.TimeoutError builtins.ConnectionResetError builtins.ConnectionAbortedError builtins.BrokenPipeError
        asyncio.TimeoutError asyncio.IncompleteReadError concurrent.TimeoutError ssl.SSLEOFError
        redis.ConnectionError redis.TimeoutError pymongo.NetworkTimeout
    """,
    "vague": """
        builtins.ConnectionError smtplib.SMTPServerDisconnected httpx.TimeoutException httpx.NetworkError
        requests.ConnectionError requests.Timeout urllib3.TimeoutError aiohttp.ClientConnectionError
        openai.APIConnectionError anthropic.APIConnectionError stripe.APIConnectionError pymongo.AutoReconnect
    """,
    "unsent": """
        builtins.ConnectionRefusedError socket.gaierror ssl.SSLCertVerificationError
        httpx.ConnectError httpx.ConnectTimeout httpx.PoolTimeout httpx.ProxyError
        httpcore.ConnectError httpcore.ConnectTimeout httpcore.PoolTimeout httpcore.ProxyError
        requests.ConnectTimeout requests.ProxyError urllib3.ConnectTimeoutError urllib3.ProxyError
        aiohttp.ClientConnectorError aiohttp.ConnectionTimeoutError
        httpx.UnsupportedProtocol httpx.LocalProtocolError httpx.InvalidURL requests.InvalidURL requests.MissingSchema
        redis.AuthenticationError redis.AuthorizationError redis.BusyLoadingError redis.MaxConnectionsError
        redis.MaxClientsReachedError redis.ExternalAuthProviderError
        psycopg_pool.PoolTimeout psycopg_pool.PoolClosed psycopg_pool.TooManyRequests
        pymongo.ServerSelectionTimeoutError pymongo.NotPrimaryError
    """,
}
_KINDS = {name: kind for kind, names in _CLASSES.items() for name in names.split()}
_GRPC_KINDS: dict[str, Kind] = {"DEADLINE_EXCEEDED": "lost", "UNAVAILABLE": "vague"}
_FORKS = {"httpx2": "httpx", "httpcore2": "httpcore", "valkey": "redis"}
"""Packages that have the classes of another."""

_FAILURE_STATUSES = range(400, 600)
_UNSENT_SQLSTATES = ("08001", "08004")
_BROKEN_SQLSTATES = ("08", "40003", "57P01", "57P02")
"""Connection exceptions, "statement completion unknown", and PostgreSQL's end of a session."""
_PROTOCOL_VIOLATION = "08P01"
"""PostgreSQL has refused a statement, such as one with too few parameters."""
_UNCODED_CLASSES = frozenset(("psycopg.OperationalError", "psycopg2.OperationalError", "psycopg2.DatabaseError"))
"""libpq has no SQLSTATE for a connection that it has lost."""
_MYSQL_PACKAGES = frozenset(("pymysql", "MySQLdb", "mysql", "asyncmy"))
_MYSQL_KINDS: dict[int, Kind] = {2002: "unsent", 2003: "unsent", 2005: "unsent", 2006: "broken", 2013: "broken", 2055: "broken"}
_DRIVERS = _MYSQL_PACKAGES | {"aiomysql", "asyncpg", "psycopg", "psycopg2", "redis"}
_CONNECTING = frozenset(("connect", "_connect", "connect_check_health", "get_connection"))
"""A driver has one class for the errors of these functions and of a statement."""


def is_lost_reply(error: BaseException) -> bool:
    """Whether the error, or one that has led to it, leaves open if a request has taken effect."""
    kinds = list(_kinds(error, False, set()))
    return "lost" in kinds or "broken" in kinds or ("vague" in kinds and "unsent" not in kinds)


def is_unsent(error: BaseException) -> bool:
    """Whether the error, or one that has led to it, is a failure to connect."""
    return any(_kind(it) == "unsent" for it in chain(error, with_suppressed=True))


def chain(error: BaseException, *, with_suppressed: bool) -> list[BaseException]:
    """The error, and all that have led to it."""
    errors, seen = [error], {id(error)}
    for link in errors:
        for cause in _causes(link, with_suppressed):
            if id(cause) not in seen:
                seen.add(id(cause))
                errors.append(cause)
    return errors


def _kinds(error: BaseException, is_connecting: bool, seen: set[int]) -> Iterator[Kind]:
    if id(error) in seen:
        return
    seen.add(id(error))
    kind = _kind(error)
    if kind is not None and not (is_connecting and kind == "broken"):
        yield kind
    for cause in _causes(error):
        yield from _kinds(cause, is_connecting or kind == "unsent", seen)


def _causes(error: BaseException, with_suppressed: bool = False) -> list[BaseException]:
    """`raise … from None` ends the chain. urllib, urllib3 and requests also hold a cause as an argument or a `reason`."""
    has_context = with_suppressed or error.__cause__ is not None or not error.__suppress_context__
    held = (*error.args, vars(error).get("reason"), *leaves(error))
    return [it for it in (error.__cause__, *held, error.__context__ if has_context else None) if isinstance(it, BaseException)]


def _kind(error: BaseException) -> Kind | None:
    if "grpc.RpcError" in lineage(type(error)):
        return _grpc_kind(error)
    # An AI agent's tool has to stop at it, before the framework shows it to the model.
    if status_of(error) == HTTPStatus.GATEWAY_TIMEOUT:
        return "lost"
    if (isinstance(error, OSError) and _arose_in_connect(error)) or _arose_in_driver_connect(error):
        return "unsent"
    if isinstance(error, OSError) and error.errno == errno.ENETRESET:
        return "broken"
    names = [f"{_package(base.__module__)}.{base.__name__}" for base in type(error).__mro__]
    return next((_KINDS[name] for name in names if name in _KINDS), None) or _database_kind(error, names[0])


def _package(module: str) -> str:
    package = module.partition(".")[0]
    return _FORKS.get(package, package)


def _attribute(owner: object, name: str) -> Any:
    """A property may raise anything."""
    with contextlib.suppress(Exception):
        return getattr(owner, name)
    return None


def status_of(error: BaseException) -> int | None:
    """The HTTP status of a failure, which the error or its response carries."""
    response = _attribute(error, "response")
    statuses = [_attribute(owner, name) for owner in (error, response) for name in ("status_code", "status", "http_status")]
    names = lineage(type(error))
    if "botocore.ClientError" in names and isinstance(response, dict):
        statuses.append(response.get("ResponseMetadata", {}).get("HTTPStatusCode"))
    if "google.GoogleAPICallError" in names:
        statuses.append(_attribute(error, "code"))
    return max((int(it) for it in statuses if isinstance(it, int) and it in _FAILURE_STATUSES), default=None)


def _database_kind(error: BaseException, class_name: str) -> Kind | None:
    first = error.args[0] if error.args else None
    package = class_name.partition(".")[0]
    if package in _MYSQL_PACKAGES and type(first) is int and first in _MYSQL_KINDS:
        return _MYSQL_KINDS[first]
    state = first if package == "pyodbc" else _attribute(error, "sqlstate") or _attribute(error, "pgcode")
    if not isinstance(state, str):
        return "broken" if class_name in _UNCODED_CLASSES else None
    if state in _UNSENT_SQLSTATES:
        return "unsent"
    return "broken" if state.startswith(_BROKEN_SQLSTATES) and state != _PROTOCOL_VIOLATION else None


def _arose_in_driver_connect(error: BaseException) -> bool:
    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__) if frame.f_code.co_name in _CONNECTING)
    return any(_package(frame.f_globals.get("__name__", "")) in _DRIVERS for frame in frames)


def _grpc_kind(error: Any) -> Kind | None:
    code = error.code() if callable(getattr(error, "code", None)) else None
    return _GRPC_KINDS.get(getattr(code, "name", ""))


def _arose_in_connect(error: OSError) -> bool:
    """The standard library has one class for the timeouts of connecting and of reading."""
    connecting = [socket.create_connection]
    if (ssl := sys.modules.get("ssl")) is not None:
        connecting.append(ssl.SSLSocket.do_handshake)
    codes = {getattr(getattr(function, "__wrapped__", function), "__code__", None) for function in connecting}
    return any(frame.f_code in codes for frame, _ in traceback.walk_tb(error.__traceback__))
