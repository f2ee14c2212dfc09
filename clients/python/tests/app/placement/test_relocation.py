"""`session restart`, `session move` and `session watch --all` for app sessions."""

import json
import subprocess

import pytest
from helpers import APPS
from helpers.hosts import Hosts

from tools.cluster import TIMEOUT, until

pytestmark = pytest.mark.slow

APP = APPS / "spread" / "tally.py"


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    with Hosts(tmp_path_factory.mktemp("hosts")) as hosts:
        hosts.add("a")
        hosts.add("b")
        for name, spread in [("tally", False), ("spread", True)]:
            file = hosts.directory / name / "tally.py"
            file.parent.mkdir()
            file.write_text(APP.read_text().replace('"tally"', f'"{name}"').replace("spread=False", f"{spread=}"))
            hosts.deploy(file)
        yield hosts


def call(hosts, command, status=0):
    process = hosts.cli(*command.split(), "-o", "json", status=status)
    return json.loads(process.stdout or process.stderr)


def events(hosts, command, last):
    """The events that a watch prints, up to the first one with this name."""
    arguments = [hosts.binary, *command.split(), "-o", "json"]
    with subprocess.Popen(arguments, env=hosts.environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            seen = []
            while not seen or seen[-1]["event"] != last:
                seen.append(json.loads(process.stdout.readline()))
            return seen
        finally:
            process.kill()


def other(agent):
    return {"a": "b", "b": "a"}[agent]


class Tally:
    def __init__(self, hosts, app, directory):
        self.hosts, self.id, self.directory = hosts, directory.name, directory
        call(hosts, f"session start --app {app} --session {self.id} --input {json.dumps(str(directory))}")
        self.advance()

    def lines(self, name):
        file = self.directory / name
        return file.read_text().splitlines() if file.exists() else []

    def advance(self):
        before = len(self.lines("recorded"))
        until(lambda: len(self.lines("recorded")) > before)

    def starts(self, role, count=1):
        """Waits until the role has started so many times, and returns the agent and the process of each start."""
        until(lambda: len(self.lines(f"starts.{role}")) >= count)
        return [line.split() for line in self.lines(f"starts.{role}")]

    def finish(self):
        """Checks that nothing was rolled back, and that each step has run once."""
        self.advance()
        (self.directory / "stop").touch()
        session = call(self.hosts, f"session result {self.id} --timeout {TIMEOUT}s")
        assert [str(item) for item in session["result"]] == self.lines("recorded")
        assert session["recoveries"] == session["rollbacks"] == []


def test_a_restart_gives_one_role_a_new_process(hosts, tmp_path):
    tally = Tally(hosts, "tally", tmp_path)
    generation = call(hosts, f"session show {tally.id}")["generation"]
    reply = call(hosts, f"session restart {tally.id} --role source --generation {generation}")
    assert reply == {"session": tally.id, "role": "source", "restarted": True}
    tally.starts("source", 2)
    tally.advance()
    assert len(tally.starts("sink")) == 1
    call(hosts, f"session restart {tally.id} --role sink")
    tally.starts("sink", 2)
    tally.finish()
    for role in ["source", "sink"]:
        (agent, process), (new_agent, new_process) = tally.starts(role)
        assert agent == new_agent and process != new_process


def test_a_session_moves_with_all_its_roles_and_a_watch_reports_it(hosts, tmp_path):
    revision = call(hosts, "session list")["revision"]
    tally = Tally(hosts, "tally", tmp_path)
    home = tally.starts("source")[0][0]
    reply = call(hosts, f"session move {tally.id} --role sink")
    assert reply == {"session": tally.id, "role": "sink", "moves": True}
    tally.starts("source", 2)
    tally.starts("sink", 2)
    assert call(hosts, f"session move {tally.id} --role source --to {home}")["to"] == home
    tally.starts("source", 3)
    tally.starts("sink", 3)
    tally.finish()
    agents = [home, other(home), home]
    assert [[agent for agent, _ in tally.starts(role)] for role in ["source", "sink"]] == [agents, agents]

    seen = events(hosts, f"session watch --prefix {tally.id} --after {revision}", "ended")
    assert [event.get("agent", event["event"]) for event in seen] == ["started", *agents, "ended"]
    assert {(event["session"], event["app"]) for event in seen} == {(tally.id, "tally")}
    assert seen[-1]["outcome"] == "completed"
    assert events(hosts, f"session watch --all --after {seen[-2]['revision']}", "ended") == seen[-1:]


def test_one_role_of_a_spread_session_moves(hosts, tmp_path):
    tally = Tally(hosts, "spread", tmp_path)
    home = tally.starts("source")[0][0]
    assert tally.starts("sink")[0][0] == other(home)
    call(hosts, f"session move {tally.id} --role sink --to {home}")
    tally.starts("sink", 2)
    tally.finish()
    assert [tally.starts(role)[-1][0] for role in ["source", "sink"]] == [home, home]


def test_a_paused_session_moves_when_it_resumes(hosts, tmp_path):
    revision = call(hosts, "session list")["revision"]
    tally = Tally(hosts, "tally", tmp_path)
    away = other(tally.starts("source")[0][0])
    call(hosts, f"session pause {tally.id} --reason maintenance")
    until(lambda: call(hosts, f"session show {tally.id}")["status"] == "paused")
    printed = hosts.cli("session", "move", tally.id, "--role", "sink", "--to", away).stdout
    assert f"starts on agent {away} when the session continues; it is paused" in printed
    call(hosts, f"session resume {tally.id}")
    tally.finish()
    assert tally.starts("source")[-1][0] == away
    paused, _ = events(hosts, f"recovery watch --prefix {tally.id} --after {revision}", "continued")
    assert (paused["event"], paused["reason"]) == ("paused", "maintenance")


def test_bad_requests_are_refused_and_change_nothing(hosts, tmp_path):
    def refusal(command):
        return call(hosts, f"session {command}", status=1)

    tally = Tally(hosts, "tally", tmp_path)
    away = other(tally.starts("source")[0][0])
    assert refusal("restart nothing --role sink")["reason"] == "UNKNOWN_SESSION"
    assert "its roles are source, sink" in refusal(f"restart {tally.id} --role drain")["error"]
    assert "no such agent" in refusal(f"move {tally.id} --role sink --to c")["error"]
    assert refusal(f"move {tally.id} --role sink --generation 1")["reason"] == "STALE_GENERATION"
    hosts.cli("agent", "cordon", away)
    try:
        assert "takes no new sessions" in refusal(f"move {tally.id} --role sink --to {away}")["error"]
        assert refusal(f"move {tally.id} --role sink")["reason"] == "NOWHERE_ELSE"
    finally:
        hosts.cli("agent", "uncordon", away)
    tally.finish()
    assert len(tally.starts("source")) == len(tally.starts("sink")) == 1
    for command in ["restart", "move"]:
        assert refusal(f"{command} {tally.id} --role sink")["reason"] == "SESSION_ENDED"
