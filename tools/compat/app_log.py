"""Records the log, snapshots and history records of a release's node that runs every app command.

`statemachine/tests/it/releases.rs` describes the files, and replays them with the current state machine.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from . import app_sessions, stored_bytes
from .cluster import WORKLOAD, Cluster, scratch, wait_for

DIRECTORY = Path(__file__).parents[2] / "statemachine/tests/formats/releases"


def write(commit: str, binary: Path) -> None:
    """Has the binary of a release produce its files."""
    files: dict[str, bytes] = {}
    with scratch(binary) as cluster:
        app_sessions.prepare(cluster)
        node = cluster.start_node()
        cluster.start_agent("east")
        cluster.start_agent("west")
        for _ in _stages(cluster):
            index = cluster.query("cluster", "snapshot", "save", "backup")[0]["index"]
            history, files[f"{index}.snapshot"] = stored_bytes.backup((cluster.directory / "backup").read_bytes())
            files[f"{index}.history"] = _pairs(history)
            (cluster.directory / "backup").unlink()
        node.kill()
        node.wait()
        entries = stored_bytes.log(cluster.directory / "node")
    files["entries"] = _pairs({at.to_bytes(8, "big"): entry for at, entry in entries.items() if at <= index})
    directory = DIRECTORY / commit
    directory.mkdir(parents=True)
    for name, content in files.items():
        (directory / name).write_bytes(content)


def _stages(cluster: Cluster) -> Iterator[None]:
    """Runs the workload, and yields where a snapshot is taken. No session changes meanwhile."""
    cluster.write("hold", "")
    app_sessions.create(cluster)
    cluster.query("session", "snapshot", "app-waiting", "saved.json")
    cluster.query("session", "start", "--app=orders", "--session=app-restored", "--from=saved.json")
    cluster.query("session", "start", "--app=orders", "--session=app-delayed", "--delay=1h", "--label=tier=gold")
    cluster.query("session", "start", "--app=orders", "--session=app-late", "--input={}", "--session-timeout=2s")
    _reaches(cluster, "app-late", "timed_out")
    shutil.copytree(WORKLOAD / "fleet", cluster.directory / "fleet", ignore=shutil.ignore_patterns("__pycache__"))
    cluster.query("deploy", "fleet/fleet.py")
    cluster.query("session", "start", "--app=fleet", "--session=fleet", "--size=member=2", '--input="lead"')
    wait_for("the fleet's first round", lambda: _outputs(cluster, "fleet"))
    yield

    cluster.query("session", "resize", "fleet", "member=3")
    wait_for("a round with three members", lambda: 3 in _outputs(cluster, "fleet"))
    # A delegation changes its stage only while its agent is draining or its session has lost its home.
    shown = _show(cluster, "fleet")
    cluster.query("agent", "drain", "west" if shown["agent"] == "east" else "east")
    (cluster.directory / "hold").unlink()
    _reaches(cluster, "fleet", "completed")
    cluster.query("session", "cancel", "app-parent")
    cluster.query("session", "terminate", "app-restored")
    cluster.query("session", "resume", "app-paused")
    cluster.query("session", "delete", "app-completed")
    cluster.query("session", "signal", "app-paused", "--role=clerk", "approve")
    _reaches(cluster, "app-parent", "cancelled")
    _reaches(cluster, "app-paused", "completed")

    source = cluster.directory / "fleet/fleet.py"
    source.write_text(source.read_text().replace('keep="36500d"', 'keep="1s"') + '\napp.schedule("* * * * * *")\n')
    cluster.query("deploy", "fleet/fleet.py")
    ticks = wait_for("a scheduled session", lambda: _scheduled(cluster))
    cluster.query("app", "delete", "fleet")
    wait_for("the scheduled sessions to expire", lambda: ticks and not _scheduled(cluster))
    yield


def _show(cluster: Cluster, session: str) -> dict[str, Any]:
    return dict(cluster.query("session", "show", session)[0])


def _reaches(cluster: Cluster, session: str, status: str) -> None:
    wait_for(f"`{session}` to be {status}", lambda: _show(cluster, session)["status"] == status)


def _outputs(cluster: Cluster, session: str) -> list[Any]:
    return [output["payload"] for output in cluster.query("session", "output", session)]


def _scheduled(cluster: Cluster) -> list[Any]:
    sessions = cluster.query("session", "list")[0]["sessions"]
    return [session for session in sessions if "schedule" in session.get("labels", {})]


def _pairs(pairs: dict[bytes, bytes]) -> bytes:
    return b"".join(len(part).to_bytes(4, "big") + part for pair in sorted(pairs.items()) for part in pair)
