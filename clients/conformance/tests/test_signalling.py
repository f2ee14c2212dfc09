"""Signals between sessions, and heartbeats. See `apps/posts.py`."""

from pathlib import Path

from suites import LANGUAGES, completes

from tools.cluster import Dev, until


def test_a_parent_signals_its_child_once_across_a_crash_and_cancels_another(cluster: Dev, language: str, tmp_path: Path) -> None:
    app = cluster.deploy(LANGUAGES[language].format("posts"))
    handle = cluster.admin.start(f"{app}.parent", str(tmp_path))
    assert completes(handle) == [[1, 2], ["CANCELLED", "UNKNOWN_SESSION", "INVALID"]]
    assert (tmp_path / "crashed").exists()


def test_the_last_heartbeat_survives_an_error_a_silence_and_a_crash(cluster: Dev, language: str, tmp_path: Path) -> None:
    app = cluster.deploy(LANGUAGES[language].format("posts"))
    handle = cluster.admin.start(f"{app}.export", str(tmp_path))

    def steps() -> list[dict[str, str]]:
        return [entry for entry in cluster.json("session", "show", handle.id, "--steps")["timeline"]["entries"] if entry["kind"] == "step"]

    until(lambda: any('"row"' in step.get("progress", "") for step in steps()))
    (tmp_path / "kill").touch()
    assert completes(handle) == [2, {"row": 7}]
    assert "sent no heartbeat for" in str(steps())
    assert not any("progress" in step for step in steps() if step["outcome"] == "ok")
