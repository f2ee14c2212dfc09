"""One embedded cluster, on which the apps of every language are deployed."""

import contextlib
import functools
from pathlib import Path

import pytest
from suites import APPS, IS_ATTACHED, LANGUAGES, Session, link_rust_apps

from tools.cluster import Dev, Supervisor, until


def attach(cluster, workers, logs, file):
    """Serves one of the suite's apps from an attached worker. Deploys any other file."""
    path = Path(file)
    # A role of `typed` needs a process of its own.
    if path.parent not in (APPS, Path(LANGUAGES["rust"]).parent) or path.name == "typed":
        return Dev.deploy(cluster, file)
    workers.enter_context(Supervisor(cluster, logs / f"{path.name}.log", file, "--version", path.name))

    def served():
        apps = cluster.json("app", "list")["apps"]
        return [app["name"] for app in apps for worker in app["workers"] if worker["version"] == path.name]

    return until(served)[0]


@pytest.fixture(scope="session", autouse=True)
def rust_apps():
    link_rust_apps()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    """Deploys each file only once. `admin` is its client."""
    with Dev(APPS / "scenarios.py") as cluster, cluster.client() as cluster.admin, contextlib.ExitStack() as workers:
        if IS_ATTACHED:
            # No worker may serve a deployed app.
            cluster.cli("app", "delete", "scenarios-python")
            cluster.deploy = functools.partial(attach, cluster, workers, tmp_path_factory.mktemp("workers"))
        cluster.deploy = functools.cache(cluster.deploy)
        yield cluster


@pytest.fixture(scope="session", params=LANGUAGES)
def language(request):
    return request.param


@pytest.fixture
def session(cluster, language, tmp_path):
    return Session(cluster, LANGUAGES[language].format("scenarios"), tmp_path)


@pytest.fixture(params=["exception", "kill"])
def crash(request):
    return request.param
