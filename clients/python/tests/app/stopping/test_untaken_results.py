"""A session does not complete with a booking whose result no code has taken."""

import asyncio
import contextlib
import sys

import pytest

import rekindle
from tools.cluster import until

PROVIDERS = []


@pytest.fixture(autouse=True)
def current_provider(provider):
    PROVIDERS[:] = [provider]


async def cancel(what):
    await PROVIDERS[0].act(f"undo {what}")


# An instance without the role finds a compensation by its module, and several are called `conftest`.
@rekindle.step(idempotent=True, compensate=cancel)
async def book(what):
    return await PROVIDERS[0].act(what)


async def refuse(ctx):
    await ctx.signal("refuse")
    raise LookupError


async def book_quietly():
    await book("hotel")


async def book_and_wait(ctx):
    await book("hotel")
    await ctx.signal("never")


async def in_group(*calls):
    async with asyncio.TaskGroup() as group:
        for call in calls:
            group.create_task(call)


async def take_later(provider, ctx):
    hotel = asyncio.ensure_future(book("hotel"))
    with contextlib.suppress(LookupError):
        await asyncio.gather(hotel, refuse(ctx))
    return await hotel


async def await_in_turn(first):
    hotel = asyncio.ensure_future(book("hotel"))
    await first
    await hotel


async def take_the_finished(provider, ctx):
    tasks = [asyncio.ensure_future(call) for call in (book("hotel"), provider.do("slow"))]
    await ctx.signal("refuse")
    done, pending = await asyncio.wait(tasks, timeout=0)
    for task in pending:
        task.cancel()
    provider.release("slow")
    return [task.result() for task in done]


LOSING = {
    "gather": lambda provider, ctx: asyncio.gather(book("hotel"), refuse(ctx)),
    "group": lambda provider, ctx: in_group(book("hotel"), refuse(ctx)),
    "never awaited": lambda provider, ctx: await_in_turn(refuse(ctx)),
}
STORING = {
    "unfinished": lambda provider, ctx: asyncio.gather(book_and_wait(ctx), refuse(ctx)),
    "gather": lambda provider, ctx: asyncio.gather(book_quietly(), refuse(ctx)),
    "group": lambda provider, ctx: in_group(book_quietly(), refuse(ctx)),
}
TAKING = {
    "exceptions": lambda provider, ctx: asyncio.gather(book_quietly(), refuse(ctx), return_exceptions=True),
    "group": lambda provider, ctx: in_group(book_quietly(), ctx.signal("refuse")),
    "later": take_later,
    "in turn": lambda provider, ctx: await_in_turn(ctx.signal("refuse")),
    "unread": lambda provider, ctx: asyncio.wait([asyncio.ensure_future(book("hotel")), asyncio.ensure_future(ctx.signal("refuse"))]),
    "wait": take_the_finished,
}


def kinds(blocks):
    needs_groups = pytest.mark.skipif(sys.version_info < (3, 11), reason="Python 3.10 has no task groups")
    return [pytest.param(block, id=name, marks=[needs_groups] if name == "group" else []) for name, block in blocks.items()]


@contextlib.contextmanager
def played(provider, block, saves=False, fails=False, **options):
    """Yields the handle of a session whose block has failed after its booking."""

    @provider.app.workflow(checkpoint_every=1, **options)
    async def trip(ctx):
        if not ctx.restored:
            await book("flight")
            with contextlib.suppress(Exception):
                await block(provider, ctx)
        if saves:
            await ctx.checkpoint(True)
            await provider.do("mail")
        if fails:
            raise rekindle.TerminalError("no trip")
        return "done"

    provider.hold("slow")
    with provider.serve() as client:
        handle = client.start(trip)
        until(lambda: sum(step.succeeded for step in handle.status().steps) == 2)
        handle.send("refuse")
        yield handle


def resumed(provider, handle, **options):
    assert provider.end(handle) == ("paused", [("book", "unreceived")])
    handle.resume(**options or {"undo": ["book"]})
    until(lambda: handle.status().finished)
    return provider.end(handle), handle.result()


@pytest.mark.parametrize("block", kinds(LOSING))
def test_it_pauses_and_a_resume_compensates_the_booking(provider, block):
    with played(provider, block) as handle:
        assert resumed(provider, handle) == (("completed", []), "done")
    assert provider.effects == ["flight", "hotel", "undo hotel"]


@pytest.mark.parametrize("options", [{"saves": True}, {"saves": True, "deterministic": False}], ids=["checkpoint", "nondeterministic"])
def test_the_booking_outlasts_a_checkpoint(provider, options):
    with played(provider, LOSING["gather"], **options) as handle:
        assert resumed(provider, handle) == (("completed", []), "done")
    assert provider.effects == ["flight", "hotel", "mail", "undo hotel"]


def test_a_resume_has_to_keep_or_undo_the_booking(provider):
    with played(provider, LOSING["gather"]) as handle:
        provider.end(handle)
        with pytest.raises(rekindle.InvalidRequest, match="`--keep book` keeps it, and `--undo book` compensates it"):
            handle.resume()
        with pytest.raises(rekindle.InvalidRequest, match="both kept and undone"):
            handle.resume(keep=["book"], undo=["book"])
        assert handle.status().status == "paused"
    assert provider.effects == ["flight", "hotel"]


@pytest.mark.parametrize("block", kinds(STORING))
def test_the_booking_of_a_branch_without_a_value_is_only_listed(provider, block):
    with played(provider, block) as handle:
        assert provider.end(handle) == ("completed", [("book", "unreceived")])
    assert provider.effects == ["flight", "hotel"]


def test_the_command_in_the_pause_keeps_the_booking(provider):
    with played(provider, LOSING["gather"]) as handle:
        provider.end(handle)
        assert f"`rekindle session resume {handle.id} --keep book` keeps it" in handle.status().reason
        with pytest.raises(rekindle.InvalidRequest, match="`boook` names no step of this pause"):
            handle.resume(keep=["boook"])
        assert resumed(provider, handle, keep=["book"]) == (("completed", []), "done")
    assert provider.effects == ["flight", "hotel"]


@pytest.mark.parametrize("fails", [False, True])
def test_a_stop_compensates_the_booking_once(provider, fails):
    with played(provider, LOSING["gather"], fails=fails) as handle:
        if not fails:
            assert provider.end(handle)[0] == "paused"
            handle.cancel()
            until(lambda: handle.status().finished)
        assert provider.end(handle) == ("failed" if fails else "cancelled", [])
    assert provider.effects == ["flight", "hotel", "undo hotel", "undo flight"]


def test_a_cancellation_after_the_resume_does_not_compensate_it_again(provider):
    provider.hold("undo hotel")
    with played(provider, LOSING["gather"]) as handle:
        assert provider.end(handle)[0] == "paused"
        handle.resume(undo=["book"])
        provider.reach("undo hotel")
        handle.cancel()
        provider.release("undo hotel")
        until(lambda: handle.status().finished)
        status = handle.status().status
    assert provider.effects == ["flight", "hotel", "undo hotel", *["undo flight"] * (status == "cancelled")]


@pytest.mark.parametrize("block", kinds(TAKING))
def test_a_workflow_that_takes_the_result_does_not_pause(provider, block):
    with played(provider, block) as handle:
        assert provider.end(handle)[0] == "completed"
    assert "undo hotel" not in provider.effects
