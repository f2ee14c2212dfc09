"""Builds the URLs and form descriptions by which a provider or a person answers a waiting role over HTTP, and unpacks the request that
delivers such a callback.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

from .codecs import Body
from .errors import UsageError

if TYPE_CHECKING:
    from .worker.replay.run import RoleRun

DELIVERY = "application/vnd.rekindle.callback"
_FORM_BYTES = 8 << 10
_URL_VARIABLE = "REKINDLE_PUBLIC_URL"


class Address(NamedTuple):
    """Where a callback or a link is reached."""

    key: str
    token: str
    base: str
    path: str

    @property
    def url(self) -> str:
        """Raises `UsageError` if the base is not known."""
        if not self.base:
            raise UsageError(
                "a callback has no URL, because the address of the HTTP API is not known\n"
                f"hint: pass --web to `rekindle run`, start the nodes with --web or --public-url, or set {_URL_VARIABLE}"
            )
        return self.base + self.path


def new_address(run: RoleRun, question: str = "") -> Address:
    """The address of the role's next callback. The key of a link has a digest of its question."""
    from urllib.parse import quote

    key = run.progress.key("callback" + question)
    session, purpose = run.lineage.callback(key)
    token = run.progress.derive_uuid(purpose).hex
    base = (os.environ.get(_URL_VARIABLE) or run.start.get("public_url", "")).rstrip("/")
    return Address(key, token, base, f"/api/v1/callbacks/{quote(session, safe='')}/{token}")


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
    accepts: dict[str, Any] = {}
    # The role checks each value itself, so a type without a schema must still work.
    with contextlib.suppress(TypeError, ValueError):
        schema, accepts = _schema(annotation), _schema(annotation, is_complete=True)
    described = {"schema": schema, "prompt": prompt}
    text = json.dumps(described | {"accepts": accepts == schema or accepts}, ensure_ascii=False, default=str)
    if len(text.encode()) > _FORM_BYTES:
        text = json.dumps(described, ensure_ascii=False, default=str)
    if len(text.encode()) > _FORM_BYTES:
        return json.dumps({"schema": {"type": schema.get("type")}, "prompt": prompt}, ensure_ascii=False)
    return text


def answer_forms(annotations: Mapping[str, Any]) -> str:
    """Describes the payloads of a link's answers, by label.

    Raises:
        UsageError: The schemas are too large. No role checks these payloads, so the schemas must be complete.
    """
    schemas: dict[str, Any] = {}
    for label, annotation in annotations.items():
        with contextlib.suppress(TypeError, ValueError):
            schemas[label] = _schema(annotation)
    text = json.dumps(schemas, ensure_ascii=False, default=str)
    if len(text.encode()) > _FORM_BYTES:
        raise UsageError(f"the JSON schemas of a link's answers exceed {_FORM_BYTES} bytes; use smaller types")
    return text


@lru_cache(maxsize=256)
def _schema(annotation: Any, is_complete: bool = False) -> dict[str, Any]:
    from .schemas import json_schema

    return json_schema(annotation, is_complete=is_complete)
