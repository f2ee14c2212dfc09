"""`rekindle worker`: an attached worker that owns its process, and so handles signals and configures logging."""

from __future__ import annotations

import contextlib
import gc
import io
import logging
import os
import signal
import socket
import sys
import time
from typing import Any

from ..durations import seconds
from ..errors import Unavailable, UsageError
from ..loader import load, load_target
from ..worker.diagnostics import mistakes
from . import manifest, trial
from .app import App
from .service import Serving

_logger = logging.getLogger("rekindle")


def serve(
    target: str, module: str | None, variable: str | None, grace: str, health: str | None, is_trial: bool, **options: Any
) -> None:
    """Serves until SIGTERM or SIGINT. A second signal ends the grace period. `options` are those of `App.serve`.

    For a trial, `rekindle worker --check` takes the place of the cluster, on standard input.
    """
    try:
        grace_seconds = seconds(grace)
    except ValueError:
        raise UsageError(f"--grace takes a duration, such as `25s`, but got `{grace}`") from None
    _fix_hash_seed()
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt):
        app = load(target, module, variable) if module or variable else load_target(target)
        if not isinstance(app, App):
            raise UsageError(f"app `{app.name}` must be created with `rekindle.App`")
        for name, value in app.settings["environment"].items():
            os.environ.setdefault(name, value)
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
        mistakes.report_missing_awaits()
        if is_trial:
            roles = options["roles"] or ()
            manifest.check(app, roles)
            trial.serve(app, socket.socket(fileno=os.dup(0)), roles=roles)
            return
        serving = app.serve(grace=grace_seconds, **options)
        if address := health or os.environ.get("REKINDLE_HEALTH"):
            from .health import listen

            listen(address, lambda: serving.problem)
        _serve_until_interrupted(app, serving, options)


def _serve_until_interrupted(app: App, serving: Serving, options: dict[str, Any]) -> None:
    while True:
        try:
            with serving:
                gc.freeze()
                is_announced = False
                while not serving.is_blocked or sys.gettrace() is not None:
                    if serving.is_ready and not is_announced:
                        is_announced = True
                        _logger.info("serving app `%s`, version `%s`", app.name, options["version"] or "default")
                    # Python handles a signal that another thread has received only when this one wakes.
                    time.sleep(0.5)
                _logger.error("exiting, because the event loop stays blocked; move blocking calls to a thread")
                # A shutdown would wait for that loop.
                os._exit(1)
        except Unavailable as error:
            if not (options["endpoints"] or os.environ.get("REKINDLE_ENDPOINTS")):
                raise
            _logger.warning("%s; retrying", error)


def _fix_hash_seed() -> None:
    """Starts the interpreter again, so that sets have the same order as in every other worker."""
    if "PYTHONHASHSEED" not in os.environ and os.name == "posix" and sys.gettrace() is None:
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {"PYTHONHASHSEED": "0"})
