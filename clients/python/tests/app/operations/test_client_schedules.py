"""Schedules that clients set, `max_late`, and `ctx.scheduled_at`."""

import asyncio
import json
import re
import runpy
from collections.abc import Iterator
from datetime import datetime, timedelta, timezone
from pathlib import Path
from typing import Any

import pytest
from helpers import APPS
from helpers.markers import found, make_cluster

import rekindle
from tools.cluster import TIMEOUT, Cluster, cli, until

FILE = APPS / "counter" / "digests.py"
EVERY_SECOND = "* * * * * *"
LEAP_DAY = "0 0 29 2 *"


@pytest.fixture
def digests(cluster: Cluster) -> Iterator[None]:
    cluster.deploy(FILE)
    yield
    cluster.cli("app", "delete", "digests")


def deploy_variant(cluster: Cluster, directory: Path, old: str, new: str, status: int = 0) -> str:
    assert old in FILE.read_text()
    (directory / "digests.py").write_text(FILE.read_text().replace(old, new))
    return cluster.cli("deploy", directory / "digests.py", status=status).stderr


def sessions(client: rekindle.Client, name: str, status: Any = None) -> list[rekindle.SessionInfo]:
    return list(client.list("digests", labels={"schedule": name}, status=status))


def info(client: rekindle.Client, name: str) -> rekindle.ScheduleInfo:
    schedule = client.schedules.get("digests", name)
    assert schedule is not None
    return schedule


def tick_of(session: rekindle.SessionInfo) -> datetime:
    return datetime.strptime(session.id.split(":", 2)[2], "%Y-%m-%dT%H:%M:%S%z")


@pytest.mark.usefixtures("digests")
def test_a_schedule_is_set_replaced_paused_and_deleted(client: rekindle.Client) -> None:
    schedules = client.schedules
    created = schedules.set("digests.tick", "ada", EVERY_SECOND, input="one", labels={"tenant": "ada"}, key="ada", max_late="1h")
    assert (created.owner, created.workflow, created.input, created.max_late) == ("client", "digests.tick", "one", timedelta(hours=1))
    session = until(lambda: sessions(client, "ada", "completed"))[0]
    assert (session.labels, session.key) == ({"tenant": "ada", "schedule": "ada"}, "ada")
    assert client.session(session.id).result(TIMEOUT) == ["one", session.id.split(":", 2)[2]]

    schedules.pause("digests", "ada")
    replaced = schedules.set("digests.tick", "ada", "*/1 * * * * *", input="two", timezone="europe/berlin")
    assert (replaced.paused, replaced.next, replaced.labels, replaced.timezone) == (True, None, {}, "Europe/Berlin")
    assert client.session(schedules.trigger("digests.tick", "ada")).result(TIMEOUT)[0] == "two"
    before = {it.id for it in sessions(client, "ada")}
    schedules.resume("digests", "ada")
    later = until(lambda: {it.id for it in sessions(client, "ada")} - before)
    assert client.session(later.pop()).result(TIMEOUT)[0] == "two"

    assert (schedules.delete("digests", "ada"), schedules.delete("digests", "ada")) == (True, False)
    assert schedules.get("digests", "ada") is None
    assert [(it.name, it.owner, it.max_late) for it in schedules.list("digests")] == [("leap", "code", timedelta(hours=1))]


@pytest.mark.usefixtures("digests")
def test_bad_settings_are_refused_and_change_nothing(client: rekindle.Client) -> None:
    kept = client.schedules.set("digests.tick", "kept", LEAP_DAY, input="kept")
    cases: list[tuple[dict[str, Any], str]] = [
        ({"cron": "daily"}, "not a cron expression"),
        ({"cron": "0 0 30 2 *"}, "matches no date"),
        ({"cron": "0 0 0 1 1 * 2020"}, "no future time"),
        ({"cron": "1," * 5000 + "1 * * * *"}, "at most 512 bytes"),
        ({"timezone": "Mars"}, "not an IANA time zone"),
        *(({"name": name}, "cannot name a schedule") for name in ("a:b", "a/b", "..", "x" * 65)),
        ({"name": ""}, "is empty"),
        ({"name": "leap"}, "the code of app `digests` declares"),
        ({"input": "x" * 4096}, "the limit is 4096"),
        ({"input": 7}, 'must have the type "string"'),
        ({"labels": {"schedule": "other"}}, "the cluster sets the label"),
        ({"labels": {"long": "x" * 257}}, "at most 256 bytes"),
        ({"key": "a\nb"}, "cannot be a key"),
        ({"overlap": "never"}, "`overlap` must be"),
        ({"max_late": 0}, "at least 1 second"),
        ({"workflow": "digests.absent"}, "has no workflow"),
        ({"workflow": "digests"}, "several workflows"),
        ({"workflow": "digests.wait"}, "already starts `digests.tick`"),
        ({"workflow": "digests.bill", "name": "bill"}, "needs an input"),
        ({"workflow": "digests.bill", "name": "bill", "input": {"amount": "1"}}, "lacks the field `customer`"),
    ]
    for change, message in cases:
        with pytest.raises(rekindle.RekindleError, match=re.escape(message)):
            client.schedules.set(**{"workflow": "digests.tick", "name": "kept", "cron": EVERY_SECOND, **change})
    for call, name, message in (("delete", "leap", "cannot replace or delete"), ("pause", "absent", "no schedule `absent`")):
        with pytest.raises(rekindle.InvalidRequest, match=message):
            getattr(client.schedules, call)("digests", name)
    with pytest.raises(rekindle.InvalidRequest, match="not this workflow"):
        client.schedules.delete("digests.wait", "kept")
    assert [it for it in client.schedules.list("digests") if it.owner == "client"] == [kept]

    # The decoder converts a number to a `Decimal`, so the leader must not refuse it.
    client.schedules.set("digests.bill", "bill", LEAP_DAY, input={"customer": "ada", "amount": 7})
    assert client.session(client.schedules.trigger("digests", "bill")).result(TIMEOUT) == "7"


@pytest.mark.usefixtures("digests")
def test_lists_are_paged_and_filtered(cluster: Cluster, client: rekindle.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rekindle.client.schedules._PAGE_SIZE", 2)
    names = [f"t{number}" for number in range(5)]

    async def use() -> list[str]:
        async with rekindle.AsyncClient(cluster.endpoints, timeout=TIMEOUT) as other:
            await asyncio.gather(*(other.schedules.set("digests.wait", name, LEAP_DAY, labels={"odd": at % 2}) for at, name in enumerate(names)))
            return [it.name async for it in other.schedules.list("digests.wait")]

    assert asyncio.run(use()) == names
    assert [it.name for it in client.schedules.list("digests")] == ["leap", *names]
    assert [it.name for it in client.schedules.list(labels={"odd": 0})] == names[::2]
    assert next(it for it in cluster.json("app", "list")["apps"] if it["name"] == "digests")["client_schedules"] == 5


@pytest.mark.usefixtures("digests")
def test_the_commands_set_and_delete_a_schedule(cluster: Cluster) -> None:
    flags = ("--input", '"hi"', "--label", "tenant=ada", "--key", "ada", "--overlap", "allow", "--max-late", "5m")
    assert "is created" in cluster.cli("schedule", "set", "digests.tick", "cli", LEAP_DAY, *flags).stdout
    (listed,) = cluster.json("schedule", "list", "--label", "tenant=ada")["schedules"]
    assert [listed[key] for key in ("input", "key", "overlap", "max_late_ms", "owner")] == ["hi", "ada", "allow", 300_000, "client"]
    assert "not a cron expression" in cluster.cli("schedule", "set", "digests.tick", "cli", "often", status=1).stderr
    cluster.cli("schedule", "delete", "digests", "cli")
    assert "has no schedule" in cluster.cli("schedule", "delete", "digests", "cli", status=1).stderr


@pytest.mark.usefixtures("digests")
def test_backfills_forks_snapshots_and_trials_keep_the_time(cluster: Cluster, client: rekindle.Client, tmp_path: Path) -> None:
    def backfill(workflow: str) -> rekindle.Handle[Any]:
        client.schedules.set(f"digests.{workflow}", workflow, LEAP_DAY)
        (id,) = cluster.json("schedule", "backfill", "digests", workflow, "--from", "2024-01-01", "--to", "2024-12-31")["started"]
        return client.session(id)

    original = backfill("tick")
    assert original.result(TIMEOUT) == original.fork("forked-tick", step="send").result(TIMEOUT) == ["", "2024-02-29T00:00:00Z"]
    assert backfill("parent").result(TIMEOUT) == client.start("digests.tick").result(TIMEOUT) == ["", None]

    waiting = backfill("wait")
    until(lambda: waiting.status().status == "waiting")
    (tmp_path / "digests.py").write_text(FILE.read_text() + "\n# edited\n")
    assert cluster.json("deploy", tmp_path / "digests.py", "--check")["verdicts"]["same"] == 1
    cluster.cli("session", "snapshot", waiting.id, tmp_path / "snapshot")
    cluster.cli("session", "start", "--app", "digests", "--from", tmp_path / "snapshot", "--session", "copied-tick")
    copy = client.session("copied-tick")
    copy.resume()
    copy.send("done")
    assert copy.result(TIMEOUT, or_paused=True) == "2024-02-29 00:00:00+00:00"


def test_the_test_kit_takes_the_time_of_a_tick() -> None:
    tick = runpy.run_path(str(FILE))["tick"]
    time = datetime(2024, 2, 29, 9, tzinfo=timezone(timedelta(hours=1)))
    assert rekindle.testing.run(tick, "a", scheduled_at=time, crash="everywhere") == ("a", "2024-02-29T08:00:00Z")
    with pytest.raises(rekindle.UsageError, match="time zone"):
        rekindle.testing.run(tick, scheduled_at=time.replace(tzinfo=None))


@pytest.mark.usefixtures("digests")
def test_a_release_keeps_the_schedules_of_clients_or_blocks_them(cluster: Cluster, client: rekindle.Client, tmp_path: Path) -> None:
    client.schedules.set("digests.bill", "monthly", LEAP_DAY, input={"customer": "ada", "amount": "1"})
    assert "a client has set one of that name" in deploy_variant(cluster, tmp_path, '"leap"', '"monthly"', status=1)
    client.schedules.set("digests.bill", "monthly", EVERY_SECOND, input={"customer": "ada", "amount": "1"}, overlap="allow")
    deploy_variant(cluster, tmp_path, "def bill", "def charge")
    assert "has no workflow `digests.bill`" in str(info(client, "monthly").blocked_reason)
    assert "blocked: the current version" in cluster.cli("schedule", "list", "digests.bill").stdout
    missed = until(lambda: (next := info(client, "monthly").next) and next < datetime.now(timezone.utc) and next)
    cluster.deploy(FILE)
    assert info(client, "monthly").blocked_reason is None
    until(lambda: missed in map(tick_of, sessions(client, "monthly")))


@pytest.mark.usefixtures("digests")
def test_a_full_queue_delays_a_tick_and_max_late_skips_it(cluster: Cluster, client: rekindle.Client, tmp_path: Path) -> None:
    deploy_variant(cluster, tmp_path, 'App("digests")', 'App("digests", max_concurrent=1, max_queued=1)')
    holder = client.start("digests.wait")
    client.schedules.set("digests.tick", "punctual", EVERY_SECOND, max_late=1)
    until(lambda: info(client, "punctual").skipped_late >= 2)
    client.schedules.delete("digests", "punctual")
    ended = until(lambda: all(it.finished for it in sessions(client, "punctual")) and [sessions(client, "punctual")])[0]
    assert all(it.status == "timed_out" and "max_late" in it.reason for it in ended)

    client.start("digests.tick")
    first = client.schedules.set("digests.tick", "patient", EVERY_SECOND, overlap="allow").next
    until(lambda: "is full" in str(info(client, "patient").blocked_reason))
    assert info(client, "patient").next == first
    holder.terminate()
    until(lambda: first in map(tick_of, sessions(client, "patient", "completed")))


def test_a_token_reaches_only_the_schedules_of_its_sessions(tmp_path: Path) -> None:
    with make_cluster(tmp_path / "cluster", secure=True) as cluster:
        cluster.deploy(FILE)

        def connect(name: str, *flags: str) -> rekindle.Client:
            cluster.cli("cluster", "token", "create", name, name, *flags)
            return cluster.client(token_file=cluster.directory / name, tls_dir=cluster.directory / "tls/client")

        operate = ("--permission", "operate")
        with (
            connect("full", *operate) as full,
            connect("ada", *operate, "--sessions", "digests:ada-") as ada,
            connect("narrow", *operate, "--apps", "digests.parent") as narrow,
            connect("foreign", *operate, "--apps", "shop") as foreign,
            connect("reader", "--permission", "read") as reader,
            connect("blind", *operate, "--no-values") as blind,
        ):
            full.schedules.set("digests.tick", "bob-daily", LEAP_DAY, input="secret", labels={"tenant": "secret"}, key="secret")
            ada.schedules.set("digests.tick", "ada-daily", LEAP_DAY)
            narrow.schedules.set("digests.parent", "family", LEAP_DAY)
            visible = [[it.name for it in client.schedules.list()] for client in (ada, narrow, foreign)]
            assert visible == [["ada-daily"], ["family"], []]
            for client in (ada, narrow, foreign, reader):
                with pytest.raises(rekindle.Forbidden):
                    client.schedules.set("digests.parent", "bob-daily", LEAP_DAY)
                for call in (client.schedules.pause, client.schedules.trigger, client.schedules.delete):
                    for name in ("bob-daily", "leap"):
                        with pytest.raises(rekindle.Forbidden):
                            call("digests", name)
            assert ada.schedules.get("digests", "bob-daily") is None
            assert ada.schedules.delete("digests", "ada-daily")

            assert "secret" in repr(info(reader, "bob-daily")) and "secret" not in repr(info(blind, "bob-daily"))
            with pytest.raises(rekindle.Forbidden):
                list(blind.schedules.list(labels={"tenant": "secret"}))

            # The session has the scope of the schedule's creator, which does not cover its child.
            session = full.session(full.schedules.trigger("digests", "family"))
            with pytest.raises(rekindle.SessionError, match="digests.tick"):
                session.result(TIMEOUT, or_paused=True)


def test_an_erasure_deletes_the_schedules_with_its_labels(tmp_path: Path) -> None:
    cli("cluster", "key", "create", key := tmp_path / "key")
    with make_cluster(tmp_path / "cluster", key) as cluster, cluster.client() as client:
        cluster.deploy(FILE)
        for name, cron in (("ada", EVERY_SECOND), ("bob", LEAP_DAY), ("eve", LEAP_DAY)):
            labels = {"tenant": f"<label of {name}>"}
            client.schedules.set("digests.tick", name, cron, input=f"<input of {name}>", labels=labels, key=f"<queue of {name}>")
        until(lambda: sessions(client, "ada", "completed"))
        assert set(found(cluster, "eve", key)) == {"input", "label", "queue"} and not found(cluster, "eve")

        assert client.erase(labels={"tenant": "<label of eve>"}, dry_run=True).schedules == ["digests/eve"]
        for name in ("ada", "eve"):
            receipt = client.erase(labels={"tenant": f"<label of {name}>"}, terminate=True)
            # The termination may interrupt a step of Ada's latest tick.
            warnings = [it for it in receipt.warnings if "orphaned steps of 1 session (digests:ada:" not in it]
            assert (receipt.schedules, receipt.confirmed, warnings) == ([f"digests/{name}"], True, [])
            assert not [place for place in receipt.out_of_reach if "schedule" in place]
            assert not found(cluster, name, key)
        assert not sessions(client, "ada")
        cluster.restart_node(1)
        assert [(it.name, it.input) for it in client.schedules.list()] == [("bob", "<input of bob>"), ("leap", None)]


@pytest.mark.slow
def test_a_restore_pauses_the_schedules_and_an_erasure_is_repeated(tmp_path: Path) -> None:
    with make_cluster(tmp_path / "old") as old, old.client() as client:
        old.deploy(FILE)
        for name in ("ada", "bob", "eve"):
            client.schedules.set("digests.tick", name, LEAP_DAY, input=name, labels={"tenant": name})
        client.schedules.pause("digests", "bob")
        old.cli("cluster", "snapshot", "save", tmp_path / "backup")
        old.cli("session", "erase", "--label", "tenant=eve", "--receipt", tmp_path / "receipt")
    assert json.loads((tmp_path / "receipt").read_text())["schedules"] == ["digests/eve"]
    with make_cluster(tmp_path / "new", snapshot=tmp_path / "backup") as new, new.client() as client:
        assert [it.paused for it in client.schedules.list()] == [True] * 4
        new.cli("session", "erase", "--from", tmp_path / "receipt")
        commands = re.findall(r"rekindle (schedule resume .*)", new.restore_output)
        assert commands == ["schedule resume digests --restored", "schedule resume digests leap"]
        new.cli(*commands[0].split())
        assert [(it.input, it.paused) for it in client.schedules.list()] == [("ada", False), ("bob", True), (None, True)]


@pytest.mark.slow
def test_no_tick_is_lost_or_repeated_when_leaders_are_killed(tmp_path: Path) -> None:
    """A repeated tick would find its session, so the app keeps none. Its steps note their ticks and idempotency keys instead."""
    (tmp_path / "code").mkdir()
    (file := tmp_path / "code" / "app.py").write_text(
        "import rekindle\n"
        "app = rekindle.App('ledger', keep='1ms')\n"
        "@rekindle.step(idempotent=True)\n"
        "def note(path, tick):\n"
        "    with open(path, 'a') as file:\n"
        "        file.write(f'{tick:.0f} {rekindle.idempotency_key()}\\n')\n"
        "@app.workflow\n"
        "async def run(ctx, path):\n"
        "    await note(path, ctx.scheduled_at.timestamp())\n"
    )
    ledgers = [tmp_path / f"ledger-{number}" for number in range(5)]

    def runs(ledger: Path) -> list[int]:
        lines = set(ledger.read_text().splitlines()) if ledger.exists() else ()
        return sorted(int(line.split()[0]) for line in lines)

    def await_ticks() -> None:
        now = datetime.now(timezone.utc).timestamp()
        until(lambda: all(max(runs(ledger), default=0) > now for ledger in ledgers))

    with make_cluster(tmp_path / "cluster", nodes=3) as cluster, cluster.client() as client:
        cluster.deploy(file)
        firsts = [client.schedules.set("ledger", it.name, EVERY_SECOND, input=str(it), overlap="allow").next for it in ledgers]
        for _ in range(3):
            await_ticks()
            cluster.kill(leader := cluster.leader())
            await_ticks()
            cluster.start_node(leader)
        for ledger in ledgers:
            client.schedules.pause("ledger", ledger.name)
        until(lambda: not list(client.list(status=["queued", "running", "waiting", "paused"])))
    for ledger, first in zip(ledgers, firsts, strict=True):
        ticks = runs(ledger)
        assert first and ticks[0] <= first.timestamp() and ticks == list(range(ticks[0], ticks[-1] + 1))
