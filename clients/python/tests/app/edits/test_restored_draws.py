"""A role that is restored under edited code draws what it would have drawn without the restore."""

import asyncio
import json

import pytest
from helpers.releases import edit, release
from rekindle import codecs
from rekindle.codecs import exact
from rekindle.worker.host import Host

LOOP = """    for number in range(ctx.restored or 0, 4):
        # head
        ticket = ctx.uuid()
        await ctx.output([batch, other, started, until, salt, order, ticket, ctx.random.random(), ctx.now()])
        await ctx.sleep(1)
        await ctx.checkpoint(number + 1)
"""
SOURCE = f"""import asyncio, functools, rekindle
from edited_ids import new_id
app = rekindle.App("draws")
# definitions
@app.workflow(name="job", checkpoint_every=1)
async def job(ctx):
    if ctx.restored is None:
        skipped = ctx.uuid()
    batch, other = ctx.uuid(), ctx.uuid()
    started, until = ctx.now(), ctx.now()
    salt = ctx.random.random()
    order = new_id(ctx)
    # setup
{LOOP}
#: edited_ids
def new_id(ctx):
    return ctx.uuid()
"""
HEAD = {"# head": "await ctx.checkpoint(number)", "await ctx.checkpoint(number + 1)": ""}
VARIABLES = "ctx, batch, other, started, until, salt, order"
DECORATOR = """def traced(function):
    @functools.wraps(function)
    async def wrapper(ctx):
        return await function(ctx)
    return wrapper
"""
MOVED_LINES = {
    "nothing": {},
    "comments": {"# definitions": "\n\n\n", "    salt": "    # salt\n    salt", "# setup": "\n\n"},
    "a comment in another file": {"def new_id": "# ids\n\ndef new_id"},
    "a renamed variable": {"batch": "lot", "started": "began", "number": "n"},
    "a function in another file": {"from edited_ids import new_id": "def new_id(ctx):\n    return ctx.uuid()"},
    "a decorator": {"# definitions": DECORATOR, "async def job": "@traced\nasync def job"},
}
REWRITES = {
    "wrapped lines": {"ctx.uuid(), ctx.uuid()": "(\nctx.uuid(),\nctx.uuid())", "ctx.now(), ctx.now()": "(\nctx.now(),\nctx.now())"},
    "split statements": {
        "batch, other = ctx.uuid(), ": "batch = ctx.uuid()\n    other = ",
        "started, until = ctx.now(), ": "started = ctx.now()\n    until = ",
    },
    "joined statements": {"salt = ctx.random.random()\n    order = ": "salt, order = ctx.random.random(), "},
    "swapped statements": {"    order = new_id(ctx)\n": "", "    batch, other =": "    order = new_id(ctx)\n    batch, other ="},
    "a renamed function": {"new_id": "fresh_id"},
    "a renamed context": {"ctx": "context", "def job": "def work"},
    "an inlined function": {"order = new_id(ctx)": "order = ctx.uuid()"},
    "an extracted draw": {"ctx.uuid(), ctx.uuid()": "new_id(ctx), new_id(ctx)"},
    "an extracted loop": {"# setup": f"await rounds({VARIABLES})\nasync def rounds({VARIABLES}):"},
    "an added draw": {"    batch, other =": "    unused = ctx.uuid(), ctx.random.random()\n    batch, other ="},
    "a removed draw": {"skipped = ctx.uuid()": "pass"},
}


@pytest.fixture
def play(monkeypatch, tmp_path):
    """Returns a function that runs a source against an agent whose timers fire at once. It returns the frames by type."""

    async def run(app, checkpoint):
        frames, sent = asyncio.Queue(), {"output": [], "checkpoint": []}
        host = Host(app, asyncio.get_running_loop(), lambda _, header, parts: frames.put_nowait((header, b"".join(parts))))
        now_ms = exact.decode(*checkpoint)["now"] if checkpoint else 0
        if checkpoint:
            host.receive(1, {"type": "restore", "content_type": checkpoint[0]}, checkpoint[1])
        [(name, workflow)] = app.workflows.items()
        start = {"type": "start", "session": "s", "seed": "1", "incarnation": 1, "stable_keys": True, "now": now_ms}
        host.receive(1, start | {"workflow": name, "role": workflow.first_role.name, "ledger": {"matching": {}}}, b"")
        while not {"done", "failed"} & set(sent):
            text, body = await frames.get()
            header = json.loads(text)
            sent.setdefault(header["type"], []).append(header.get("error") or (header.get("content_type"), body))
            if header["type"] == "sleep":
                now_ms += header["ms"]
                host.receive(1, {"type": "fired", "request": header["request"], "now": now_ms}, b"")
        return sent

    return lambda source, checkpoint=None: asyncio.run(run(release(monkeypatch, tmp_path, source).app, checkpoint))


@pytest.fixture(params=[SOURCE, edit(SOURCE, HEAD)], ids=["tail", "head"])
def source(request):
    return request.param


def assert_continues(restored, first):
    assert "done" in restored
    assert restored["output"] == first["output"][-len(restored["output"]) :]


def as_released(checkpoint):
    record = {key: it for key, it in exact.decode(*checkpoint).items() if key not in ("marks", "counts", "first_calls")}
    return codecs.join(exact.encode(record))


@pytest.mark.parametrize("name", MOVED_LINES | REWRITES)
def test_draws_survive(play, source, name):
    first, edited = play(source), edit(source, (MOVED_LINES | REWRITES)[name])
    second = play(edited, first["checkpoint"][1])
    assert_continues(second, first)
    assert_continues(play(edited, second["checkpoint"][0]), first)
    assert_continues(play(source, second["checkpoint"][0]), first)


@pytest.mark.parametrize("name", MOVED_LINES)
def test_draws_of_an_earlier_release_survive(play, source, name):
    first = play(source)
    assert_continues(play(edit(source, MOVED_LINES[name]), as_released(first["checkpoint"][1])), first)


def test_a_restored_copy_of_a_role_saves_the_same_checkpoints(play, source):
    saved = play(source)["checkpoint"]
    assert play(source, saved[1])["checkpoint"] == saved[2:]


def test_a_file_may_be_replaced_while_its_process_runs(play):
    first = play(edit(SOURCE, {"    if ctx.restored is": "    with open(__file__, 'w'): pass\n    if ctx.restored is"}))
    assert_continues(play(SOURCE, first["checkpoint"][1]), first)


@pytest.mark.parametrize(
    "call",
    ["await ctx.sleep(5)", "if salt: await ctx.sleep(5)", "for _ in 'ab': await ctx.output(1)", "await asyncio.gather(ctx.sleep(5))"],
)
@pytest.mark.parametrize("blank_lines", [0, 2])
def test_a_repeated_call_from_before_the_loop_stops(play, source, call, blank_lines):
    source = edit(source, {"# setup": call})
    restored = play("\n" * blank_lines + source, play(source)["checkpoint"][1])
    assert restored["failed"][0].startswith(f"edited.py:{13 + blank_lines}: the role was restored")
    assert "sleep" not in restored and not restored["output"]


def test_a_repeated_call_stops_after_a_checkpoint_of_an_earlier_release(play, source):
    source = edit(source, {"# setup": "await ctx.sleep(5)"})
    assert "edited.py:13" in play(source, as_released(play(source)["checkpoint"][1]))["failed"][0]


@pytest.mark.parametrize(
    "call", ["if ctx.restored is None: await ctx.sleep(5)", "ctx.restored or await ctx.sleep(5)", "if ctx.restored: await ctx.sleep(5)"]
)
def test_a_call_that_is_not_repeated_passes(play, source, call):
    source = edit(source, {"# setup": call})
    assert "done" in play(source, play(source)["checkpoint"][1])
