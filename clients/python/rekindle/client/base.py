"""Defines the base classes that the blocking and the asyncio clients share, and likewise their session handles."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from types import ModuleType
from typing import Any, Generic

from ..durations import Duration
from ..signatures import Result
from . import messages, settings
from .routing import Attempts, Router
from .settings import File


class _BaseClient:
    _api: ModuleType
    _run_registration = ""
    """Pins the sessions that it starts to a call of `App.run`."""

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout: Duration | None = None,
        token: str | None = None,
        token_file: File | None = None,
        secret_file: File | None = None,
        tls_dir: File | None = None,
        tls_ca: File | None = None,
    ) -> None:
        resolved = settings.resolve(endpoints, timeout, token, token_file, secret_file, tls_dir, tls_ca)
        self._router = Router(resolved, self._api)


class _BaseHandle(Generic[Result]):
    _call: Callable[[Attempts, str, Any], Awaitable[Any]]
    _frames = 1
    """The stack frames that a method takes."""

    def __init__(self, router: Router, id: str, annotation: Any, created: bool) -> None:
        self._router = router
        self._annotation = annotation
        self.id = id
        self.created = created

    async def _control(self, action: str, reason: str = "") -> None:
        await self._call(Attempts(self._router), "Control", messages.control(self.id, action, reason))

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.id!r})"
