"""One embedded cluster, on which the apps of every language are deployed."""

import functools

import pytest
from suites import APPS, LANGUAGES, Session

from tools.cluster import Dev


@pytest.fixture(scope="session")
def cluster():
    """Deploys each file only once. `admin` is its client."""
    with Dev(APPS / "scenarios.py") as cluster, cluster.client() as cluster.admin:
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
