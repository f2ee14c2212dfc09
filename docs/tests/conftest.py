import os
from pathlib import Path

import pytest
from pages import ROOT


@pytest.fixture(scope="session")
def rekindle():
    path = Path(os.environ.get("REKINDLE", ROOT / "target/debug/rekindle")).absolute()
    assert path.is_file(), f"{path} does not exist: run `make build`, or set REKINDLE"
    return path
