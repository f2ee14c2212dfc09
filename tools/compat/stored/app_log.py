"""Records the log, snapshots, history records and archive segments of a release's node that runs every app command.

The node starts on the directory of `deployment_directories`, so the log begins with sessions that it has to import.
`statemachine/tests/it/compatibility/releases.rs` describes the files, and replays them with the current state machine.
"""

import gzip
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

from tools.cluster import TIMEOUT, ClusterError, until

from ..scratch import LONG_LEASE, LOWEST_SERVED_LEVEL, Scratch, scratch
from . import (
    app_sessions,
    data_directories,
    deployment_directories,
    ledger_sessions,
    node_files,
    plan_sessions,
    repair_sessions,
    services,
    sessions,
    stop_sessions,
    tenant_sessions,
    workflow_sessions,
)

DIRECTORY = Path(__file__).parents[3] / "statemachine/tests/formats/releases"
# Raft's own entries have no command.
_MAX_GAP = 3
# So many cancellations at once share entries.
_BULK_SESSIONS = 12
_TRACE = {"TRACEPARENT": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "TRACESTATE": "vendor=1"}


class _Recorder:
    """Runs the node, and collects the files of the record."""

    def __init__(self, cluster: Scratch, *flags: str) -> None:
        self.web = cluster.ports.reserve()
        self._cluster = cluster
        self._files: dict[str, bytes] = {}
        self._start_node(flags)

    def restart_node(self, *flags: str) -> None:
        self._stop_node()
        self._start_node(flags)

    def snapshot(self) -> None:
        index, history, snapshot = node_files.backup(self._cluster)
        self._files[f"{index}.snapshot"] = snapshot
        self._files[f"{index}.history"] = _pairs(history)

    def finish(self) -> dict[str, bytes]:
        self._stop_node()
        log = node_files.log(self._cluster.directory / "logs") | node_files.log(self._cluster.directory / "node")
        if gaps := [pair for pair in pairwise([0, *sorted(log)]) if pair[1] - pair[0] > _MAX_GAP]:
            raise ClusterError(f"the write-ahead logs lack the entries between {gaps}")
        entries = {index.to_bytes(8, "big"): entry for index, entry in log.items()}
        paths = self._cluster.directory.glob("blobs/**/archive-*/*")
        segments = {path.name.encode(): gzip.decompress(path.read_bytes()) for path in paths}
        return self._files | {"entries": _pairs(entries), "segments": _pairs(segments)}

    def _start_node(self, flags: tuple[str, ...]) -> None:
        self._node = self._cluster.add_node("--web", self.web, LONG_LEASE, *flags)

    def _stop_node(self) -> None:
        self._node.kill()
        self._node.wait()


def write(commit: str, binary: Path) -> None:
    """Has the binary of a release produce its files."""
    with _stored_cluster(binary) as cluster:
        app_sessions.prepare(cluster)
        workflow_sessions.prepare(cluster)
        cluster.query("cluster", "secret", "secret")
        cluster.environment.update(REKINDLE_SECRET_FILE="secret", COMPAT_SECRET="not a real key")
        recorder = _Recorder(cluster, f"--highest-level={LOWEST_SERVED_LEVEL}")
        for agent in ("east", "west"):
            cluster.add_agent(agent, workflow_sessions.blob_store(cluster))
        _upgrade(cluster, recorder)
        _imports(cluster, recorder)
        plan_sessions.run(cluster, recorder.snapshot)
        _services(cluster, recorder)
        _annex(cluster)
        _workflows(cluster, recorder)
        _attached(cluster, recorder, ledger_sessions.python(commit))
        _stops(cluster, recorder)
        _repairs(cluster, recorder)
        _tenants(cluster, recorder)
        _protocols(cluster, recorder.snapshot)
        recorder.restart_node("--archive-after=1s")
        node_files.wait_until_archived(cluster)
        cluster.query("session", "fork", "finished", "--as=archived-fork", "--step=reserve")
        cluster.query("session", "delete", "app-paused")
        recorder.snapshot()
        files = recorder.finish()
    directory = DIRECTORY / commit
    directory.mkdir(parents=True)
    for name, content in files.items():
        (directory / name).write_bytes(content)


@contextmanager
def _stored_cluster(binary: Path) -> Iterator[Scratch]:
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        deployment_directories.unpack(cluster)
        with node_files.keep_logs(cluster.directory / "node", cluster.directory / "logs"):
            yield cluster


def _require(expectations: dict[str, bool]) -> None:
    if broken := [text for text, holds in expectations.items() if not holds]:
        raise ClusterError(f"expected: {broken}")


def _upgrade(cluster: Scratch, recorder: _Recorder) -> None:
    """Takes a finished and an unfinished session from the previous release's level to the highest."""
    sessions.deploy(cluster, "fleet/fleet.py")
    sessions.start(cluster, "fleet", "early-finished", "--wait")
    sessions.start(cluster, "fleet", "early-delayed", "--delay=1h")
    recorder.snapshot()
    recorder.restart_node("--raise-after=1s", "--offload-after=1s")
    until(lambda: cluster.query("cluster", "level")[0]["level"] > LOWEST_SERVED_LEVEL, "a higher level")


def _imports(cluster: Scratch, recorder: _Recorder) -> None:
    """Takes a snapshot of sessions that have only their imported checkpoints."""
    gate = cluster.directory / cluster.write("gate", "")
    deployment_directories.import_sessions(cluster)
    recorder.snapshot()

    gate.unlink()
    _require(deployment_directories.complete(cluster))
    cluster.query("session", "cancel", "unwanted")
    for session in ("unwanted", "done"):
        cluster.query("session", "delete", session)


def _services(cluster: Scratch, recorder: _Recorder) -> None:
    """Takes a snapshot of a session that is bound to two services, and has killed the worker of one."""
    cluster.query("cluster", "token", "create", "crew", "serving-token", "--serve=crew")
    sessions.copy_workload(cluster, "front-desk")
    usual = cluster.environment
    cluster.environment = usual | services.sdk_environment()
    worker = ("worker", "front-desk/crew.py")
    coding = ("coding", *worker, "--version=coding", "--role=coder", "--max-steps=2")
    cluster.spawn("planning", *worker, "--version=planning", "--role=planner", "--role=librarian")
    services.wait_for_worker(cluster, "planning")
    doomed = cluster.spawn(*coding)
    services.wait_for_worker(cluster, "coding")
    sessions.start(cluster, "crew", "crew")
    doomed.wait(TIMEOUT)
    cluster.spawn(*coding)
    sessions.wait_for_question(cluster, "crew")
    recorder.snapshot()

    sessions.approve(cluster, "crew")
    sessions.wait_for_status(cluster, "crew", "completed")
    for service in ("planning", "coding"):
        cluster.stop(service)
    cluster.environment = usual


def _annex(cluster: Scratch) -> None:
    """Uses the rarer settings and commands, with a trace context and a token that is limited to one app."""
    cluster.query("cluster", "token", "create", "annex", "token", "--permission=operate", "--apps=annex")
    usual = cluster.environment
    cluster.environment = usual | _TRACE | {"REKINDLE_TOKEN_FILE": "token"}
    del cluster.environment["REKINDLE_SECRET_FILE"]
    workflow_sessions.deploy(cluster, "annex")
    for action in ("pause", "resume", "trigger", "pause"):
        cluster.query("schedule", action, "annex")
    sessions.start(cluster, "annex.tick", "reused", "--wait")
    sessions.start(cluster, "annex.tick", "reused", "--wait", "--reuse=finished")
    sessions.start(cluster, "annex", "prompted", "--key=ada", "--priority=3")
    sessions.wait_for_question(cluster, "prompted")
    cluster.query("session", "snapshot", "prompted", "prompted.json")
    sessions.start(cluster, "annex", "prompted-copy", "--from=prompted.json")
    sessions.start(cluster, "annex.failing", "failing")
    sessions.wait_for_status(cluster, "failing", "paused")
    cluster.query("session", "resume", "failing", "--rollback")
    sessions.wait_for_status(cluster, "failing", "paused")
    sessions.start(cluster, "annex.parent", "parent")
    sessions.wait_for_status(cluster, "parent", "waiting")
    cluster.environment = usual

    # Otherwise only `run` and `dev` set the last two keys.
    manifest = {"name": "built", "command": ["true"], "workflows": {"idle": {}}, "build": "1", "env_files": ["/.env"]}
    executable = cluster.directory / "built/app"
    executable.parent.mkdir()
    executable.write_text(f"#!/bin/sh\necho '{json.dumps(manifest)}' > \"$3\"\n")
    executable.chmod(0o755)
    cluster.query("deploy", "built/app")


def _workflows(cluster: Scratch, recorder: _Recorder) -> None:
    """Takes snapshots during rollbacks, with held permits, with pending relocations and with a terminated step that still runs."""
    hold = cluster.directory / cluster.write("hold", "")
    workflow_sessions.deploy(cluster, "desk")
    workflow_sessions.create(cluster, recorder.web)
    for label in ("first", "second"):
        sessions.start(cluster, "desk.basket", "debounced", "--debounce=1h", "--key=ada", f"--label=start={label}")
    sessions.start(cluster, "desk.saga", "signalled", "--signal=unread=1")
    cluster.query("session", "snapshot", "rewound", "rewound.json")
    sessions.start(cluster, "desk.booking", "rewound-copy", "--from=rewound.json")
    recorder.snapshot()

    cluster.query("session", "move", "waiting", "--role=booking", "--to=east")
    cluster.query("session", "restart", "before-rollback", "--role=planner")
    cluster.query("session", "request", "set", "add", "50")
    cluster.query("session", "terminate", "permit-held")
    recorder.snapshot()

    hold.unlink()
    cluster.query("session", "cancel", "parent")
    cluster.query("session", "terminate", "failing")
    for session in ("waiting", "fork", "before-rollback", "during-rollback", "lambda-rollback", "at-checkpoint"):
        sessions.approve(cluster, session)
        sessions.wait_for_status(cluster, session, "completed")
    for session in ("permit-awaited", "key-queued"):
        sessions.wait_for_status(cluster, session, "completed")


def _attached(cluster: Scratch, recorder: _Recorder, ends: dict[str, ledger_sessions.End]) -> None:
    """Takes a snapshot with ledgers, grants and two versions, and then undoes the newer version, whose session moves to the older."""
    hold = cluster.directory / cluster.write("hold", "")
    cluster.query("cluster", "token", "create", "billing", "worker-token", "--worker=billing", "--role=draws")
    services.serve(cluster, "v1")
    ledger_sessions.create(cluster, ends)
    services.run(cluster, "run", "abandoned")
    services.serve(cluster, "v2")
    sessions.start(cluster, "billing.portable", "portable")
    sessions.wait_for_question(cluster, "portable")
    recorder.snapshot()

    hold.unlink()
    ledger_sessions.resume(cluster, ends, recorder.web)
    for session, end in ends.items():
        sessions.wait_for_status(cluster, session, end.status)
    # Sessions move back only to a version that has returned.
    services.stop(cluster, "v1")
    services.serve(cluster, "v1")
    services.stop(cluster, "v2")
    sessions.approve(cluster, "portable")
    sessions.wait_for_status(cluster, "portable", "completed")
    services.stop(cluster, "v1")


def _stops(cluster: Scratch, recorder: _Recorder) -> None:
    """Takes a snapshot during a cleanup, with an abandoned step and a supplied result."""
    workflow_sessions.deploy(cluster, stop_sessions.APP)
    stop_sessions.create(cluster)
    cluster.query("session", "snapshot", "stays.supplied", "supplied.json")
    sessions.start(cluster, "stays.supplied", "supplied-copy", "--from=supplied.json")
    recorder.snapshot()
    _require(stop_sessions.complete(cluster))


def _repairs(cluster: Scratch, recorder: _Recorder) -> None:
    """Takes a snapshot with the sessions of level 10, restricted tokens, and an unnamed schedule that has changed its position."""
    cluster.query("cluster", "token", "create", "support", "support-token", "--no-values", "--expires-in=1h")
    repair_sessions.create(cluster)
    cluster.query("session", "snapshot", "tours.timed", "timed.json")
    sessions.start(cluster, "tours.timed", "timed-copy", "--from=timed.json")
    for name in ("Ada", "Bob"):
        schedule = f'\n    return name\n\n\napp.schedule("0 3 29 2 *", workflow=erased, input="{name}")\n'
        workflow_sessions.deploy_edited(cluster, "tours", "\n    return name\n", schedule)
        cluster.query("schedule", "pause", "tours", "schedule-1")
    recorder.snapshot()
    _require(repair_sessions.complete(cluster, recorder.web))


def _tenants(cluster: Scratch, recorder: _Recorder) -> None:
    """Takes a snapshot with the sessions and settings of level 12, rolls the canary back, and cancels many sessions at once."""
    hold = cluster.directory / cluster.write("hold", "")
    tenant_sessions.create(cluster)
    cluster.query("session", "checkpoint", "tenants.tabled")
    recorder.snapshot()

    hold.unlink()
    _require(tenant_sessions.complete(cluster))
    cluster.query("app", "release", "tenants", "1")
    cluster.query("app", "limit", "tenants", "tenant", "--key=ada")
    cluster.query("schedule", "delete", "tenants", "digest-ada")
    bulk = [f"bulk-{number}" for number in range(_BULK_SESSIONS)]
    for session in bulk:
        sessions.start(cluster, "tenants.metered", session, "--label=tenant=bob")
    for session in bulk:
        sessions.wait_for_question(cluster, session)
    cluster.query("session", "cancel", "--label=tenant=bob")
    for session in bulk:
        sessions.wait_for_status(cluster, session, "cancelled")


def _protocols(cluster: Scratch, snapshot: Callable[[], None]) -> None:
    """Runs the commands that exist since level 5."""
    cluster.write("hold", "")
    app_sessions.create(cluster)
    cluster.query("session", "snapshot", "app-waiting", "saved.json")
    sessions.start(cluster, "orders", "app-restored", "--from=saved.json")
    cluster.query("session", "start", "--app=orders", "--session=app-delayed", "--delay=1h", "--label=tier=gold")
    cluster.query("session", "start", "--app=orders", "--session=app-late", "--input={}", "--session-timeout=2s")
    sessions.wait_for_status(cluster, "app-late", "timed_out")
    cluster.query("deploy", "fleet/fleet.py")
    cluster.query("session", "start", "--app=fleet", "--session=fleet", "--size=member=2", '--input="lead"')
    until(lambda: sessions.outputs(cluster, "fleet"), "the fleet's first round")
    snapshot()

    cluster.query("session", "resize", "fleet", "member=3")
    until(lambda: 3 in sessions.outputs(cluster, "fleet"), "a round with three members")
    # A delegation changes its stage only while its agent is draining or its session has lost its home.
    shown = sessions.show(cluster, "fleet")
    cluster.query("agent", "drain", "west" if shown["agent"] == "east" else "east")
    (cluster.directory / "hold").unlink()
    sessions.wait_for_status(cluster, "fleet", "completed")
    cluster.query("session", "cancel", "app-parent")
    cluster.query("session", "terminate", "app-restored")
    cluster.query("session", "resume", "app-paused")
    cluster.query("session", "delete", "app-completed")
    cluster.query("session", "signal", "app-paused", "--role=clerk", "approve")
    sessions.wait_for_status(cluster, "app-parent", "cancelled")
    sessions.wait_for_status(cluster, "app-paused", "completed")

    source = cluster.directory / "fleet/fleet.py"
    source.write_text(source.read_text().replace('keep="36500d"', 'keep="1s"') + '\napp.schedule("* * * * * *")\n')
    cluster.query("deploy", "fleet/fleet.py")
    ticks = until(lambda: _scheduled(cluster), "a scheduled session")
    cluster.query("app", "delete", "fleet")
    until(lambda: ticks and not _scheduled(cluster), "the scheduled sessions to expire")
    snapshot()


def _scheduled(cluster: Scratch) -> list[Any]:
    listed = cluster.query("session", "list", "--app=fleet")[0]["sessions"]
    return [session for session in listed if "schedule" in session.get("labels", {})]


def _pairs(pairs: dict[bytes, bytes]) -> bytes:
    return b"".join(len(part).to_bytes(4, "big") + part for pair in sorted(pairs.items()) for part in pair)
