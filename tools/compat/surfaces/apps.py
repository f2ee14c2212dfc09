"""What apps show to programs on a live cluster: the CLI's JSON and exit statuses, the HTTP API, metrics and worker frames."""

import json
import re
import shlex
import shutil
import sys
from pathlib import Path

from tools.cluster import until

from ..scratch import LONG_LEASE, WORKLOAD, Scratch, http, scratch
from .behaviour import Tour, json_facts, metric_facts
from .openapi import document_facts

# Whether a worker receives these depends on timing.
_RACING_FRAMES = {"credit", "due", "unreserve"}


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """Takes sessions of an app through their lives, once with the CLI and once over HTTP."""
    with scratch(binary) as cluster:
        tour = _ProtocolTour(cluster)
        tour.deploy("orders", "frames.py", "orders/orders.scr")
        tour.command_line()
        tour.http_api()
        return tour.finish()


class AppTour(Tour):
    """A tour of an executable app, which also collects the facts of the HTTP API and of worker frames."""

    def __init__(self, cluster: Scratch) -> None:
        super().__init__(cluster)
        self.web = cluster.ports.reserve()

    def call(self, method: str, route: str, body: object = None, label: str = "") -> None:
        """Sends a request to the HTTP API, and notes the status and the shape of the reply."""
        status, text = http(self.web, f"/api/v1{route}", method, body)
        name = f"{method} {route} ({label})" if label else f"{method} {route}"
        self.facts.add(f"http `{name}`: {status}")
        if text.startswith("{"):
            reply = json.loads(text)
            self.facts.update(json_facts(f"http `{name}` ", reply))
            if status >= 400:
                self.facts.add(f"http `{name}` error: {reply['code']}")
        for event, data in re.findall(r"^event: (\w+)\n(?:id: .*\n)?data: (.*)", text, re.MULTILINE):
            self.facts.update(json_facts(f"http `{name}` event `{event}` ", json.loads(data)))

    def start_cluster(self) -> None:
        """Starts a node and an agent."""
        self.cluster.add_node("--metrics", self.metrics["node"], "--web", self.web, LONG_LEASE)
        self.cluster.add_agent("west", "--metrics", self.metrics["agent"])

    def deploy(self, name: str, script: str, *files: str) -> None:
        """Starts a node and an agent, and deploys a script of the workload with further files of it."""
        app = self.cluster.directory / "app"
        app.mkdir()
        for file in files:
            shutil.copy(WORKLOAD / file, app)
        command = shlex.join([sys.executable, str(WORKLOAD / "raw-frames" / script)])
        (app / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
        (app / name).chmod(0o755)
        self.start_cluster()
        self.note(f"deploy app/{name}")

    def note_metrics(self, of_node: str, of_agent: str = "") -> None:
        """Notes the metrics of the node and the agent, once they contain these texts."""
        until(lambda: of_node in http(self.metrics["node"], "/metrics")[1], "the node's metrics")
        until(lambda: of_agent in http(self.metrics["agent"], "/metrics")[1], "the agent's metrics")
        for process, address in self.metrics.items():
            self.facts.update(f"metric of {process} {fact}" for fact in metric_facts(http(address, "/metrics")[1]))

    def finish(self) -> set[str]:
        """All facts, with those of the frames that workers have received."""
        for text in (self.cluster.directory / "worker-frames").read_text().splitlines():
            frame = json.loads(text)
            if frame["type"] not in _RACING_FRAMES:
                self.facts.update(json_facts(f"worker frame `{frame['type']}` ", frame))
        return self.facts


class _ProtocolTour(AppTour):
    def wait_for_question(self, session: str) -> None:
        self.wait_until(f"session show {session}", r'(?=.*"review")(?=.*"status":"waiting")')

    def command_line(self) -> None:
        self.note("session start --app orders --session first --label team=a --input", '{"child": true}')
        self.wait_for_question("first")
        for command in (
            "app list",
            "session list --app orders",
            "session show first",
            "session logs first",
            "session output first",
            "session snapshot first first.snapshot",
            "session delete first",
            "session resume first",
            "session pause first",
            "session upgrade first",
        ):
            self.note(command)
        self.note("session resume first", label="paused")
        self.note("session signal first --role clerk no-such-label")
        self.note("session signal first --role clerk approve --question 99")
        self.note("session signal first --role clerk approve")
        self.note("session result first")
        self.note("session watch first")
        self.note("session show first", label="completed")
        self.note("session start --app orders --session copy --from first.snapshot")
        self.note("session resume copy")
        self.wait_for_question("copy")
        self.note("session cancel copy")
        self.note("session result copy", label="cancelled")
        self.note("session delete copy", label="cancelled")
        self.note("session start --app orders --session failing --wait --input", '{"fail": true}')
        self.note("session start --app orders --session delayed --delay 1h")
        self.note("session terminate delayed")
        self.note("session result delayed", label="terminated")
        self.note("session start --app missing")

    def http_api(self) -> None:
        start = {"id": "web", "input": {}, "labels": {"team": "a"}, "timeout_ms": 3_600_000}
        self.call("POST", "/apps/orders/sessions", start)
        self.call("POST", "/apps/orders/sessions", start, label="again")
        self.call("POST", "/apps/missing/sessions", {})
        self.wait_for_question("web")
        self.note_metrics("rekindle_sessions_finished")
        for route in (
            "/apps",
            "/sessions?app=orders&status=waiting&label=team=a&limit=10",
            "/sessions/web",
            "/sessions/web/result?wait_ms=1",
            "/sessions/web/outputs?follow=false",
            "/sessions/web/logs?follow=false",
            "/sessions/missing",
            "/missing",
        ):
            self.call("GET", route)
        self.call("DELETE", "/sessions/web", label="unfinished")
        self.call("POST", "/sessions/web/resume", {}, label="not paused")
        self.call("POST", "/sessions/web/pause", {"reason": "audit"})
        self.call("POST", "/sessions/web/resume", {})
        self.call("POST", "/sessions/web/signal", {"role": "clerk", "label": "approve", "question": 99}, label="stale")
        self.call("POST", "/sessions/web/signal", {"role": "clerk", "label": "approve"})
        self.call("GET", "/sessions/web/result?wait_ms=55000")
        self.call("POST", "/sessions/web/cancel", {}, label="finished")
        self.call("DELETE", "/sessions/web")
        self.call("DELETE", "/apps/orders")
        self.note("app delete orders", label="deleted")
        self.facts.update(document_facts(json.loads(http(self.web, "/api/v1/openapi.json")[1])))
