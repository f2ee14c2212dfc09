"""Signalling other sessions."""

from __future__ import annotations

from typing import Any

from .. import codecs, flow
from ..errors import UsageError, printable
from ..retry import Retry
from ..worker.steps import posts
from .steps import Steps

# The cluster decides which refusals are retried, and how often.
_BACKOFF = Retry(attempts=None)


class Posts(Steps):
    """The part of `Context` whose steps the cluster performs."""

    __slots__ = ()

    async def send_signal(self, session: str, name: str, payload: Any = None, *, role: str | None = None) -> None:
        """Sends a signal to another session, exactly once, and returns when that has accepted it.

        It is the step "signal NAME", which no rollback undoes. It waits while the receiver's buffer is full.

        Args:
            session: The id of a child, or of a session that the tokens which started and deployed this one both reach.
            name: What the receiver passes to `ctx.signal`.
            payload: What that call returns.
            role: The role that receives it, as for `handle.send`.

        Raises:
            UnknownSession: The session does not exist, has finished, or is out of reach.
            InvalidRequest: It cannot receive this signal.
            QueueFull: Its buffer has stayed full for more than an hour.
        """
        if not all(isinstance(it, str) for it in (session, name, "" if role is None else role)):
            raise UsageError(f"`ctx.send_signal` takes strings as `session`, `name` and `role`, but got {(session, name, role)!r}")
        content_type, parts = codecs.check_size(codecs.encode(payload), "a signal", codecs.LOGGED_BYTES)
        post = posts.Post(printable(session), printable(name), role and printable(role), content_type, b"".join(parts))
        await self._post("send_signal", f"signal {name}" + (f" to {role}" if role else ""), post, payload)

    async def cancel_child(self, id: str) -> None:
        """Cancels a child, unless it has finished, and does not wait for its cleanup. It is the step "cancel child".

        Raises:
            InvalidRequest: The session is not a child of this one.
        """
        if not isinstance(id, str):
            raise UsageError(f"`ctx.cancel_child` takes the id of a child, but got {id!r}")
        await self._post("cancel_child", "cancel child", posts.Post(printable(id)))

    async def _post(self, call: str, step: str, post: posts.Post, *payload: Any) -> None:
        run = self._enter(call)
        if not run.start.get("ledger", {}).get("posts"):
            raise UsageError(f"`ctx.{call}` needs feature level 10\nhint: upgrade all nodes and agents")
        is_mocked = run.resources.mocks is not None and run.resources.mocks.has(step)
        options: dict[str, Any] = {flow.DECORATED: (None, None)} | ({} if is_mocked else {flow.POST: post, "retry": _BACKOFF})
        await self.step(step, posts.post, post.session, *payload, idempotent=True, **options)
