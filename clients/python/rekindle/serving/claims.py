"""Reports the running and finished steps of a reconnected worker to the agent that asks for them."""

from __future__ import annotations

from functools import partial

from ..codecs.envelope import Body
from ..worker.host import Host
from ..worker.instance import Instance
from ..worker.transport import Header
from ..worker.transport.grant import Grant, unfinished
from ..worker.transport.lease import Lease
from .attempts import AttemptTable, Entry

_POLL_INTERVAL = 0.05


class Claims:
    """Stands before the connection's host. An instance that `reclaim` names has no role: it only carries attempts."""

    def __init__(self, table: AttemptTable, host: Host, lease: Lease) -> None:
        self._table = table
        self._host = host
        self._lease = lease
        self._claimed: dict[int, list[Entry]] = {}

    @property
    def is_draining(self) -> bool:
        """Whether the worker is shutting down."""
        return self._table.is_draining

    def begin(self, id: int, run: Header) -> Grant | None:
        """Enters the grant of a `run` frame into the table. Returns None if the attempt must not start."""
        instance = self._host.instances[id]
        # The grant joins the lease before the check, so a lease that is settled stays so.
        grant = Grant(run, self._lease, instance.link.write)
        grant.role = instance.run.start["session"], instance.run.start["role"]
        if (loop := self._lease.loop) is not None and loop.is_closed():
            self._lease.end()
        if not self._lease.is_valid():
            grant.release()
            return None
        self._table.add(run["grant"], grant, instance)
        return grant

    def receive(self, id: int, header: Header, body: Body) -> None:
        """Handles a frame from the agent."""
        if id and id not in self._claimed:
            if self._table.disconnected and header["type"] == "start":
                self._table.note_start(header)
            self._host.receive(id, header, body)
        elif (kind := header["type"]) == "recorded":
            for grant in header["grants"]:
                self._table.entries.pop(grant, None)
        elif kind == "reclaim":
            self._reclaim(header["instance"], header["attempts"])
        elif kind == "stopping" and header["instance"] in self._claimed:
            for instance in _instances(self._owned(header["instance"])):
                instance.steps.attempts.is_stopping = True
        elif kind == "abort" and id in self._claimed:
            self._abort(id, header)
        else:
            self._host.receive(id, header, body)

    def _reclaim(self, id: int, attempts: list[Header]) -> None:
        claimed, send = self._claimed.setdefault(id, []), partial(self._host.write, id)
        for attempt in attempts:
            if (entry := self._table.entries.get(attempt["grant"])) is None:
                send(unfinished(attempt["request"], not self._table.is_complete), ())
                continue
            grant, reference = entry
            # Its own connection may still look alive.
            if (instance := reference()) is not None:
                instance.park()
            claimed.append(entry)
            grant.reclaim(self._lease, send, attempt.get("streamed", 0))

    def _owned(self, id: int) -> list[Entry]:
        return [(grant, reference) for grant, reference in self._claimed[id] if grant.lease is self._lease]

    def _abort(self, id: int, header: Header) -> None:
        entries = self._owned(id)
        del self._claimed[id]
        for instance in _instances([(grant, reference) for grant, reference in entries if grant.is_open]):
            instance.receive("abort", header, b"")
        grants = [grant for grant, _ in entries]
        for grant in grants:
            grant.note_abort()
        if running := [grant for grant in grants if not grant.is_released]:
            self._host.write(id, f'{{"type":"straggling","requests":{[grant.request for grant in running]}}}', ())
            self._write_after(running, id, '{"type":"straggling","requests":[]}')
        self._write_after([] if header.get("abandoned") else [it for it in running if it.is_open], id, '{"type":"aborted"}')

    def _write_after(self, grants: list[Grant], id: int, header: str) -> None:
        if all(grant.is_released for grant in grants):
            self._host.write(id, header, ())
        elif not self._lease.has_ended:
            self._host.loop.call_later(_POLL_INTERVAL, self._write_after, grants, id, header)


def _instances(entries: list[Entry]) -> set[Instance]:
    return {instance for _, reference in entries if (instance := reference()) is not None}
