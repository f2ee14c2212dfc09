"""A stop that overtakes the first frame of a role follows the edition that its worker has registered."""

import threading
import time

import pytest

from rekindle.worker.host import Host
from tools.cluster import until

# The agent waits 2 s for a worker that has registered no edition.
BEYOND_THE_FALLBACK = 2.5


@pytest.mark.parametrize(("edition", "first"), [(1, "cancel"), pytest.param(3, "stop", marks=pytest.mark.slow)])
def test_a_stop_waits_only_for_a_role_of_edition_3(make_provider, monkeypatch, edition, first):
    provider, receive, held, kinds, is_released = make_provider(edition=edition), Host.receive, [], [], threading.Event()

    def hold(host, id, header, body):
        is_its = id == held[0][1] if held else header.get("workflow") == "flow"
        if is_its:
            kinds.append(header["type"])
        if is_its and not is_released.is_set():
            held.append((host, id, header, body))
        else:
            receive(host, id, header, body)

    def release():
        is_released.set()
        for frame in held:
            receive(*frame)

    @provider.app.workflow
    async def flow(ctx):
        await ctx.signal("never")

    monkeypatch.setattr(Host, "receive", hold)
    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: held)
        handle.cancel()
        provider.catch_up(client)
        if edition == 3:
            time.sleep(BEYOND_THE_FALLBACK)
        assert ("cancel" in kinds) == (edition == 1)
        host = held[0][0]
        host.loop.call_soon_threadsafe(release, context=host.context)
        assert provider.end(handle) == ("cancelled", [])
    assert next(kind for kind in kinds if kind in ("stop", "cancel")) == first
