import os

import pytest
from mock_model import MockModel
from sessions import Sessions

# Without this, Pydantic AI's conformance suite skips the tests whose packages are missing.
os.environ["PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS"] = "1"


@pytest.fixture(scope="session")
def model_server():
    with MockModel() as server:
        yield server


@pytest.fixture(scope="module", autouse=True)
def model_environment(model_server):
    """Points every client of a model at the mock, for the tests of this directory only."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in model_server.environment.items():
            patch.setenv(name, value)
        yield


@pytest.fixture
def model(model_server, monkeypatch, tmp_path):
    """The mock of the model's API, without earlier requests. Tools append their effects to `model.effects`."""
    model_server.reset(tmp_path / "effects")
    monkeypatch.setenv("EFFECTS", str(tmp_path / "effects"))
    return model_server


@pytest.fixture
def sessions():
    return Sessions()
