"""Tells the cluster that a call of `App.run` is still alive, and the user what its session waits for."""

from __future__ import annotations

import contextlib
import logging
import threading
from collections.abc import Iterator

from ..client import apps_pb2 as pb
from ..client.routing import Attempts
from ..client.sync import Client, _call
from ..errors import ClientError

_INTERVAL = 0.5
_CALL_TIMEOUT = 2.0
_logger = logging.getLogger("rekindle")


@contextlib.contextmanager
def attending(client: Client, id: str) -> Iterator[None]:
    """Continues the session in this call until the block ends."""
    if not client._run_registration:
        yield
        return
    if warning := _attend(client, id).warning:
        _logger.warning("%s", warning)
    ended = threading.Event()
    thread = threading.Thread(target=_follow, args=(client, id, ended), name="rekindle-run", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(_CALL_TIMEOUT)
        _attend(client, id, leaving=True)


def _follow(client: Client, id: str, ended: threading.Event) -> None:
    previous = reported = ""
    rounds, threshold = 0, 2
    while not ended.wait(_INTERVAL):
        waiting = _attend(client, id).waiting
        rounds = rounds + 1 if waiting == previous else 0
        previous = waiting
        if rounds >= threshold and waiting not in ("", reported):
            _logger.warning("%s", waiting)
            reported = waiting
            # A queue of children would otherwise get a line each.
            threshold *= 2


def _attend(client: Client, id: str, leaving: bool = False) -> pb.AttendRunReply:
    """The wait for the result reports an unreachable cluster, which in turn notices a call that has left silently."""
    request = pb.AttendRunRequest(id=id, registration=client._run_registration, leaving=leaving)
    reply = pb.AttendRunReply()
    with contextlib.suppress(ClientError, TimeoutError):
        reply = _call(Attempts(client._router, timeout=_CALL_TIMEOUT), "AttendRun", request)
    return reply
