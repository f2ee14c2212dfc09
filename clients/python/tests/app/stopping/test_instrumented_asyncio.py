"""A result does not depend on how asyncio was imported or instrumented, or on the debugger that runs the script."""

import asyncio
import subprocess
import sys
import types
import uuid
from asyncio import as_completed

import pytest
from sentry_sdk.integrations.asyncio import patch_asyncio

import rekindle
from tools.cluster import TIMEOUT, until


@rekindle.step(idempotent=True, compensate=lambda _result: UNDONE.append(rekindle.current().session))
async def book():
    return "room"


@rekindle.step(idempotent=True)
async def next_voucher():
    return uuid.uuid4().hex


UNDONE = []


def test_as_completed_keeps_its_order_if_it_was_imported_by_name(make_provider):
    provider, runs = make_provider(evict_after=0.01), []

    async def grant(customer):
        return customer, await next_voucher()

    @provider.app.workflow
    async def flow(ctx):
        # The replay gets its coroutines at other addresses.
        grants = sorted((grant(None) for _ in range(64)), key=id, reverse=bool(runs))
        for unused in grants:
            unused.close()
        del grants, unused
        runs.append(dict([await it for it in as_completed([grant(number) for number in range(8)])]))
        await ctx.signal("end")

    with provider.serve() as client:
        handle = client.start(flow)
        until(lambda: handle.status().status == "waiting")
        handle.send("end")
        assert provider.end(handle) == ("completed", [])
    assert runs[0] == runs[1]


def test_as_completed_is_unchanged_outside_a_role(provider):
    async def main():
        with pytest.raises(asyncio.TimeoutError):
            await next(iter(as_completed([asyncio.Event().wait()], timeout=0)))
        return [await it for it in as_completed(fs=[asyncio.sleep(0, 1)])]

    with provider.serve() as client:
        provider.catch_up(client)
        assert asyncio.run(main()) == [1]


async def kept(results, work):
    results.append(await work)


# The same helper, as an installed library would have it.
kept_by_library = types.FunctionType(kept.__code__, vars(pytest))


@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
@pytest.mark.parametrize("keep", [None, kept, kept_by_library], ids=["tracer", "app", "library"])
def test_a_cancelled_gather_compensates_only_through_the_wrapper_of_a_tracer(provider, keep):
    results, cancelled, is_kept = [], [], keep is not None
    listed = [("book", "unreceived")] * is_kept

    @provider.app.workflow
    async def flow(ctx):
        patch_asyncio()
        both = asyncio.gather(keep(results, book()) if is_kept else book(), provider.do("slow"))
        await ctx.signal("cancel")
        both.cancel()
        cancelled.append(await asyncio.wait([both]))

    provider.hold("slow")
    with provider.serve() as client:
        handle = client.start(flow)
        provider.reach("slow")
        until(lambda: results or not is_kept)
        provider.catch_up(client)
        handle.send("cancel")
        until(lambda: cancelled)
        provider.release("slow")
        status, found = provider.end(handle)
    assert (status, [it for it in found if it[0] == "book"], handle.id in UNDONE) == ("completed", listed, not is_kept)


SCRIPT = """import sys, rekindle
app = rekindle.App({name!r})
@app.workflow
async def flow(ctx):
    return await ctx.step("add", sum, [1, 2])
with app.serve(endpoints={endpoints!r}) as client:
    print("result", client.start(flow).result())
"""


def test_a_script_serves_under_pdb(cluster, tmp_path):
    (tmp_path / "script.py").write_text(SCRIPT.format(name=f"pdb-{uuid.uuid4().hex}", endpoints=cluster.endpoints))
    command = [sys.executable, "-m", "pdb", "-c", "continue", "-c", "quit", "script.py"]
    done = subprocess.run(command, cwd=tmp_path, input="", capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert "result 3" in done.stdout, done.stdout + done.stderr
