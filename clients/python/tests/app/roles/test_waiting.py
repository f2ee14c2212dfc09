"""A role that waits through asyncio's locks and queues is recognised as waiting, so that it can be evicted."""

import asyncio
import threading

import pytest

from rekindle.testing import run
from rekindle.worker.scope import current_instance
from tools.cluster import until

SHARED = {}


async def through_event(wait):
    event = asyncio.Event()
    asyncio.ensure_future(wait()).add_done_callback(lambda _: event.set())
    await event.wait()


async def through_queue(wait):
    queue = asyncio.Queue()
    queue.put_nowait(None)
    asyncio.ensure_future(wait()).add_done_callback(lambda _: queue.task_done())
    await queue.join()


async def through_condition(wait):
    condition = asyncio.Condition()

    async def notify():
        await wait()
        async with condition:
            condition.notify()

    async with condition:
        task = asyncio.create_task(notify())
        await condition.wait()
    await task


async def holding(lock, wait):
    async def hold():
        async with lock:
            await wait()

    await asyncio.gather(hold(), hold())


async def through_as_completed(wait):
    for next_done in asyncio.as_completed([wait(), wait()]):
        await next_done


async def beside_a_thread(wait):
    release = threading.Event()
    timer = asyncio.ensure_future(wait())
    timer.add_done_callback(lambda _: release.set())
    for next_done in asyncio.as_completed([timer, asyncio.get_running_loop().run_in_executor(None, release.wait)]):
        await next_done


@pytest.mark.parametrize(
    ("waiting", "expected"),
    [
        (through_event, True),
        (through_queue, True),
        (through_condition, True),
        (through_as_completed, True),
        (lambda wait: holding(asyncio.Lock(), wait), True),
        (lambda wait: holding(asyncio.Semaphore(), wait), True),
        (lambda wait: holding(asyncio.BoundedSemaphore(), wait), True),
        (lambda wait: holding(SHARED["lock"], wait), False),
        (lambda wait: holding(eval("asyncio.Lock()", {"asyncio": asyncio, "__file__": "/lib/http.py"}), wait), False),
        (beside_a_thread, False),
    ],
)
def test_only_the_roles_own_primitives_count_as_waiting(make_app, waiting, expected):
    SHARED["lock"] = asyncio.Lock()
    app, instances, blocked = make_app(), [], []

    @app.role()
    async def a(ctx):
        instances.append(current_instance.get())
        await waiting(lambda: ctx.sleep(2))
        await ctx.send("b", "go")

    @app.role()
    async def b(ctx):
        await ctx.sleep(1)
        blocked.append(instances[0].is_blocked())
        await ctx.receive()

    run(app, replay=False)
    assert blocked == [expected]


APP = """
import asyncio
import rekindle

app = rekindle.App("inbox", evict_after=0.01)
app.external("b")

@app.role()
async def a(ctx):
    inbox = asyncio.Queue()

    async def listen():
        inbox.put_nowait(await ctx.receive("b"))

    _, message = await asyncio.gather(listen(), inbox.get())
    return message.payload
"""


def test_such_a_session_is_evicted_and_resumes(cluster, client, tmp_path):
    (tmp_path / "inbox.scr").write_text("global protocol P(role a, role b) { note(Text) from b to a; }")
    (tmp_path / "inbox.py").write_text(APP)
    cluster.deploy(tmp_path / "inbox.py")
    handle = client.start("inbox")
    until(lambda: handle.status() == "waiting")
    handle.signal("b", "note", "hello")
    assert handle.result() == "hello"


def test_a_role_may_wait_for_as_many_calls_as_the_limit_allows(solo):
    async def role(ctx):
        waits = [asyncio.create_task(ctx.sleep(3600 if number else 1)) for number in range(10_000)]
        await waits[0]
        return sum(wait.done() for wait in waits)

    assert run(solo(role)) == 1
