"""The commands with which recordings and checks drive app sessions."""

import json
import re
import shutil
from pathlib import Path
from typing import Any

from tools.cluster import until

from ..scratch import WORKLOAD, Scratch


def copy_workload(cluster: Scratch, name: str) -> None:
    """Copies a directory of the workload to the working directory of the commands."""
    ignored = shutil.ignore_patterns("__pycache__")
    shutil.copytree(WORKLOAD / name, cluster.directory / name, ignore=ignored, dirs_exist_ok=True)


def deploy(cluster: Scratch, file: str, *flags: str) -> None:
    """Deploys a copy of an app in the workload, so that the upload has nothing else of this checkout."""
    copy_workload(cluster, Path(file).parent.name)
    cluster.query("deploy", file, *flags)


def start(cluster: Scratch, app: str, session: str, *flags: str) -> None:
    """Starts a session of an app or a workflow."""
    cluster.query("session", "start", "--app", app, "--session", session, *flags)
    if any(flag.startswith("--from") for flag in flags) and show(cluster, session)["status"] == "paused":
        cluster.query("session", "resume", session)


def confirm(cluster: Scratch, *command: str) -> None:
    """Runs a rewind or a resume. If it is refused, confirms the effects and keeps the answers that the refusal names."""
    if (refusal := cluster.run(*command)).returncode != 0:
        flags = re.findall(r"(--confirm|--keep) ([^\s`]+)", refusal.stderr)
        cluster.query(*command, *(f"{flag}={name}" for flag, name in flags))


def show(cluster: Scratch, session: str) -> dict[str, Any]:
    """The JSON of `session show`."""
    return dict(cluster.query("session", "show", session)[0])


def outputs(cluster: Scratch, session: str) -> list[Any]:
    """The payloads of the released outputs."""
    return [output["payload"] for output in cluster.query("session", "output", session)]


def wait_for_status(cluster: Scratch, session: str, *statuses: str) -> None:
    """Waits until the session has one of the statuses."""
    until(lambda: show(cluster, session)["status"] in statuses, f"`{session}` to be {' or '.join(statuses)}")


def wait_for_question(cluster: Scratch, session: str) -> int:
    """The number of the session's first open question, once it has one."""
    questions = until(lambda: show(cluster, session).get("questions"), f"a question of `{session}`")
    return int(questions[0]["number"])


def wait_for_step(cluster: Scratch, session: str, step: str) -> None:
    """Waits until the file `steps` has this effect."""
    until(lambda: step in steps(cluster.directory / "steps", session), f"`{step}` in `{session}`")


def approve(cluster: Scratch, session: str) -> None:
    """Answers the session's open question with the signal `approve`."""
    cluster.query("session", "signal", session, "approve", "true", f"--question={wait_for_question(cluster, session)}")


def rewind(cluster: Scratch, session: str, step: str) -> None:
    """Rewinds a session that has an open question, and waits until it asks again."""
    first = wait_for_question(cluster, session)
    confirm(cluster, "session", "rewind", session, f"--step={step}")
    until(lambda: wait_for_question(cluster, session) > first, f"another question of `{session}`")


def effects(file: Path) -> list[list[str]]:
    """The session, step and idempotency key in each complete line that the workload has appended to a file."""
    return [json.loads(line) for line in file.read_text().split("\n")[:-1]]


def steps(file: Path, session: str) -> list[str]:
    """The steps of one session among those effects."""
    return [step for owner, step, _ in effects(file) if owner == session]
