import pytest

from tools.cluster import binary


@pytest.fixture(scope="session")
def rekindle():
    return binary()
