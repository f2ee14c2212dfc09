"""Schedules that do not tick when their authors expect it."""

from pathlib import Path

from tools.cluster import Cluster, until

APP = """
import rekindle

app = rekindle.App({name!r})
for name, cron in {schedules!r}.items():
    app.schedule(cron, name=name)

@app.workflow
async def report(ctx):
    await ctx.signal("done")
"""


def deploy(cluster: Cluster, directory: Path, name: str, **schedules: str) -> str:
    (directory / "app.py").write_text(APP.format(name=name, schedules=schedules))
    return cluster.cli("deploy", directory / "app.py").stderr


def test_a_schedule_names_the_session_that_blocks_it(cluster: Cluster, tmp_path: Path) -> None:
    deploy(cluster, tmp_path, "blocked", leap="0 0 29 2 *")
    session = cluster.json("schedule", "trigger", "blocked")["session"]
    assert "blocked by" not in cluster.cli("schedule", "list", "blocked").stdout
    cluster.cli("session", "pause", session)
    blocker = until(lambda: cluster.json("schedule", "list", "blocked")["schedules"][0]["blocked_by"])
    assert (blocker["id"], blocker["status"]) == (session, "paused")
    assert f"blocked by paused session {session}" in cluster.cli("schedule", "list", "blocked").stdout
    cluster.cli("session", "terminate", session)
    assert cluster.json("schedule", "list", "blocked")["schedules"][0]["blocked_by"] is None

    deploy(cluster, tmp_path, "blocked", often="* * * * * *")
    until(lambda: "blocked by waiting session blocked:often:" in cluster.cli("app", "list").stdout)
    cluster.cli("app", "delete", "blocked")


def test_a_backfill_finds_the_ticks_of_an_unnamed_schedule_that_has_moved(cluster: Cluster, tmp_path: Path) -> None:
    def declare(*inputs: str) -> None:
        schedules = "".join(f"app.schedule('0 0 29 2 *', input={input!r})\n" for input in inputs)
        (tmp_path / "app.py").write_text(f"import rekindle\napp = rekindle.App('moved')\n{schedules}@app.workflow\nasync def job(ctx, name): pass\n")
        cluster.cli("deploy", tmp_path / "app.py")

    def backfill(schedule: str) -> tuple[list[str], list[str]]:
        ids = cluster.json("schedule", "backfill", "moved", schedule, "--from", "2024-01-01", "--to", "2024-12-31")
        return ids["started"], ids["existing"]

    declare("dun")
    dun, _ = backfill("schedule-1")
    assert dun == ["moved:schedule-1:2024-02-29T00:00:00Z"]
    declare("tidy", "dun")
    tidy, _ = backfill("schedule-1")
    assert (len(tidy), backfill("schedule-2")) == (1, ([], dun))
    declare("dun")
    assert backfill("schedule-1") == ([], dun)
    declare("tidy", "dun")
    assert (backfill("schedule-1"), backfill("schedule-2")) == (([], tidy), ([], dun))
    cluster.cli("app", "delete", "moved")


def test_days_that_differ_from_vixie_cron_get_a_warning(cluster: Cluster, tmp_path: Path) -> None:
    differing = {"either": "0 0 */2 * 1", "seconds": "0 0 0 1 * */2"}
    same = {"both": "0 0 */2 * +1", "stepped": "0 0 1 * +*/2", "range": "0 0 1-31/2 * 1", "odd": "0 0 */2 * *"}
    warnings = deploy(cluster, tmp_path, "vixie", **differing, **same, named="@daily")
    assert [line.split("`")[1] for line in warnings.splitlines() if "Vixie" in line] == list(differing)

    def days(schedule: str) -> list[int]:
        period = ["--from", "2024-01-01", "--to", "2024-01-15", "--dry-run"]
        return [
            int(tick[-12:-10]) for tick in cluster.json("schedule", "backfill", "vixie", schedule, *period)["started"]
        ]

    assert days("either") == days("range") == [1, 3, 5, 7, 8, 9, 11, 13, 15]
    assert days("both") == [1, 15]
    cluster.cli("app", "delete", "vixie")
