"""A data directory, a backup and snapshot files with the unfinished deployment sessions of the last release that ran such sessions
on an engine of their own, and the check that a build imports them.

Each session stands late in the third of four sales, past its stable line. Its id names what it has there; see `workload/market/shop.py`.
"""

import shutil
from collections.abc import Callable
from pathlib import Path

from tools.cluster import until

from ..scratch import LONG_LEASE, Scratch, scratch
from . import data_directories, refund_directories, sessions, workflow_sessions

DIRECTORY = data_directories.DIRECTORY / "deployments"
_LAST_RELEASE = "cf139602"
_FILES = {
    **dict.fromkeys(("open", "undone", "kept", "blob", "paused"), "market/saving.toml"),
    **dict.fromkeys(("answered", "changed"), "market/asking.toml"),
    "restarted": "market/restarting.toml",
}
_ASKING = ("answered", "changed")
_SNAPSHOTS = ("open", "blob")
_SALES = [f"{step} {sale}" for sale in range(1, 5) for step in ("charge", "ship")]
_EFFECTS = {
    "undone": [*_SALES[:5], "reserve", _SALES[5], "release seat", *_SALES[6:]],
    "kept": [*_SALES[:5], "reserve", *_SALES[5:]],
}
# Ann has answered before the upgrade, and Bob answers after it.
_APPROVERS = {"answered": ["ann", "ann", "ann", "bob"], "changed": ["ann", "ann", "bob", "bob"]}


def releases() -> list[str]:
    """The commits that have an archive."""
    return data_directories.releases(DIRECTORY)


def write(commit: str, binary: Path) -> None:
    """Has the binary of such a release write its archive. Its worker library comes from git."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        _prepare(cluster)
        cluster.environment["PYTHONPATH"] = str(refund_directories.extract_sdk(cluster, commit))
        _start(cluster)
        cluster.query("session", "start", _FILES["open"], "--session=done", "--watch")
        cluster.write("hold", "")
        for session, file in (_FILES | {"unwanted": _FILES["open"]}).items():
            cluster.query("session", "start", file, "--session", session)
            _leave_held(cluster, session)
        cluster.query("session", "pause", "paused")
        store = workflow_sessions.blob_store(cluster)
        (cluster.directory / "snapshots").mkdir()
        for session in _SNAPSHOTS:
            cluster.query("session", "snapshot", session, f"snapshots/{session}.json", store)
        cluster.cli("cluster", "snapshot", "save", "backup", store)
        cluster.kill("west", "node")
        names = ["node", "west", "blobs", "steps", "snapshots", "backup"]
        data_directories.pack(cluster, names, DIRECTORY / f"{commit}.tar.xz")


def _leave_held(cluster: Scratch, session: str) -> None:
    for answered in range(3 if session in _ASKING else 0):
        signal = ("session", "signal", session, "--role=clerk", "approve", '"ann"', f"--after={answered}")
        until(lambda: f"[after {answered}]" in cluster.run("session", "logs", session).stdout, "a question")  # noqa: B023
        cluster.query(*signal)
    until((cluster.directory / f"held-{session}").exists, f"`{session}` to stand still")
    if session not in (*_ASKING, "restarted"):
        until(lambda: len(cluster.query("session", "output", session)) == 2, f"the stable line of `{session}`")


def _upgrade(cluster: Scratch) -> dict[str, bool]:
    """Reads, cancels and deletes stored sessions, and makes imports that have to be refused."""
    _start(cluster)
    shown = sessions.show(cluster, "open")
    listed = {entry["id"]: entry["status"] for entry in cluster.query("session", "list")[0]["sessions"]}
    holds = {
        "the list has each session": listed == dict.fromkeys([*_FILES, "unwanted"], "paused") | {"done": "completed"},
        "a session names its command": "`rekindle session start FILE --session open`" in shown["reason"],
        "a resume names that command": "session start FILE" in cluster.run("session", "resume", "open").stderr,
        "a finished session has its outputs": _outputs(cluster, "done") == ["clerk"] * 4,
        "an unfinished session has its released outputs": _outputs(cluster, "open") == ["clerk"] * 2,
    }
    cluster.raise_level()
    cluster.write("market/other.scr", (cluster.directory / "market/sale.scr").read_text().replace("close", "quit"))
    other = cluster.write(
        "market/other.toml", (cluster.directory / _FILES["open"]).read_text().replace("sale.", "other.")
    )
    holds["another protocol is refused"] = "another protocol" in _refusal(cluster, other)
    holds["a mode without checkpoints is refused"] = "cannot resume" in _refusal(cluster, _FILES["restarted"])
    cluster.query("session", "cancel", "unwanted")
    holds["a session can be cancelled"] = sessions.show(cluster, "unwanted")["status"] == "cancelled"
    for session in ("unwanted", "done"):
        cluster.query("session", "delete", session)
        holds[f"`{session}` can be deleted"] = cluster.run("session", "show", session).returncode != 0
    return holds


def _kill_before_the_entry(cluster: Scratch) -> dict[str, bool]:
    """One import fails while it reads a blob, and the node is killed during the others."""
    start_at_highest_level(cluster)
    cluster.write("gate", "")
    cluster.kill("west")
    failed = cluster.run("session", "start", _FILES["blob"], "--session=blob", "--timeout=3s")
    holds = {"an import without the blob store fails": failed.returncode != 0}
    for session, file in _FILES.items():
        cluster.spawn(f"import-{session}", "session", "start", file, "--session", session)
    until(lambda: any(cluster.processes[f"import-{it}"].poll() is not None for it in _FILES), "an import to end")
    cluster.kill("node", *(f"import-{session}" for session in _FILES))
    _start(cluster)
    (cluster.directory / "gate").unlink()
    return holds


def _kill_after_the_entry(cluster: Scratch) -> dict[str, bool]:
    start_at_highest_level(cluster)
    cluster.write("gate", "")
    import_sessions(cluster)
    until(lambda: sessions.steps(cluster.directory / "steps", "open").count("start") > 1, "a worker")
    cluster.kill("west", "node")
    _start(cluster)
    (cluster.directory / "gate").unlink()
    return {}


def _kill_in_the_repeated_sale(cluster: Scratch) -> dict[str, bool]:
    """It spares the sessions with answers: once one is delivered, the loss of the agent asks again, as in any app."""
    start_at_highest_level(cluster)
    cluster.write("hold", "")
    for session in _FILES.keys() - {"paused", *_ASKING}:
        cluster.query("session", "start", _FILES[session], "--session", session)
        until((cluster.directory / f"held-{session}").exists, f"`{session}` to stand still")
    cluster.kill("west", "node")
    (cluster.directory / "hold").unlink()
    _start(cluster)
    return {}


def _restore_the_backup(cluster: Scratch) -> dict[str, bool]:
    for name in ("node", "west", "blobs"):
        shutil.rmtree(cluster.directory / name)
    target = ("--data-dir=restored", "--at", *cluster.endpoints, workflow_sessions.blob_store(cluster))
    cluster.start_printed_node("node", cluster.cli("cluster", "snapshot", "restore", "backup", *target).stdout)
    cluster.add_agent("west", workflow_sessions.blob_store(cluster))
    cluster.raise_level()
    import_sessions(cluster)
    holds = {"the restore's pause stays": sessions.show(cluster, "open")["status"] == "paused"}
    for session in _FILES.keys() - {"paused"}:
        cluster.query("session", "resume", session)
    return holds


def _start_from_snapshots(cluster: Scratch) -> dict[str, bool]:
    """A copy has a generation of its own, so it does not find the shipment whose step is open."""
    start_at_highest_level(cluster)
    holds: dict[str, bool] = {}
    for session, effects in zip(_SNAPSHOTS, (_SALES[5:], _SALES[6:]), strict=True):
        copy = f"{session}-copy"
        cluster.query("session", "start", _FILES[session], "--session", copy, f"--from=snapshots/{session}.json")
        cluster.query("session", "resume", copy)
        _finish(cluster, copy)
        holds |= _compare(f"the effects of `{copy}`", _effects(cluster, copy), effects)
        holds |= _compare(f"the outputs of `{copy}`", _outputs(cluster, copy), ["clerk"] * 2)
    state = max((cluster.directory / "snapshots/blob.json.states").iterdir(), key=lambda it: it.stat().st_size)
    state.write_bytes(state.read_bytes()[::-1])
    damaged = cluster.run("session", "start", _FILES["blob"], "--session=damaged", "--from=snapshots/blob.json")
    return holds | {"a damaged state is refused": "is damaged" in damaged.stderr}


# What happens before the imports that `check` repeats and finishes.
SCENARIOS: dict[str, Callable[[Scratch], dict[str, bool]]] = {
    "upgrade": _upgrade,
    "killed-before-the-entry": _kill_before_the_entry,
    "killed-after-the-entry": _kill_after_the_entry,
    "killed-in-the-repeated-sale": _kill_in_the_repeated_sale,
    "backup": _restore_the_backup,
    "snapshots": _start_from_snapshots,
}


def check(commit: str, binary: Path) -> list[str]:
    """Describes what goes wrong in any scenario."""
    return [f"{scenario}: {wrong}" for scenario in SCENARIOS for wrong in check_scenario(commit, binary, scenario)]


def check_scenario(commit: str, binary: Path, scenario: str) -> list[str]:
    """Plays a scenario, finishes each session, and describes what went wrong."""
    with data_directories.reserve_endpoint(), scratch(binary) as cluster:
        unpack(cluster, commit)
        holds = SCENARIOS[scenario](cluster)
        import_sessions(cluster)
        holds |= complete(cluster)
        return [f"expected: {text}" for text, is_true in holds.items() if not is_true]


def unpack(cluster: Scratch, commit: str = _LAST_RELEASE) -> None:
    """Gives the cluster the files of a release's archive, and the deployment files."""
    _prepare(cluster)
    data_directories.extract(cluster, DIRECTORY / f"{commit}.tar.xz")
    cluster.write("upgraded", "")


def leave_imported(cluster: Scratch) -> None:
    """Imports every session, lets some of them repeat their third sale, and kills the cluster."""
    start_at_highest_level(cluster)
    cluster.write("hold", "")
    for session in ("open", "undone", "kept"):
        cluster.query("session", "start", _FILES[session], "--session", session)
        until((cluster.directory / f"held-{session}").exists, f"`{session}` to stand still")
    cluster.write("gate", "")
    import_sessions(cluster)
    cluster.kill("west", "node")


def complete(cluster: Scratch) -> dict[str, bool]:
    """Runs every imported session to its end. Returns each expectation with whether it holds."""
    holds = {"an operator's pause stays": sessions.show(cluster, "paused")["status"] == "paused"}
    cluster.query("session", "resume", "paused")
    for session in _FILES:
        _finish(cluster, session)
        holds |= _judge(cluster, session)
    return holds | {"the open step is looked up": "look up 3" in sessions.steps(cluster.directory / "steps", "open")}


def _prepare(cluster: Scratch) -> None:
    cluster.endpoints = [data_directories.ENDPOINT]
    sessions.copy_workload(cluster, "market")


def _start(cluster: Scratch) -> None:
    cluster.add_node(LONG_LEASE)
    cluster.add_agent("west", workflow_sessions.blob_store(cluster))


def start_at_highest_level(cluster: Scratch) -> None:
    """Starts the node and the agent, and raises the feature level."""
    _start(cluster)
    cluster.raise_level()


def import_sessions(cluster: Scratch) -> None:
    """Imports the stored sessions, except those that run: they may finish at any moment, and a start under a finished id is refused."""
    for session, file in _FILES.items():
        if sessions.show(cluster, session)["status"] == "paused":
            cluster.query("session", "start", file, "--session", session)


def _refusal(cluster: Scratch, file: str) -> str:
    return cluster.cli("session", "start", file, "--session=open", status=1).stderr


def _finish(cluster: Scratch, session: str) -> None:
    """Answers each question as Bob, until the session stops."""

    def has_stopped() -> bool:
        shown = sessions.show(cluster, session)
        for question in shown.get("questions") or []:
            # A recovery may have withdrawn the question since.
            cluster.run("session", "signal", session, "approve", '"bob"', f"--question={question['number']}")
        return shown["status"] in ("completed", "failed", "paused")

    until(has_stopped, f"`{session}` to stop")


def _judge(cluster: Scratch, session: str) -> dict[str, bool]:
    shown = sessions.show(cluster, session)
    starts = [run for *effect, run in sessions.effects(cluster.directory / "steps") if effect == [session, "start"]]
    generations = {run.split()[0] for run in starts}
    incarnations = [int(run.split()[1]) for run in starts]
    return {
        f"`{session}` completes, and is not {shown['status']} ({shown.get('reason')})": shown["status"] == "completed",
        f"the workers of `{session}` keep their generation: {starts}": len(generations) == 1,
        f"the incarnations of `{session}` rise: {starts}": incarnations == sorted(set(incarnations)),
        **_compare(f"the effects of `{session}`", _effects(cluster, session), _EFFECTS.get(session, _SALES)),
        **_compare(f"the outputs of `{session}`", _outputs(cluster, session), _APPROVERS.get(session, ["clerk"] * 4)),
    }


def _compare(what: str, actual: list[str], wanted: list[str]) -> dict[str, bool]:
    return {f"{what} are {wanted}, not {actual}": actual == wanted}


def _effects(cluster: Scratch, session: str) -> list[str]:
    return [
        step
        for step in sessions.steps(cluster.directory / "steps", session)
        if not step.startswith(("start", "look up"))
    ]


def _outputs(cluster: Scratch, session: str) -> list[str]:
    """The shop's outputs. One whose number is not its position appears with that number."""
    outputs = enumerate(cluster.query("session", "output", session, "--role=shop"), 1)
    return [it["payload"] if it["number"] == number else f"{it['number']}: {it['payload']}" for number, it in outputs]
