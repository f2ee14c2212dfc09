"""The recovery table of an app: from its file, from a deployment file, and from the cluster."""

from pathlib import Path

import pytest

from tools.cluster import Cluster
from tools.cluster.commands import Commands

TEAM = '''
import os, random, signal
import rekindle

app = rekindle.App("team", protocol=rekindle.Protocol("""
    global protocol Team(role planner, role librarian, role coder) {
      facts(Options) from librarian to planner;
      task(Plan) from planner to coder;
      done(Report) from coder to planner;
    }
"""))

@app.role("planner", deterministic=False)
async def planner(ctx: rekindle.Context) -> str:
    await ctx.send("coder", "task", random.choice((await ctx.receive("librarian")).payload))
    report = (await ctx.receive("coder")).payload
    if ctx.incarnation == 1:
        os.kill(os.getpid(), signal.SIGKILL)  # crash once
    return report

@app.role("librarian")
async def librarian(ctx: rekindle.Context) -> None:
    await ctx.send("planner", "facts", ["rewrite", "patch"])

@app.role("coder")
async def coder(ctx: rekindle.Context) -> None:
    await ctx.send("planner", "done", f"finished the {(await ctx.receive('planner')).payload}")
'''

WORKFLOWS = """
import rekindle

app = rekindle.App("farm", protocol=rekindle.Protocol('''
    global protocol Farm(reliable role source, role worker[N], reliable role sink) {
      item() from source to worker[*];
      par i in worker {
        choice at worker[i] { row() from worker[i] to sink; } or { crash() from worker[i] to sink; }
      }
    }
'''))

async def idle(ctx):
    pass

app.role("source")(idle)
app.role("worker", count=2, deterministic=False)(idle)
app.role("sink")(idle)

@app.workflow
async def report(ctx):
    pass
"""


@pytest.fixture
def commands(tmp_path):
    return Commands(tmp_path)


@pytest.fixture
def team(tmp_path) -> Path:
    path = tmp_path / "app" / "team.py"
    path.parent.mkdir()
    path.write_text(TEAM)
    return path


def rolled_back(table, role):
    return {other for row in table["rows"] if row["role"] == role for other in row["resumes"]}


def restarted(analysis, role):
    return {effect["role"] for entry in analysis["roles"] if entry["role"] == role for effect in entry["restarts"]}


def test_the_planners_failure_rolls_back_the_coder_and_not_the_librarian(commands, team):
    assert [" ".join(line.split()) for line in commands.cli("protocol", "table", team).stdout.splitlines()] == [
        "failure of planner at `receive facts` → rolls back planner (librarian, coder untouched)",
        "failure of planner at `send task` → rolls back planner (librarian, coder untouched)",
        "failure of planner at `receive done` → rolls back planner, coder (librarian untouched)",
        "failure of planner at `end` → rolls back planner, coder (librarian untouched)",
        "failure of librarian → replays alone (planner, coder untouched)",
        "failure of coder → replays alone (planner, librarian untouched)",
    ]
    assert restarted(commands.json("protocol", "analyze", team), "planner") == {"planner", "coder"}
    assert "do not apply" in commands.cli("protocol", "table", team, "--mode", "restart", status=2).stderr


@pytest.mark.parametrize(
    ("setting", "expected"),
    [("", {"planner"}), ('mode = "checkpoint"', {"planner", "coder"}), ('mode = "stateless"', {"planner"})],
)
def test_a_deployment_file_that_runs_as_an_app_has_the_modes_of_that_app(commands, team, setting, expected):
    team.with_suffix(".scr").write_text(team.read_text().split('"""')[1])
    roles = "".join(f'[roles.{role}]\ncommand = ["true"]\n' for role in ("librarian", "coder", "planner"))
    file = team.with_suffix(".toml")
    file.write_text(f'engine = "app"\nprotocol = "team.scr"\n{roles}{setting}\n')
    assert rolled_back(commands.json("protocol", "table", file), "planner") == expected
    assert restarted(commands.json("protocol", "analyze", file), "planner") == expected


def test_families_crash_branches_and_workflows_have_rows(commands, tmp_path):
    (tmp_path / "farm.py").write_text(WORKFLOWS)
    rows = commands.json("protocol", "table", "farm.py")["rows"]
    assert [(row["workflow"], row["role"], set(row["resumes"]), row["stays_down"]) for row in rows] == [
        ("", "source", set(), False),
        ("", "worker", {"worker", "sink"}, True),
        ("", "sink", set(), False),
        ("report", "report", set(), False),
    ]
    analysis = commands.json("protocol", "analyze", "farm.py", "--size", "N=5")
    assert analysis["roles"][5]["rolls_back"] == ["worker[5]", "sink"]
    assert "`Farm`, `report`" in commands.cli("protocol", "table", "farm.py", "--protocol", "x", status=1).stderr


def test_a_new_leader_has_the_table_and_accepts_a_cut_within_it(tmp_path, team):
    with Cluster(tmp_path) as cluster:
        cluster.deploy(team)
        leader = cluster.leader()
        cluster.kill(leader)
        cluster.wait_for(leader % 3 + 1, lambda: cluster.leader() != leader)

        table = cluster.json("protocol", "table", "--app", "team")
        assert table == {**cluster.json("protocol", "table", team), "revision": 1, "stored": True}
        assert rolled_back(table, "planner") == {"planner", "coder"}
        assert not cluster.json("deploy", team)["created"]
        assert "has no revision 2" in cluster.run("protocol", "table", "--app", "team", "--revision", "2").stderr
        with cluster.client() as client:
            assert client.start("team").result().startswith("finished the")
