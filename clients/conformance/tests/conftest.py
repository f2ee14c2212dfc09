"""One embedded cluster, on which the apps of every language are deployed."""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

import rekindle

TIMEOUT = 120
APPS = Path(__file__).resolve().parents[1] / "apps"
BINARY = Path(os.environ.get("REKINDLE") or shutil.which("rekindle") or "rekindle").absolute()

# The file that `rekindle deploy` takes for the app SUITE-LANGUAGE. `{}` stands for the suite.
LANGUAGES = {
    "python": str(APPS / "{}.py"),
    "typescript": str(APPS / "{}.ts"),
    "rust": str(BINARY.parent / "examples" / "{}"),
}


def until(condition):
    """Returns the first true value of `condition`."""
    deadline = time.monotonic() + TIMEOUT
    while not (value := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.01)
    return value


def reaches(handle, status):
    return until(lambda: (info := handle.status()).status == status and info)


def result(handle):
    return handle.result(TIMEOUT, or_paused=True)


class Cluster:
    def __init__(self, endpoints, environment):
        self.environment = environment | {"REKINDLE_ENDPOINTS": ",".join(endpoints), "REKINDLE_TIMEOUT": f"{TIMEOUT}s"}
        self.client = rekindle.Client(endpoints, timeout=TIMEOUT)
        self._deployed = {}

    def deploy(self, file):
        """Deploys a file once, and returns the name of its app."""
        if file not in self._deployed:
            command = [BINARY, "deploy", file, "-o", "json"]
            process = subprocess.run(command, env=self.environment, capture_output=True, text=True)
            assert process.returncode == 0, process.stderr
            self._deployed[file] = json.loads(process.stdout)["app"]
        return self._deployed[file]


@pytest.fixture(scope="session")
def cluster():
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("REKINDLE_")]:
            patch.delenv(name)
        environment = os.environ | {"REKINDLE_PYTHON": sys.executable}
        addresses = ["--endpoints", "127.0.0.1:0", "--web", "127.0.0.1:0"]
        command = [BINARY, "dev", APPS / "scenarios.py", *addresses, "-o", "json"]
        with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as process:
            try:
                cluster = Cluster(json.loads(process.stdout.readline())["endpoints"], environment)
                with cluster.client:
                    yield cluster
            finally:
                process.terminate()


class Session:
    """Starts a scenario of one app, and reads what it did."""

    def __init__(self, cluster, file, directory):
        self.client = cluster.client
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


@pytest.fixture(scope="session", params=LANGUAGES)
def language(request):
    return request.param


@pytest.fixture
def session(cluster, language, tmp_path):
    return Session(cluster, LANGUAGES[language].format("scenarios"), tmp_path)


@pytest.fixture(params=["exception", "kill"])
def crash(request):
    return request.param
