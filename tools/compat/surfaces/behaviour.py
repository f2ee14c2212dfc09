"""What a running cluster shows to programs: JSON keys and types, exit statuses, metrics, HTTP routes and worker lines."""

import json
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tools.cluster import TIMEOUT, until

from ..scratch import LONG_LEASE, WORKLOAD, Scratch, deployment, http, scratch

_TYPES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """Takes a session through its life, a crash included, and runs the commands that apply at each stage."""
    with scratch(binary) as cluster:
        tour = _DeploymentTour(cluster)
        tour.without_a_cluster()
        tour.start_cluster()
        tour.running_session()
        tour.external_role()
        tour.ended_sessions()
        tour.administration()
        tour.local_runs()
        return tour.finish()


def json_facts(path: str, value: object) -> Iterator[str]:
    """The path and type of every part of a value. `null` stands for an absent value, and promises no type."""
    if value is not None:
        yield f"{path}: {_TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from json_facts(f"{path}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from json_facts(f"{path}[]", item)


def metric_facts(text: str) -> Iterator[str]:
    """The type of every metric, and the label names of every series."""
    for line in text.splitlines():
        if declared := re.match(r"# TYPE (\S+) (\S+)", line):
            yield f"{declared[1]}: {declared[2]}"
        elif series := re.match(r"(\w+)\{(.*)}", line):
            yield from (f"{series[1]}: has label {label}" for label in re.findall(r'(\w+)="', series[2]))


class Tour:
    """Runs commands on a cluster, and collects the facts that they show."""

    def __init__(self, cluster: Scratch) -> None:
        self.cluster = cluster
        self.facts: set[str] = set()
        self.metrics = {"node": cluster.ports.reserve(), "agent": cluster.ports.reserve()}

    def note(self, command: str, *more: str, label: str = "") -> list[Any]:
        """Runs a command and notes its exit status and the shape of its JSON. `more` does not appear in the facts."""
        done = self.cluster.run(*command.split(), *more, "-o", "json")
        name = (f"{command} ({label})" if label else command).replace("job/", "")
        self.facts.add(f"exit `{name}`: {done.returncode}")
        lines = [json.loads(line) for line in done.stdout.splitlines()]
        self.facts.update(fact for line in lines for fact in json_facts(f"json `{name}` ", line))
        return lines

    def wait_until(self, command: str, pattern: str) -> None:
        """Repeats a command until its JSON matches the pattern."""
        arguments = [*command.split(), "-o", "json"]
        until(lambda: re.search(pattern, self.cluster.run(*arguments).stdout), f"{pattern} in `{command}`")


class _DeploymentTour(Tour):
    def without_a_cluster(self) -> None:
        self.cluster.write("loop.scr", (WORKLOAD / "loop.scr").read_text())
        (self.cluster.directory / "job").mkdir()
        self.cluster.write("job/loop.toml", deployment())
        self.cluster.write("invalid.scr", "global protocol P(role A, role B) { m() from A to C; }")
        for command in ("check", "graph", "project", "table", "analyze"):
            self.note(f"protocol {command} loop.scr")
        (invalid,) = self.note("protocol check invalid.scr")
        self.note("protocol explain", *re.findall(r'"code": "([^"]+)"', json.dumps(invalid))[:1])
        self.note("protocol table invalid.scr")
        self.note("protocol check missing.scr")
        self.note("protocol codegen job/loop.toml --role A --lang python -d .")
        self.note("no-such-command")
        self.note("session list --timeout 200ms", label="no cluster")
        self.note("health --timeout 200ms", label="no cluster")
        self.note("tls create certificates --host localhost")
        self.note("node config --id 1 --data-dir node --peers 1=127.0.0.1:1")
        self.note("agent config --name west --listen 127.0.0.1:1")
        self.note("cluster secret secret")

    def start_cluster(self) -> None:
        self.cluster.environment["REKINDLE_SECRET_FILE"] = "secret"
        self.node = self.cluster.add_node("--metrics", self.metrics["node"], LONG_LEASE, "--vote-after=1h")
        self.cluster.add_agent("west", "--metrics", self.metrics["agent"], "--label=zone=a")

    def running_session(self) -> None:
        self.note("session start job/loop.toml --session loop")
        self.wait_until("session output loop", '"number":3')
        self.note("session checkpoint loop")
        self.note("session snapshot loop snapshot.json")
        self.facts.update(
            json_facts("snapshot file ", json.loads((self.cluster.directory / "snapshot.json").read_text()))
        )
        hold = self.cluster.directory / self.cluster.write("hold", "")
        self.note("session query loop --role A")
        self.note("session logs loop")
        for command in ("session list", "session show loop", "agent list", "agent show west"):
            self.note(command)
        self.note("session delete loop", label="running")
        self.cluster.write("crash", "")
        self.wait_until("recovery show loop 1", "restarted")
        for command in ("recovery list loop", "recovery show loop 1", "recovery explain loop 1"):
            self.note(command)
        hold.unlink()
        self.note("session restart loop --role B")
        for process, address in self.metrics.items():
            for route in ("/metrics", "/livez", "/readyz"):
                status, text = http(address, route)
                self.facts.add(f"http {process} {route}: {status}")
                self.facts.update(f"metric of {process} {fact}" for fact in metric_facts(text))

    def external_role(self) -> None:
        self.cluster.write("job/external.toml", deployment(command_b='["rekindle", "outside"]'))
        self.note("session start job/external.toml --session external")
        self.wait_until("session show external", "ping")
        self.note("session signal external --role B pong")
        watcher = self.cluster.spawn("watcher", "session", "watch", "external", "-o", "json")
        until(lambda: '"event":' in (self.cluster.directory / "watcher.log").read_text(), "the watcher")
        watcher.send_signal(signal.SIGTERM)
        self.facts.add(f"exit `session watch` (SIGTERM): {watcher.wait(TIMEOUT)}")
        self.note("session cancel external")
        self.note("session watch external", label="cancelled")

    def ended_sessions(self) -> None:
        self.cluster.add_agent("east")
        self.note("session move loop --role B --to east")
        self.cluster.write("finish", "")
        self.note("session watch loop")
        self.note("session show loop", label="completed")
        outputs = self.note("session output loop")
        self.facts.add(f"outputs: {[output.get('payload') for output in outputs]}")
        self.note("session start job/loop.toml --session copy --from snapshot.json")
        self.note("session resume copy")
        self.note("session watch copy")
        self.note("session delete copy")
        self.note("session show missing")
        self.note("session resume loop", label="completed")

    def administration(self) -> None:
        for command in (
            "health",
            "cluster status",
            "cluster members",
            "cluster level",
            "cluster token create reader reader.token --permission read --sessions team/",
            "cluster token list",
            "cluster token revoke reader",
            "cluster snapshot save backup",
            "cluster snapshot verify backup",
            "cluster snapshot restore backup --data-dir restored --at 127.0.0.1:1",
            "debug bundle bundle.tar.gz",
            "agent cordon west",
            "agent uncordon west",
            "agent drain west",
        ):
            self.note(command)
        self.note("agent lost east --force")
        learner = self.cluster.spawn(
            "learner",
            "node",
            "start",
            "--data-dir=learner",
            "--join",
            self.cluster.endpoints[0],
            "--listen",
            self.cluster.ports.reserve(),
        )
        self.wait_until("cluster status", r'"id":2,.*"itself":\{')
        self.note("cluster remove 2")
        self.facts.add(f"exit `node start` (removed): {learner.wait(TIMEOUT)}")
        self.node.terminate()
        self.facts.add(f"exit `node start` (SIGTERM): {self.node.wait(TIMEOUT)}")
        self.start_with_other_peers()

    def start_with_other_peers(self) -> None:
        peers = f"1={self.cluster.endpoints[0]},2={self.cluster.ports.reserve()}"
        self.note("node start --id 1 --data-dir node --peers", peers, label="other peers")

    def local_runs(self) -> None:
        del self.cluster.environment["REKINDLE_SECRET_FILE"]
        self.note("run job/loop.toml --crash A@2")
        self.note("test job/loop.toml --role B --at 2")

    def finish(self) -> set[str]:
        if not (self.cluster.directory / "altered-numbers").exists():
            self.facts.add("numbers in payloads, checkpoints and step results: unchanged")
        for text in (self.cluster.directory / "worker-lines").read_text().splitlines():
            line = json.loads(text)
            # Whether a worker reads this one before its SIGTERM is a race.
            if line["type"] != "stop":
                self.facts.update(json_facts(f"worker line `{line['type']}` ", line))
        return self.facts
