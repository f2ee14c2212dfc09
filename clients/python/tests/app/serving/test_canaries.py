"""Canaries, rollbacks and versions without a name, for attached workers and for deployed code."""

import subprocess
import sys

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster, until

APP = """
import rekindle

VERSION = {version!r}
app = rekindle.App("shop", evict_after=0.05)

@rekindle.step(idempotent=True)
def note(session, effect):
    with open("effects", "a") as file:
        print(session, effect, file=file)

@app.workflow
async def quick(ctx):
    return VERSION

@app.workflow
async def family(ctx):
    return [VERSION, await ctx.call(quick)]

@app.workflow
async def ticket(ctx, asks_twice: bool = False):
    if asks_twice and VERSION != "1":
        await note(ctx.session, "asked")
    await ctx.signal("go")
    return VERSION

@app.workflow(checkpoint_every=1)
async def order(ctx):
    pays_later = VERSION != "1" and await ctx.patched("pay-later")
    if ctx.restored is None and not pays_later:
        await note(ctx.session, "charge")
    await ctx.checkpoint("reserved")
    await ctx.signal("go")
    if pays_later:
        await note(ctx.session, "charge")
    return VERSION
"""
DESK = """
import rekindle

protocol = "global protocol Desk(role desk, role billing) {{ price() from billing to desk; }}"
app = rekindle.App("shop", protocol=rekindle.Protocol(protocol))

@app.role("desk")
async def desk(ctx):
    return (await ctx.receive("billing")).payload

@app.role("billing")
async def billing(ctx):
    await ctx.send("desk", "price", {version!r})
"""


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, nodes=1) as cluster:
        cluster.wait_for_agent()
        yield cluster


def write(cluster, version, source=APP):
    file = cluster.directory / f"release-{version}" / "app.py"
    file.parent.mkdir(exist_ok=True)
    file.write_text(source.format(version=version))
    return file


def command(cluster, version, *flags, source=APP):
    return [sys.executable, "-m", "rekindle", "worker", str(write(cluster, version, source)), *flags]


def attach(cluster, version, *flags, source=APP, is_named=True):
    flags = [*flags, *(["--version", version] if is_named else [])]
    worker = cluster.launch(command(cluster, version, *flags, source=source), env=cluster.environment, stdout=subprocess.DEVNULL)
    cluster.processes[version] = worker
    until(lambda: f":{worker.pid} " in cluster.cli("app", "workers").stdout)


def release(cluster, *arguments):
    return {it["name"]: (it["state"], it["share"]) for it in cluster.json("app", "release", "shop", *arguments)["versions"]}


def results(client, workflow, count):
    handles = [client.start(workflow, id=f"{workflow}-{count}-{number}") for number in range(count)]
    return [handle.result(TIMEOUT) for handle in handles]


def waiting(client, workflow, *arguments, **options):
    handle = client.start(workflow, *arguments, **options)
    until(lambda: handle.status().status == "waiting")
    return handle


def test_a_canary_gets_its_share_with_whole_families_until_it_is_released(cluster, client):
    attach(cluster, "1")
    assert release(cluster, "2", "--share", "30") == {"1": ("current", 70), "2": ("canary", 30)}
    assert set(results(client, "shop.quick", 20)) == {"1"}, "the canary has no worker yet"
    attach(cluster, "2")
    attach(cluster, "3")
    families = results(client, "shop.family", 100)
    count = families.count(["2", "2"])
    assert 15 <= count <= 45 and families.count(["1", "1"]) == 100 - count
    assert len(list(client.list("shop.family", version="2"))) == count
    assert client.start("shop.family", version="3").result(TIMEOUT) == ["3", "3"]

    assert release(cluster, "2") == {"1": ("inactive", 0), "2": ("current", 100), "3": ("withdrawn", 0)}
    assert set(results(client, "shop.quick", 21)) == {"2"}
    for version, problem in ("3", "is withdrawn"), ("4", "is not known"):
        with pytest.raises(rekindle.InvalidRequest, match=f"version `{version}` of app `shop` {problem}"):
            client.start("shop.quick", version=version)
    assert "has no workers" in cluster.cli("app", "release", "shop", "4", status=1).stderr


def test_a_rollback_moves_the_sessions_that_pass_their_trial_and_lists_the_others(cluster, client):
    attach(cluster, "1")
    attach(cluster, "2")
    same, other = waiting(client, "shop.ticket", False), waiting(client, "shop.ticket", True)
    assert release(cluster, "1") == {"1": ("current", 100), "2": ("withdrawn", 0)}
    assert set(results(client, "shop.quick", 10)) == {"1"}
    until(lambda: other.status().stranded)
    for handle in same, other:
        handle.send("go")
    assert same.result(TIMEOUT) == "1"
    assert "version `2` is withdrawn" in other.status().reason

    release(cluster, "2", "--share", "0")
    assert other.result(TIMEOUT) == "2"
    assert set(results(client, "shop.quick", 11)) == {"1"}


def test_one_service_has_its_own_canary_and_rollback(cluster, client):
    attach(cluster, "desk", "--role", "desk", source=DESK)
    attach(cluster, "6", "--role", "billing", source=DESK)
    release(cluster, "7", "--role", "billing", "--share", "30")
    attach(cluster, "7", "--role", "billing", source=DESK)
    prices = results(client, "shop", 100)
    assert 15 <= prices.count("7") <= 45
    assert len(list(client.list("shop", version="billing=7"))) == prices.count("7")
    assert {client.start("shop", version={"billing": "7"}).result(TIMEOUT) for _ in range(10)} == {"7"}
    assert release(cluster, "7", "--role", "billing")["7"] == ("current", 100)
    until(lambda: client.start("shop").result(TIMEOUT) == "7")
    release(cluster, "6", "--role", "billing")
    until(lambda: client.start("shop").result(TIMEOUT) == "6")
    assert set(results(client, "shop", 10)) == {"6"}


def test_deployed_code_has_canaries_and_rollbacks_and_no_script_takes_its_sessions(cluster, client):
    cluster.cli("deploy", write(cluster, "1"), "--version", "1")
    release(cluster, "2", "--share", "30")
    cluster.cli("deploy", write(cluster, "2"), "--version", "2")
    assert 15 <= results(client, "shop.family", 100).count(["2", "2"]) <= 45
    release(cluster, "2")
    assert set(results(client, "shop.quick", 10)) == {"2"}
    assert release(cluster, "1") == {"1": ("current", 100), "2": ("withdrawn", 0)}
    assert set(results(client, "shop.quick", 11)) == {"1"}

    draft = subprocess.run(command(cluster, "draft"), env=cluster.environment, capture_output=True, text=True, timeout=TIMEOUT)
    assert draft.returncode != 0 and "app `shop` is deployed" in draft.stderr
    assert set(results(client, "shop.quick", 12)) == {"1"}
    release(cluster, "3", "--share", "0")
    attach(cluster, "3")
    assert set(results(client, "shop.quick", 13)) == {"1"}
    release(cluster, "3")
    assert set(results(client, "shop.quick", 14)) == {"3"}


def test_without_versions_the_newer_code_continues_all_sessions(cluster, client):
    attach(cluster, "1", is_named=False)
    earlier = [waiting(client, "shop.order") for _ in range(4)]
    attach(cluster, "2", is_named=False)
    later = [waiting(client, "shop.order") for _ in range(8)]
    for handle in earlier + later:
        handle.send("go")
    assert {handle.result(TIMEOUT) for handle in earlier + later} == {"2"}
    assert sorted((cluster.directory / "effects").read_text().splitlines()) == sorted(f"{it.id} charge" for it in earlier + later)
    (app,) = cluster.json("app", "workers")["apps"]
    assert sorted((it["name"][:5], it["state"]) for it in app["versions"]) == [("code-", "current"), ("code-", "inactive")]


@pytest.mark.slow
@pytest.mark.parametrize("is_named", [True, False])
def test_an_abandoned_release_gives_its_sessions_back_unless_a_checkpoint_hides_a_patch(cluster, client, is_named):
    attach(cluster, "1", is_named=is_named)
    attach(cluster, "2", is_named=is_named)
    ticket, order = waiting(client, "shop.ticket"), waiting(client, "shop.order")
    cluster.stop("2")
    for handle in ticket, order:
        handle.send("go")
    assert ticket.result(TIMEOUT) == "1"
    until(lambda: order.status().stranded)
    assert "has taken a patch before its checkpoint" in order.status().reason
    cluster.cli("session", "upgrade", order.id)
    assert order.result(TIMEOUT) == "1"


@pytest.mark.slow
def test_deployed_code_takes_the_sessions_of_an_attached_canary_only_after_a_rollback(cluster, client):
    cluster.cli("deploy", write(cluster, "1"), "--version", "1")
    release(cluster, "2", "--share", "100")
    attach(cluster, "2")
    restarted, returned, order = (waiting(client, f"shop.{name}") for name in ("ticket", "ticket", "order"))
    cluster.stop("2")
    restarted.send("go")
    # Sessions move 2 s after their workers have gone.
    with pytest.raises(rekindle.Timeout):
        restarted.result(5)
    attach(cluster, "2")
    assert restarted.result(TIMEOUT) == "2"

    release(cluster, "1")
    for handle in returned, order:
        handle.send("go")
    assert returned.result(TIMEOUT) == "1"
    until(lambda: order.status().stranded)
    assert "has taken a patch before its checkpoint" in order.status().reason
    release(cluster, "2", "--share", "0")
    assert order.result(TIMEOUT) == "2"
    assert (cluster.directory / "effects").read_text() == f"{order.id} charge\n"
