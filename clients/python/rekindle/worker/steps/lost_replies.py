"""Recognises the errors after which a request may have taken effect: timeouts and lost connections."""

from __future__ import annotations

import errno
import socket
import sys
import traceback
from collections.abc import Iterator
from typing import Any, Literal

from ...codecs.plain import lineage
from ...errors import leaves

Kind = Literal["lost", "broken", "vague", "unsent"]
"""
lost    A library was past connecting.
broken  A socket's error, which also occurs while a library connects.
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
    """,
    "broken": """
        builtins.TimeoutError builtins.ConnectionResetError builtins.ConnectionAbortedError builtins.BrokenPipeError
        asyncio.TimeoutError asyncio.IncompleteReadError concurrent.TimeoutError ssl.SSLEOFError
    """,
    "vague": """
        builtins.ConnectionError smtplib.SMTPServerDisconnected httpx.TimeoutException httpx.NetworkError
        requests.ConnectionError requests.Timeout urllib3.TimeoutError aiohttp.ClientConnectionError
    """,
    "unsent": """
        builtins.ConnectionRefusedError socket.gaierror ssl.SSLCertVerificationError
        httpx.ConnectError httpx.ConnectTimeout httpx.PoolTimeout httpx.ProxyError
        httpcore.ConnectError httpcore.ConnectTimeout httpcore.PoolTimeout httpcore.ProxyError
        requests.ConnectTimeout requests.ProxyError urllib3.ConnectTimeoutError urllib3.ProxyError
        aiohttp.ClientConnectorError aiohttp.ConnectionTimeoutError
    """,
}
_KINDS = {name: kind for kind, names in _CLASSES.items() for name in names.split()}
_GRPC_KINDS: dict[str, Kind] = {"DEADLINE_EXCEEDED": "lost", "UNAVAILABLE": "vague"}


def is_lost_reply(error: BaseException) -> bool:
    """Whether the error, or one that has led to it, leaves open if a request has taken effect."""
    kinds = list(_kinds(error, False, set()))
    return "lost" in kinds or "broken" in kinds or ("vague" in kinds and "unsent" not in kinds)


def _kinds(error: BaseException, is_connecting: bool, seen: set[int]) -> Iterator[Kind]:
    if id(error) in seen:
        return
    seen.add(id(error))
    kind = _kind(error)
    if kind is not None and not (is_connecting and kind == "broken"):
        yield kind
    for cause in _causes(error):
        yield from _kinds(cause, is_connecting or kind == "unsent", seen)


def _causes(error: BaseException) -> list[BaseException]:
    """`raise … from None` ends the chain. urllib, urllib3 and requests also hold a cause as an argument or a `reason`."""
    has_context = error.__cause__ is not None or not error.__suppress_context__
    held = (*error.args, vars(error).get("reason"), *leaves(error))
    return [it for it in (error.__cause__, *held, error.__context__ if has_context else None) if isinstance(it, BaseException)]


def _kind(error: BaseException) -> Kind | None:
    if "grpc.RpcError" in lineage(type(error)):
        return _grpc_kind(error)
    if isinstance(error, OSError) and _arose_in_connect(error):
        return "unsent"
    if isinstance(error, OSError) and error.errno == errno.ENETRESET:
        return "broken"
    names = (f"{base.__module__.partition('.')[0]}.{base.__name__}" for base in type(error).__mro__)
    return next((_KINDS[name] for name in names if name in _KINDS), None)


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
