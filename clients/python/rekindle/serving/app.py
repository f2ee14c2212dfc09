"""Defines the public `App`, which adds `serve` and `run` to an app's declaration. Clients and workers depend only on the declaration."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Iterable, Sequence
from os import PathLike
from typing import TYPE_CHECKING, Any, TypeVar, overload

from .. import workflows
from ..app import App as Declaration
from ..durations import Duration, seconds
from ..errors import SessionPaused, UsageError

if TYPE_CHECKING:
    from .service import Serving

T = TypeVar("T")
_CLIENT_OPTIONS = ("endpoints", "token", "token_file", "secret_file", "tls_dir", "tls_ca")
_SERVE_OPTIONS = ("state", "version", "roles", "grace", "max_steps", *_CLIENT_OPTIONS)


class App(Declaration):
    """Workflows, or a protocol and the code of its roles, or both."""

    def serve(
        self,
        *,
        state: Any = None,
        version: str | None = None,
        roles: Iterable[str] | None = None,
        grace: Duration = 25,
        max_steps: int | None = None,
        endpoints: str | Sequence[str] | None = None,
        timeout: Duration | None = None,
        token: str | None = None,
        token_file: str | PathLike[str] | None = None,
        secret_file: str | PathLike[str] | None = None,
        tls_dir: str | PathLike[str] | None = None,
        tls_ca: str | PathLike[str] | None = None,
    ) -> Serving:
        """Runs the app's sessions in this process, for the duration of a `with` or `async with` block.

        `with` yields a `Client`. `async with` yields an `AsyncClient`, and runs async steps on the caller's event loop.
        The arguments after `endpoints` are those of `Client`.

        Args:
            state: Becomes `ctx.loaded`, except in roles that an `on_load` function names.
            version: Of this code, such as the tag of its image. Default: "default".
            roles: The roles to serve, if other services have the rest.
            grace: How long running steps may take to finish when the block ends.
            max_steps: How many steps run at once. Others wait, or move to another worker. Default: no limit.
            endpoints: Default: `REKINDLE_ENDPOINTS`, else a cluster that is embedded in the directory `.rekindle`.

        Raises:
            AppError: The app has an option that only an agent's workers support.
            ClientError: On entering the block, the cluster is unreachable, or refuses the token or the app.
        """
        from .options import Options
        from .service import Serving

        if self.parent is not None:
            raise UsageError(f"`{self.name}` is a workflow: call `serve` or `run` on its app, `{self.parent.name}`")
        if version is not None and not isinstance(version, str):
            raise UsageError(f'`version` must be a string, such as "2026.12.1", but is {version!r}')
        if max_steps is not None and (type(max_steps) is not int or not 0 < max_steps < 2**32):
            raise UsageError(f"`max_steps` must be a positive integer, or None for no limit, but is {max_steps!r}")
        names = [roles] if isinstance(roles, str) else list(roles or ())
        if roles is not None and not names:
            raise UsageError("`roles` is empty: name the roles to serve, or omit it to serve all")
        credentials = {"token": token, "token_file": token_file, "secret_file": secret_file}
        client = {"endpoints": endpoints, "timeout": timeout, "tls_dir": tls_dir, "tls_ca": tls_ca, **credentials}
        return Serving(self, Options(state, version or "", names, seconds(grace), max_steps, client))

    @overload
    def run(self, workflow: Callable[..., Awaitable[T]], input: Any = None, *, id: object = None, **options: Any) -> T: ...
    @overload
    def run(self, workflow: Any = None, input: Any = None, *, id: object = None, **options: Any) -> Any: ...
    def run(self, workflow: Any = None, input: Any = None, *, id: object = None, **options: Any) -> Any:
        """Runs one session and its descendants in this process, and returns its result.

        Args:
            workflow: Its function or name. Default: the app's protocol, or its only workflow.
            input: The session's input.
            id: If a session has this id, it continues, or its result is returned. Default: a random UUID.
            options: Those of `serve`, such as `state`, and of `Client.start`, such as `timeout`.

        Raises:
            InputMismatch: That session has another input. Without an `input`, it continues whatever its own is.
            SessionError: The session failed, was cancelled or terminated, timed out, or is paused.
        """
        target = self._target(workflow)
        serving = self.serve(**{name: options.pop(name) for name in _SERVE_OPTIONS if name in options})
        with serving._as_run() as client:
            from .run import attending

            if input is None:
                options.setdefault("reuse", "existing")
            handle = client.start(target, input, id=id, **options)
            try:
                with attending(client, handle.id):
                    return handle.result(or_paused=True)
            except SessionPaused as paused:
                if add_note := getattr(paused, "add_note", None):
                    word = "-- " * handle.id.startswith("-") + shlex.quote(handle.id)
                    add_note(f"hint: remove the cause, run `rekindle session resume {word}`, and run this again")
                raise

    def _target(self, workflow: object) -> Declaration:
        if workflow is None or isinstance(workflow, str):
            return workflows.choose(self, workflow)
        if workflow is self or any(role.function is workflow for role in self.roles.values()):
            return workflows.choose(self)
        target = workflows.definition(workflow)
        if target is None or target.parent is not self:
            raise UsageError(
                f"{workflow!r} is not a workflow of app `{self.name}`: "
                "write `app.run(workflow, input)`, or `app.run(input=...)`"
            )
        return target


App.__doc__ = Declaration.__doc__
