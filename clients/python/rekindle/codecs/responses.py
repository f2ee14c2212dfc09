"""Records and rebuilds the HTTP requests and responses that the exceptions of httpx, httpx2, requests and aiohttp carry.

A role decides by `error.response.status_code`, so these are recorded although they do not come back equal. A request's
headers, body, query and user, and a response's cookies, are left out because they may hold credentials.
"""

from __future__ import annotations

from functools import partial
from importlib import import_module
from typing import Any

from .plain import lineage

_BODY_BYTES = 64 << 10
# The body is recorded after decompression, and may be cut.
_OMITTED_HEADERS = frozenset({"set-cookie", "content-encoding", "content-length", "transfer-encoding"})


def describe(value: Any) -> partial[Any] | None:
    """Returns a call that rebuilds a request or a response, or None for any other value."""
    names = lineage(type(value))
    if "httpx.Request" in names:
        return partial(httpx_request, value.method, _address(value.url))
    if "httpx.Response" in names:
        return partial(httpx_response, *_fields(value), describe(getattr(value, "_request", None)))
    if "httpx2.Request" in names:
        return partial(httpx_request, value.method, _address(value.url), "httpx2")
    if "httpx2.Response" in names:
        return partial(httpx_response, *_fields(value), describe(getattr(value, "_request", None)), "httpx2")
    if "aiohttp.RequestInfo" in names:
        return partial(aiohttp_request, value.method, _address(value.url))
    if "multidict.CIMultiDictProxy" in names:
        return partial(aiohttp_headers, _headers(value))
    if "requests.PreparedRequest" in names:
        return partial(requests_request, value.method, _address(value.url))
    if "requests.Response" in names:
        return partial(requests_response, *_fields(value), _address(value.url), value.reason, value.encoding)
    return None


def _address(url: object) -> str:
    from urllib.parse import urlsplit

    parts = urlsplit(str(url or ""))
    return parts._replace(netloc=parts.netloc.rpartition("@")[2], query="").geturl()


def _headers(headers: Any) -> dict[str, str]:
    return {str(name): text for name, text in headers.items() if name.lower() not in _OMITTED_HEADERS}


def _fields(response: Any) -> tuple[int, dict[str, str], bytes]:
    # The public attribute would read a streamed body from the network.
    body = getattr(response, "_content", None) or b""
    return response.status_code, _headers(response.headers), body[:_BODY_BYTES]


# Recorded exceptions refer to the following functions by name.


def httpx_request(method: str, url: str, package: str = "httpx") -> Any:
    """Rebuilds an `httpx.Request`."""
    return import_module(package).Request(method, url)


def httpx_response(
    status: int, headers: dict[str, str], body: bytes, request: partial[Any] | None, package: str = "httpx"
) -> Any:
    """Rebuilds an `httpx.Response`."""
    httpx = import_module(package)
    return httpx.Response(status, headers=httpx.Headers(headers, "utf-8"), content=body, request=request and request())


def requests_response(status: int, headers: dict[str, str], body: bytes, url: str, reason: str, encoding: str) -> Any:
    """Rebuilds a `requests.Response`."""
    response = import_module("requests").Response()
    response.status_code, response.url, response.reason, response.encoding = status, url, reason, encoding
    response.headers.update(headers)
    response._content, response._content_consumed = body, True
    return response


def requests_request(method: str, url: str) -> Any:
    """Rebuilds a `requests.PreparedRequest`."""
    return import_module("requests").Request(method, url).prepare()


def aiohttp_headers(headers: dict[str, str]) -> Any:
    """Rebuilds the headers of an `aiohttp.ClientResponseError`."""
    multidict = import_module("multidict")
    return multidict.CIMultiDictProxy(multidict.CIMultiDict(headers))


def aiohttp_request(method: str, url: str) -> Any:
    """Rebuilds an `aiohttp.RequestInfo`."""
    address = import_module("yarl").URL(url)
    return import_module("aiohttp").RequestInfo(address, method, aiohttp_headers({}), address)
