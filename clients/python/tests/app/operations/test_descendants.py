"""Labels in children, steps and logs, the tree of a session, and the merged stream of its descendants."""

import asyncio
import logging
import uuid

import pytest

import rekindle
from rekindle import Context
from tools.cluster import TIMEOUT, until

pytestmark = pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")

app = rekindle.App(f"kin-{uuid.uuid4().hex}", max_restarts=0, evict_after="50ms")
log = logging.getLogger("kin")
TOPICS: dict[str, str] = {}


@rekindle.step(idempotent=True)
async def tenant(known: dict[str, str]) -> str:
    log.warning("in a step")
    assert known == rekindle.labels()
    return known["tenant"]


@app.workflow
async def leaf(ctx: Context) -> dict[str, str]:
    await tenant(ctx.labels)
    await ctx.signal("end")
    return ctx.labels


@app.workflow
async def branch(ctx: Context) -> dict[str, str]:
    return await ctx.call(leaf, key="leaf", labels={"depth": 2})


@app.workflow
async def root(ctx: Context) -> dict[str, str]:
    return await ctx.call(branch, key="branch")


@app.workflow
async def relabelled(ctx: Context) -> dict[str, str]:
    await tenant(ctx.labels)
    ctx.label("tenant", "changed")
    await ctx.step("last", str, idempotent=True)
    await ctx.signal("end", about=ctx.labels)
    return ctx.labels


@app.workflow
async def word(ctx: Context, text: str) -> None:
    await ctx.stream(text)


@app.workflow
async def sentence(ctx: Context, topic: str) -> None:
    await ctx.stream(f"on {topic}")
    await ctx.call(word, topic, key="word")


@rekindle.step(readonly=True)
async def topic(session: str) -> str:
    return TOPICS[session]


@app.workflow
async def essay(ctx: Context) -> None:
    await ctx.stream("title")
    await ctx.call(word, "preface", key="preface")
    await ctx.call(sentence, await topic(ctx.session), key="body")
    await ctx.signal("end")


@pytest.fixture(scope="module")
def served(shared_cluster):
    with app.serve(endpoints=shared_cluster.endpoints) as client:
        yield client


@pytest.fixture
def family(served, cluster):
    """A root, its child and its grandchild, which waits. Their tenant is the root's id."""
    id = uuid.uuid4().hex
    served.start(root, id=id, key="ada", labels={"tenant": id})
    child = f"{id}:root:branch"
    handles = [served.session(it) for it in (id, child, f"{child}:branch:leaf")]
    until(lambda: len(list(served.list(labels={"tenant": id}))) == 3 and handles[2].status().questions)
    return handles


def test_labels_reach_descendants_steps_and_log_records(caplog, cluster, family):
    top, _, grandchild = family
    assert cluster.json("session", "show", grandchild.id)["fair_key"] == "ada"
    grandchild.send("end")
    assert top.result(TIMEOUT) == {"tenant": top.id, "depth": "2"}
    [record] = [it for it in caplog.get_records("setup") if getattr(it, "rekindle_session", None) == grandchild.id]
    assert record.rekindle_labels == {"tenant": top.id, "depth": "2"}
    assert [line.text for line in grandchild.logs()] == ["in a step"]


def test_lists_match_inherited_labels_and_bulk_commands_do_not(served, cluster, family):
    top, child, grandchild = (handle.id for handle in family)

    def selected(*flags):
        return [it["session"] for it in cluster.json("session", "cancel", "--dry-run", *flags)["sessions"]]

    listed = [(it.id, it.parent) for it in served.list(labels={"tenant": top})]
    assert listed == [(grandchild, child), (child, top), (top, None)]
    assert [it.id for it in served.list(labels={"tenant": top}, roots=True)] == [top]
    assert selected("--label", f"tenant={top}") == [top]
    assert selected("--label", f"tenant={top}", "--inherited") == [top, child, grandchild]
    assert selected("--label", "depth=2", "--search", top) == [grandchild]

    family[2].send("end")
    family[0].result(TIMEOUT)
    assert [it["id"] for it in cluster.json("session", "list", "--search", top, "--roots")["sessions"]] == [top]
    deleted = cluster.json("session", "delete", "--label", f"tenant={top}")
    assert deleted["matched"] == 1
    # Only their inherited label still tells whose data they hold.
    assert sorted(served.erase(labels={"tenant": top}).sessions) == [child, grandchild]


def test_every_ancestor_names_a_paused_descendant(served, cluster, family):
    top, child, grandchild = family
    grandchild.pause("on hold")
    until(lambda: top.status().paused_descendant == grandchild.id)
    assert top.status().reason == f"its descendant `{grandchild.id}` is paused"
    assert child.status().reason == f"its child `{grandchild.id}` is paused"
    assert [it.paused_descendant for it in served.list(labels={"tenant": top.id}, roots=True)] == [grandchild.id]
    assert grandchild.id in cluster.cli("session", "show", top.id, "--steps").stdout
    [entry] = cluster.json("session", "show", child.id, "--steps")["timeline"]["entries"]
    assert (entry["session"], entry["outcome"]) == (grandchild.id, "paused")
    rows = cluster.cli("session", "tree", top.id).stdout.splitlines()[1:]
    assert [row.partition(f"  {app.name}")[0].rstrip() for row in rows] == [top.id, f"└─ {child.id}", f"   └─ {grandchild.id}"]
    assert rows[2].split()[-3:] == ["paused", "on", "hold"]
    grandchild.resume()
    assert (top.status().paused_descendant, top.status().reason) == (None, "")


def test_a_watch_reports_the_pause_of_a_descendant(cluster, family):
    top, child, grandchild = family
    cluster.spawn(log := f"watch-{top.id}", "session", "watch", top.id)
    grandchild.pause()
    until(lambda: f"its descendant `{grandchild.id}` is paused" in cluster.log_tail(log))
    child.pause()
    until(lambda: f"its child `{child.id}` is paused" in cluster.log_tail(log))


def test_replays_forks_snapshots_and_trials_read_the_labels_of_the_start(served, cluster, tmp_path):
    original = served.start(relabelled, labels={"tenant": "ada"})
    until(lambda: original.status() == "waiting")
    assert original.status().labels == {"tenant": "changed"}
    cluster.cli("session", "export", original.id, "--to", tmp_path / "exports")
    rekindle.testing.replay(app, tmp_path / "exports")

    cluster.cli("session", "snapshot", original.id, tmp_path / "snapshot")
    restored = served.session(f"{original.id}-restored")
    cluster.cli("session", "start", "--app", app.name, "--from", tmp_path / "snapshot", "--session", restored.id)
    restored.resume()
    for handle in (original.fork(step="last"), restored, original):
        [question] = until(lambda handle=handle: handle.status().questions)
        handle.send("end", question=question.number)
        assert handle.result(TIMEOUT) == {"tenant": "ada"}
    finished_fork = original.fork(step="last", keep=["end"])
    assert finished_fork.result(TIMEOUT) == {"tenant": "ada"}


def test_a_stream_with_children_retracts_a_replaced_child(served):
    id = uuid.uuid4().hex
    TOPICS[id] = "cats"
    handle = served.start(essay, id=id)
    events = handle.stream(children=True)
    first = [next(events) for _ in range(4)]
    body = f"{id}:essay:body"
    assert [(it.session, it.value) for it in first] == [
        (id, "title"),
        (f"{id}:essay:preface", "preface"),
        (body, "on cats"),
        (f"{body}:sentence:word", "cats"),
    ]

    until(lambda: handle.status().questions)
    handle.repair("topic", result="dogs", confirm=[body])
    later = [next(events) for _ in range(4)]
    assert sorted(it.session for it in later if it.retracted) == [body, f"{body}:sentence:word"]
    assert [it.value for it in later if not it.retracted] == ["on dogs", "dogs"]

    until(lambda: handle.status().questions)
    handle.send("end")
    assert list(events) == []
    assert [it.value for it in handle.stream(children=True)] == ["title", "preface", "on dogs", "dogs"]
    assert [(it.session, it.value) for it in handle.stream()] == [(None, "title")]

    served.erase(ids=[f"{id}:essay:preface"])
    assert [it.value for it in handle.stream(children=True)] == ["title", "on dogs", "dogs"]


def test_the_test_kit_gives_a_session_and_a_step_labels():
    end = [rekindle.testing.Send("end")]
    assert rekindle.testing.run(relabelled, labels={"tenant": "ada"}, signals=end, crash="everywhere") == {"tenant": "ada"}
    with rekindle.testing.step_context(labels={"tenant": "bob"}):
        assert asyncio.run(tenant({"tenant": "bob"})) == "bob"
    with pytest.raises(rekindle.UsageError, match="only available in a step or a role"):
        rekindle.labels()


@pytest.mark.parametrize("labels", [["tenant"], {1: "a"}, {"a": "x" * 257}, {str(it): it for it in range(33)}])
def test_bad_labels_are_refused_at_the_call(labels):
    careless = rekindle.App("careless")

    @careless.workflow
    async def parent(ctx: Context) -> None:
        with pytest.raises(rekindle.UsageError, match="label"):
            await ctx.call("careless.parent", labels=labels)

    rekindle.testing.run(parent)
