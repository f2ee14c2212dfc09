import json
import os
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from tools.cluster import Cluster

NOBODY = 65534
# An installer that reached an index could download and build a public package with the name of one in these tests.
OFFLINE = {"UV_OFFLINE": "1", "PIP_NO_INDEX": "1"}


class Host(Cluster):
    """A node, and an agent that has the system's Python and uv. Neither it nor the deployer uses a package index."""

    def __init__(self, directory):
        super().__init__(directory, nodes=1)
        # The deployer runs in the test's working directory.
        self.cwd = None
        self.environment |= OFFLINE | {"XDG_CACHE_HOME": str(directory / "deployer-cache")}
        self.user = NOBODY if os.getuid() == 0 else os.getuid()
        for name in ("bin", "uv"):
            (directory / name).mkdir(mode=0o755)
        shutil.copy(self.binary, directory / "bin/rekindle")
        shutil.copy(shutil.which("uv", path=Path(sys.executable).parent), directory / "uv/uv")
        os.chown(directory, self.user, -1)

    def launch(self, command, **options):
        path = f"{self.directory}/uv:/usr/bin:/bin"
        options["env"] = {"PATH": path, "REKINDLE_ENDPOINTS": self.endpoints[0], **OFFLINE}
        if self.user != os.getuid():
            options |= {"user": NOBODY, "group": NOBODY, "extra_groups": []}
        return super().launch([self.directory / "bin/rekindle", *command[1:]], **options)

    def result(self, app):
        return json.loads(self.cli("session", "start", "--app", app, "--wait").stdout)

    def installations(self):
        return (self.directory / "agent.log").read_text().count("installing the dependencies")


@pytest.fixture(scope="module")
def host():
    # Other users cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as directory, Host(Path(directory)) as host:
        yield host
        # Its workers must have exited before the directory is removed.
        host.stop("agent")
