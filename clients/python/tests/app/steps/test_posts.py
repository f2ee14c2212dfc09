"""A workflow signals other sessions, and cancels its children."""

import importlib
import re
import secrets
from pathlib import Path
from types import ModuleType

import pytest

import rekindle
from rekindle import testing
from tools.cluster import TIMEOUT, Cluster, Dev, until

APP = Path(__file__).parents[1] / "apps" / "posts" / "posts.py"
RECIPES = Path(__file__).parents[5] / "docs" / "guides" / "writing" / "recipes.md"

app = rekindle.App("kit")


@app.workflow
async def pair(ctx: rekindle.Context) -> list[object]:
    return [await ctx.signal("add"), await ctx.signal("add")]


@app.workflow
async def parent(ctx: rekindle.Context) -> list[object]:
    child, idle = await ctx.start(pair), await ctx.start(pair)
    await child.send("add", b"one")
    await ctx.send_signal(child.id, "add")
    await idle.cancel()
    with pytest.raises(rekindle.SessionCancelled, match="its parent `test` has cancelled it"):
        await idle
    numbers = await child
    await ctx.cancel_child(child.id)
    with pytest.raises(rekindle.InvalidRequest, match="`unknown` is not a child"):
        await ctx.cancel_child("unknown")
    return [repr(it) for it in numbers]


@app.workflow
async def notify(ctx: rekindle.Context, signal: tuple[object, object]) -> str:
    try:
        await ctx.send_signal(*signal, 7)
    except rekindle.RekindleError as error:
        return f"{error.code}: {error}"
    return "sent"


@app.workflow(checkpoint_every=1)
async def crowded(ctx: rekindle.Context, detach: bool) -> None:
    if ctx.restored is None:
        await ctx.start(pair, detach=detach)
    for number in range(ctx.restored or 0, 12):
        await ctx.checkpoint(number)
        await ctx.sleep(1)


def write_recipe(name: str, directory: Path) -> Path:
    code = re.search(rf"`{name}\.py`\n\n```python\n(.*?)```", RECIPES.read_text(), re.DOTALL)
    assert code is not None
    (directory / name).mkdir()
    (file := directory / name / f"recipe_{name}.py").write_text(code[1])
    return file


def recipe(name: str, directory: Path, monkeypatch: pytest.MonkeyPatch) -> ModuleType:
    monkeypatch.syspath_prepend(write_recipe(name, directory).parent)
    return importlib.import_module(f"recipe_{name}")


def test_a_parent_signals_one_child_and_cancels_another_whatever_crashes() -> None:
    assert testing.run(parent, crash="everywhere", strict_mocks=True) == ["b'one'", "None"]


@pytest.mark.parametrize(
    ("signal", "error"),
    [
        (("nobody", "add"), "UNKNOWN_SESSION: no unfinished session `nobody`"),
        (("x" * 5000, "add"), "UNKNOWN_SESSION"),
        (("test", ""), "INVALID"),
        (("test", "n" * 65), "INVALID"),
        ((7, "add"), "USAGE"),
    ],
)
def test_a_refusal_is_raised_also_in_a_replay(signal: tuple[object, object], error: str) -> None:
    assert testing.run(notify, signal, crash="everywhere").startswith(error)


def test_a_mock_stands_in_for_the_receiver() -> None:
    calls: list[tuple[object, ...]] = []
    assert testing.run(notify, ("pool", "add"), steps={"signal add": lambda *call: calls.append(call)}) == "sent"
    assert calls == [("pool", 7)]


@pytest.mark.parametrize("detach", [False, True])
def test_a_checkpoint_that_a_child_prevents_warns(detach: bool) -> None:
    warnings = testing.simulate(crowded, detach).warnings
    assert ["`detach=True`" in warning for warning in warnings] == [True] * (not detach)


def test_the_window_recipe_passes_a_failed_item_and_is_exact_after_a_crash_at_every_event(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    report = testing.simulate(recipe("window", tmp_path, monkeypatch).window, 4, crash="everywhere")
    assert (report.result, report.warnings) == (10, [])


def test_the_pool_recipe_is_exact_after_a_crash_at_every_event(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert testing.run(recipe("pool", tmp_path, monkeypatch).demo, crash="everywhere") == ["gpu", "gpu"]


def test_a_report_of_the_window_recipe_ends_without_its_window(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert testing.run(recipe("window", tmp_path, monkeypatch).report, ("finished", 3)) is None


@pytest.mark.slow
def test_the_pool_recipe_frees_the_resources_of_a_terminated_holder(cluster: Cluster, client: rekindle.Client, tmp_path: Path) -> None:
    for file in (APP, write_recipe("pool", tmp_path)):
        cluster.deploy(file)
    desk, holder = client.start("pool.pool", ["a", "b"]), client.start("posts.inbox")
    heir = client.start("posts.inbox")

    def has(handle: rekindle.Handle, ticket: str) -> bool:
        return ticket in cluster.cli("session", "show", handle.id, "--steps").stdout

    for number, user in enumerate((holder, holder, heir, heir)):
        desk.send("desk", (f"ticket-{number}", user.id))
    until(lambda: has(holder, "ticket-1"))
    assert not has(heir, "ticket")
    holder.terminate()
    until(lambda: has(heir, "ticket-3"))
    heir.terminate()
    desk.terminate()


def test_the_export_recipe_resumes_after_a_failure_at_every_row(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    export, rows, failures = recipe("export", tmp_path, monkeypatch), [], {0, 1, 2, 3}

    def upsert(row: int) -> None:
        if row in failures:
            failures.remove(row)
            raise OSError("reset")
        rows.append(row)

    monkeypatch.setattr(export, "upsert", upsert)
    assert (testing.run(export.export, 4), rows) == (4, [0, 1, 2, 3])
    assert testing.run(export.export, 4, crash="everywhere") == 4


def test_a_signal_stays_within_the_reach_of_the_starting_token(tmp_path: Path) -> None:
    (secret := tmp_path / "secret").touch(mode=0o120)
    secret.write_text(secrets.token_hex(32))
    with Dev(APP, REKINDLE_SECRET_FILE=str(secret)) as cluster, cluster.client(secret_file=secret) as admin:
        near, far = (admin.start("posts.inbox", id=id) for id in ("team/inbox", "other/inbox"))
        cluster.cli("cluster", "token", "create", "team", tmp_path / "token", "--permission", "operate", "--sessions", "team/")
        with cluster.client(token_file=tmp_path / "token") as team:
            for workflow in ("sender", "delegate"):
                for inbox, outcome in ((near, "sent"), (far, "UNKNOWN_SESSION")):
                    handle = team.start(f"posts.{workflow}", (inbox.id, 1), id=f"team/{workflow}-{outcome}")
                    assert handle.result(TIMEOUT) == outcome
        for inbox, numbers in ((near, [0, 0]), (far, [])):
            inbox.send("add", -1)
            inbox.send("open")
            assert inbox.result(TIMEOUT) == numbers


@pytest.mark.slow
def test_a_signal_waits_for_room_in_the_buffer(cluster: Cluster, client: rekindle.Client) -> None:
    cluster.deploy(APP)
    drain = client.start("posts.drain")
    flood = client.start("posts.flood", drain.id)
    until(lambda: any(entry.get("error") for entry in cluster.json("session", "show", flood.id, "--steps")["timeline"]["entries"]))
    drain.send("open")
    assert (drain.result(TIMEOUT), flood.result(TIMEOUT)) == ([0, 1, 2], None)


@pytest.mark.slow
def test_signals_arrive_once_and_in_order_while_agents_and_nodes_are_killed(tmp_path: Path) -> None:
    (tmp_path / "cluster").mkdir()
    with Cluster(tmp_path / "cluster", nodes=1) as cluster, cluster.client() as client:
        for file in (APP, write_recipe("window", tmp_path), write_recipe("pool", tmp_path)):
            cluster.deploy(file)
        inbox = client.start("posts.inbox")
        sender = client.start("posts.sender", (inbox.id, 120))
        window, desk = client.start("window.window", 20), client.start("pool.pool", ["gpu"])
        jobs = [client.start("pool.job", desk.id) for _ in range(6)]
        for kill in range(4):
            until(lambda least=15 * (kill + 1): len(sender.status().steps) >= least or sender.status().finished)
            if kill == 2:
                cluster.restart_node(1)
            else:
                cluster.restart_agent()
        assert (sender.result(TIMEOUT), window.result(TIMEOUT)) == ("sent", sum(it**2 for it in range(20) if it != 2))
        assert [job.result(TIMEOUT) for job in jobs] == ["gpu"] * 6
        inbox.send("add", -1)
        inbox.send("open")
        assert inbox.result(TIMEOUT) == list(range(120))
