"""The HTTP side of callbacks: the requests that deliver them, and the forms with which people answer."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from .codecs import Body

DELIVERY = "application/vnd.rekindle.callback"
_FORM_BYTES = 8 << 10


class _Headers(Mapping[str, str]):
    def __init__(self, by_lower_name: dict[str, str]) -> None:
        self._values = by_lower_name

    def __getitem__(self, name: str) -> str:
        return self._values[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


@dataclass(frozen=True)
class CallbackRequest:
    """The HTTP request that has delivered a web callback.

    Attributes:
        headers: By name, in any case. Cookies are left out.
        body: The bytes as they were sent.
        query: The part of the URL after `?`.
    """

    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    body: bytes = b""
    query: str = ""


Verify = Callable[[CallbackRequest], bool | Awaitable[bool]]


def unpack(delivery: Body) -> tuple[CallbackRequest, str, bytes]:
    """Returns the request, and the content type and the encoding of its value."""
    value, line, body = bytes(delivery).split(b"\n", 2)
    about = json.loads(line)
    return CallbackRequest(_Headers(about["headers"]), body, about["query"]), about["content_type"], value or body


def form(annotation: Any, prompt: str | None = None) -> str:
    """Describes an expected value for the `expect` frame. Of a schema that is too large, only the type remains."""
    schema: dict[str, Any] = {}
    # The form is only for display, so a type without a schema must still work.
    with contextlib.suppress(TypeError, ValueError):
        schema = _schema(annotation)
    text = json.dumps({"schema": schema, "prompt": prompt}, ensure_ascii=False, default=str)
    if len(text.encode()) > _FORM_BYTES:
        return json.dumps({"schema": {"type": schema.get("type")}, "prompt": prompt}, ensure_ascii=False)
    return text


@lru_cache(maxsize=256)
def _schema(annotation: Any) -> dict[str, Any]:
    from .schemas import json_schema

    return json_schema(annotation)
