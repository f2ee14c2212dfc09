"""Project directories whose programs served their own sessions on an embedded cluster, and the check that a build continues them.

Each archive has `.rekindle/`, the programs and their SQLite database, as they were after all workers had been killed. From acd68799 on
it also has the files of `session_files`, and from 4e215796 on the sessions of `stop_sessions`.
"""

import fcntl
import json
import sqlite3
import tarfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from tools.cluster import until

from ..scratch import Scratch, scratch
from . import data_directories, ledger_sessions, services, session_files, sessions, stop_sessions
from .ledger_sessions import End

DIRECTORY = data_directories.DIRECTORY / "embedded"
_CLUSTER = ".rekindle/cluster"
_TYPESCRIPT = "renewals/renewals.ts"
_FILES = [_CLUSTER, "front-desk", _TYPESCRIPT, "shop.db", "steps", session_files.DIRECTORY]
_PARCELS = {"committed": End("ship"), "unsent": End("ship")}


def releases() -> list[str]:
    """The commits that have an archive."""
    return data_directories.releases(DIRECTORY)


def write(commit: str, binary: Path) -> None:
    """Has the binary and the SDKs of a release write its archive."""
    with scratch(binary) as cluster:
        cluster.write("hold", "")
        for name in ("front-desk", "renewals"):
            sessions.copy_workload(cluster, name)
        with _embedded(cluster):
            for version, workflow in (("v1", "pinned"), ("v2", "portable")):
                services.serve(cluster, version)
                sessions.start(cluster, f"billing.{workflow}", workflow)
                sessions.wait_for_question(cluster, workflow)
            _serve_latest(cluster)
            ledger_sessions.create(cluster, _ledgers(commit))
            session_files.create(cluster)
            _serve_stays(cluster)
            stop_sessions.create(cluster)
            services.run(cluster, "enqueue", "committed")
            services.run(cluster, "flush")
            until(lambda: _parcels(cluster), "the transaction to commit")
            services.run(cluster, "enqueue", "unsent")
        data_directories.pack(cluster, _FILES, DIRECTORY / f"{commit}.tar.xz")


def check(commit: str, binary: Path) -> list[str]:
    """Opens the archive of a release, completes its sessions, and describes what went wrong."""
    ledgers = _ledgers(commit)
    with scratch(binary) as cluster:
        with tarfile.open(DIRECTORY / f"{commit}.tar.xz") as archive:
            archive.extractall(cluster.directory)
        _upgrade_programs(cluster)
        with _embedded(cluster) as web:
            cluster.raise_level()
            _serve_latest(cluster)
            ledger_sessions.resume(cluster, ledgers, web)
            for session in ("pinned", "portable"):
                sessions.approve(cluster, session)
            services.run(cluster, "flush")
            expectations = ledger_sessions.judge(cluster, ledgers | _PARCELS | {"portable": End("v2 v3")})
            if commit not in ledger_sessions.WITHOUT_MATCHING:
                expectations |= session_files.judge(cluster)
            if stop_sessions.are_stored_by(commit):
                _serve_stays(cluster)
                expectations |= stop_sessions.complete(cluster)
            services.serve(cluster, "v1")
            expectations |= ledger_sessions.judge(cluster, {"pinned": End("v1 v1")})
        parcels = _parcels(cluster)
        expectations[f"each transaction commits once, not {parcels}"] = parcels == list(_PARCELS)
        return [f"expected: {text}" for text, holds in expectations.items() if not holds]


def _upgrade_programs(cluster: Scratch) -> None:
    """Follows the changelog, as the owner of a served program has to."""
    for program in (cluster.directory / "front-desk").glob("*.py"):
        program.write_text(program.read_text().replace(" edition=3,", ""))


def _ledgers(commit: str) -> dict[str, End]:
    return ledger_sessions.python(commit) | ledger_sessions.typescript(commit)


@contextmanager
def _embedded(cluster: Scratch) -> Iterator[str]:
    """Directs commands to the directory's cluster, and yields its HTTP address. On exit, kills its users and waits until it stops."""
    data = cluster.directory / _CLUSTER
    del cluster.environment["REKINDLE_ENDPOINTS"]
    # The user's cache saves compiling the TypeScript SDK.
    del cluster.environment["XDG_CACHE_HOME"]
    cluster.spawn("embedded", "embedded")
    cluster.wait_for("embedded", (data / "address.json").exists)
    address = json.loads((data / "address.json").read_text())
    cluster.endpoints = address["endpoints"]
    cluster.environment["REKINDLE_SECRET_FILE"] = address["secret_file"]
    try:
        yield urlsplit(address["web"]).netloc
    finally:
        cluster.kill(*reversed(cluster.processes))
        with open(data / "running") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH)


def _serve_latest(cluster: Scratch) -> None:
    cluster.spawn("typescript", "worker", _TYPESCRIPT, "--version=typescript")
    services.serve(cluster, "v3")
    services.wait_for_worker(cluster, "typescript")


def _serve_stays(cluster: Scratch) -> None:
    usual = cluster.environment
    cluster.environment = usual | services.sdk_environment()
    cluster.spawn("stays", "worker", f"front-desk/{stop_sessions.APP}.py", "--version=stays")
    cluster.environment = usual
    services.wait_for_worker(cluster, "stays")


def _parcels(cluster: Scratch) -> list[str]:
    with closing(sqlite3.connect(cluster.directory / "shop.db")) as database:
        return sorted(session for (session,) in database.execute("SELECT session FROM parcels"))
