"""Common mistakes are reported where they are made, with their remedy."""

import asyncio
import functools

import pytest

import rekindle
from rekindle.testing import Deadlock, run, session
from tools.cluster import cli

CALLS = []


def reserve(*arguments, **keywords):
    CALLS.append("reserve")
    return "ticket"


def release(ticket, sku, *, count):
    CALLS.append((ticket, sku, count))


def tokens(*_):
    yield "token"


async def async_tokens(*_):
    yield "token"


@pytest.fixture(autouse=True)
def no_calls():
    CALLS.clear()


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda ctx: ctx.step("s", reserve, compensate=release), r"cannot be called as `release\(result, \*args\)`"),
        (lambda ctx: ctx.step("s", reserve, compensate=tokens), "`tokens` is a generator function"),
        (lambda ctx: ctx.step("s", reserve, compensate=async_tokens), "`async_tokens` is a generator function"),
        (lambda ctx: ctx.step("s", reserve, retry=rekindle.Retry), r"`retry` must be a `rekindle.Retry\(...\)`"),
        (lambda ctx: ctx.send("b", {"id": 1}), r"ctx.send\(to, label, payload\)"),
        (lambda ctx: ctx.receive("b", "approve"), "cannot wait for the label 'approve'"),
    ],
)
def test_a_wrong_call_is_rejected_before_it_has_an_effect(solo, call, message):
    with pytest.raises(rekindle.SessionPaused, match=f"UsageError: .*{message}"):
        run(solo(call))
    assert not CALLS


def test_a_compensation_gets_the_keyword_arguments_that_it_needs(solo):
    async def role(ctx):
        if ctx.restored is None:
            await ctx.step("s", reserve, "hat", count=2, client=object(), idempotent=True, compensate=release)
        await ctx.checkpoint(True)
        await ctx.sleep(1)
        raise rekindle.TerminalError("sold out")

    for crash in (None, ("a", 2)):
        with pytest.raises(rekindle.SessionFailed, match="sold out"):
            run(solo(role), crash=crash)
    assert CALLS == ["reserve", ("ticket", "hat", 2)] * 2


def test_a_decorator_may_supply_the_arguments_of_a_compensation(solo):
    @functools.wraps(release)
    def decorated(ticket):
        release(ticket, "cap", count=1)

    async def role(ctx):
        await ctx.step("s", reserve, compensate=decorated)
        raise rekindle.TerminalError("sold out")

    with pytest.raises(rekindle.SessionFailed):
        run(solo(role))
    assert CALLS == ["reserve", ("ticket", "cap", 1)]


def test_a_test_names_a_sleep_that_it_cannot_skip(solo, monkeypatch):
    monkeypatch.setattr(session, "_POLLS_BEFORE_DEADLOCK", 1)
    with pytest.raises(Deadlock, match="a timer of asyncio.*`ctx.sleep`"):
        run(solo(lambda ctx: asyncio.sleep(3600)))


@pytest.mark.parametrize("statement", ["from service.models import X", "from ..models import X"])
def test_an_app_inside_a_package_is_told_how_to_load_it(tmp_path, statement):
    flows = tmp_path / "service" / "flows"
    flows.mkdir(parents=True)
    for name in ("__init__.py", "flows/__init__.py", "models.py"):
        (tmp_path / "service" / name).write_text("X = 1")
    (flows / "order.scr").write_text("global protocol P(role a, role b) { go() from a to b; }")
    (flows / "order.py").write_text(
        f"{statement}\nimport rekindle\napp = rekindle.App('order')\napp.external('b')\n"
        "@app.role()\nasync def a(ctx):\n    await ctx.send('b', 'go')\n    return X\n"
    )
    assert f"requirements.txt into {tmp_path}," in cli("run", flows / "order.py", status=1).stderr
    (tmp_path / "main.py").write_text("from service.flows.order import app")
    assert cli("run", tmp_path / "main.py").stdout == "1\n"
    (tmp_path / "requirements.txt").touch()
    assert cli("run", flows / "order.py").stdout == "1\n"


CARELESS = """
import asyncio
import rekindle.worker.diagnostics.mistakes

rekindle.worker.diagnostics.mistakes._LONG_TIMER_SECONDS = 0
app = rekindle.App("careless")
app.external("b")

async def call_service():
    await asyncio.wait_for(asyncio.sleep(0), 7200)

@app.role()
async def a(ctx):
    await ctx.step("allowed", call_service, timeout="3h")
    for _ in range(2):
        await asyncio.wait_for(ctx.step("slow", int), 3600)
    ctx.step("forgotten", int)
    await ctx.send("b", "go")
    asyncio.create_task(ctx.output(1))
"""


def test_the_session_log_reports_work_that_is_lost_or_not_durable(tmp_path):
    (tmp_path / "careless.scr").write_text("global protocol P(role a, role b) { go() from a to b; }")
    (tmp_path / "careless.py").write_text(CARELESS)
    lines = cli("run", tmp_path / "careless.py").stderr.splitlines()
    timer, forgotten, task = (line for line in lines if line.startswith("a: warning: "))
    assert "a timer of asyncio (3600 s)" in timer
    assert "careless.py:17: `ctx.step` did nothing" in forgotten
    assert "`Context.output` never ran" in task


def test_a_branch_after_which_code_cannot_continue_is_reported_at_its_line(tmp_path):
    (tmp_path / "jump.scr").write_text(
        "global protocol Jump(role a, role b) {\n"
        "  choice at a { x() from a to b; }\n"
        "  or after 1s { y() from a to b; }\n"
        "  z() from b to a;\n"
        "}\n"
    )
    (tmp_path / "jump.py").write_text(
        "import rekindle\n"
        "app = rekindle.App('jump', protocol='jump.scr')\n"
        "app.external('b')\n"
        "@app.role('a')\n"
        "async def a(ctx): ...\n"
    )
    error = cli("run", tmp_path / "jump.py", status=1).stderr
    assert error.startswith("error[S044]: `a` has code") and "jump.scr:3:" in error
