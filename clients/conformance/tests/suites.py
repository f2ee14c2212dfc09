"""The apps of each language, and the sessions that play their scenarios."""

import fcntl
import os
import urllib.request
from pathlib import Path

import pytest

import rekindle
from tools.cluster import TIMEOUT, Commands, binary, until

APPS = Path(__file__).resolve().parents[1] / "apps"
BINARY = binary()
# All roles of an app then share one process.
IS_ATTACHED = bool(os.environ.get("CONFORMANCE_ATTACHED"))
EDITION = int(os.environ.get("_REKINDLE_JOURNAL_EDITION") or 3)

# The file that `rekindle deploy` takes for the app SUITE-LANGUAGE. `{}` stands for the suite.
LANGUAGES = {
    "python": str(APPS / "{}.py"),
    "typescript": str(APPS / "{}.ts"),
    "rust": str(BINARY.parent / "examples" / "{}"),
}
RUST_APPS = ("crashes", "families", "faults", "limits", "links", "pacing", "posts", "rollbacks", "scenarios", "served", "stops", "typed", "workflows")


def link_rust_apps() -> None:
    """Gives the shared executable the name of each app. A deployment would resolve a symbolic link."""
    executable = Path(LANGUAGES["rust"].format("conformance"))
    # The tests of the other languages need no build of it.
    if not executable.exists():
        return
    with executable.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for link in map(executable.with_name, RUST_APPS):
            if not (link.exists() and link.samefile(executable)):
                link.unlink(missing_ok=True)
                link.hardlink_to(executable)


def served(cluster: Commands, app: str, extension: str) -> Path:
    """The file that `rekindle worker` takes. The Rust apps share an executable, so this selects one in the cluster's environment."""
    cluster.environment["SERVED"] = app
    return Path(LANGUAGES["rust"].format("served")) if extension == "rs" else APPS / f"{app}.{extension}"


def reaches(handle, status):
    return until(lambda: (info := handle.status()).status == status and info)


def result(handle):
    return handle.result(TIMEOUT, or_paused=True)


def post(url, body):
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body).close()


class Session:
    """Starts a scenario of one app, and reads what it did."""

    def __init__(self, cluster, file, directory):
        self.client = cluster.admin
        self.app = cluster.deploy(file)
        self.directory = directory
        (directory / "effects").touch()

    def start(self, scenario, crash="none", value=None, **options):
        job = {"scenario": scenario, "directory": str(self.directory), "crash": crash, "value": value}
        return self.client.start(self.app, job, **options)

    def effects(self):
        return (self.directory / "effects").read_text().splitlines()

    def crashes(self):
        """The crash points that fired."""
        return sorted(path.name.removeprefix("crash-") for path in self.directory.glob("crash-*"))


class Scripts(Session):
    def play(self, first, second, workflow="pausing", crash="exception"):
        self.app = f"{self.app}.{workflow}"
        return self.start("ledger", crash, [first.split(), second.split()])

    def names(self):
        return [line.split()[0] for line in self.effects()]

    def keys(self):
        return [line.split()[1] for line in self.effects()]


def completes(handle):
    value = result(handle)
    assert not handle.status().orphaned_steps
    return value


def orphans(handle):
    with pytest.warns(rekindle.OrphanedStepsWarning):
        result(handle)
    return [step.name for step in handle.status().orphaned_steps]
