"""A private PostgreSQL server on loopback."""

import fcntl
import itertools
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any, TYPE_CHECKING

from .commands import ROOT
from .errors import ClusterError
from .ports import Ports
from .waiting import TIMEOUT, until

if TYPE_CHECKING:
    from typing import Self

_INSTALLER = ROOT / "tools" / "scripts" / "install-packages.sh"
_SETTINGS = ("fsync=off", "shared_buffers=16MB", "unix_socket_directories=", "listen_addresses=127.0.0.1")


class Postgres:
    """Runs during a `with` block. Installs Debian's package if the machine has no server."""

    def __enter__(self) -> "Self":
        self._programs, self._databases = _install(), itertools.count()
        # The server refuses to run as root, and another user cannot enter pytest's directories.
        account = pwd.getpwnam("nobody") if os.getuid() == 0 else None
        with ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rekindle-postgres-")))
            self._log = directory / "log"
            log = stack.enter_context(self._log.open("wb"))
            options: dict[str, Any] = {"cwd": directory, "stdout": log, "stderr": log, "env": {"LC_ALL": "C"}}
            if account is not None:
                os.chown(directory, account.pw_uid, account.pw_gid)
                options |= {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
            flags = ["--no-sync", "--auth=trust", "--username=test", "--encoding=UTF8", "data"]
            if subprocess.run([self._programs / "initdb", *flags], **options).returncode:
                raise ClusterError(f"initdb failed:\n{self._log.read_text()}")
            self._port = stack.enter_context(closing(Ports())).reserve().rpartition(":")[2]
            flags = ["-D", "data", "-p", self._port, *(f"--{setting}" for setting in _SETTINGS)]
            self._process = subprocess.Popen([self._programs / "postgres", *flags], **options)
            stack.callback(self._process.wait, TIMEOUT)
            stack.callback(self._process.send_signal, signal.SIGQUIT)
            until(self._is_ready, "PostgreSQL")
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def create_database(self) -> str:
        """Returns the URL of a new database."""
        name = f"test{next(self._databases)}"
        server = ["--host=127.0.0.1", f"--port={self._port}", "--username=test"]
        subprocess.run([self._programs / "createdb", *server, name], check=True, env={})
        return f"postgresql://test@127.0.0.1:{self._port}/{name}"

    def _is_ready(self) -> bool:
        if self._process.poll() is not None:
            raise ClusterError(f"PostgreSQL exited:\n{self._log.read_text()}")
        return "ready to accept connections" in self._log.read_text()


def _find() -> Path | None:
    found = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    return Path(found).resolve().parent if found else None


def _install() -> Path:
    with _INSTALLER.open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if _find() is None:
            subprocess.run([_INSTALLER, "postgresql"], check=True)
    if (programs := _find()) is None:
        raise ClusterError("PostgreSQL's `initdb` is not in PATH")
    return programs
