import os
import sys
from pathlib import Path

import pytest
from mock_model import MockModel
from sessions import Sessions

HERE = Path(__file__).parent
sys.path += [str(HERE.parent / "app"), str(HERE / "apps")]

# The frameworks read these when they are imported. Workers inherit them.
os.environ.update(
    OPENAI_AGENTS_DISABLE_TRACING="1",
    LANGSMITH_TRACING="false",
    LANGCHAIN_TRACING_V2="false",
    FASTMCP_CHECK_FOR_UPDATES="off",
    PYDANTIC_AI_REQUIRE_CONFORMANCE_EXTRAS="1",
)


@pytest.fixture(scope="package")
def model_server():
    with MockModel() as server, pytest.MonkeyPatch.context() as patch:
        for name, value in server.environment.items():
            patch.setenv(name, value)
        yield server


@pytest.fixture
def model(model_server, monkeypatch, tmp_path):
    """The mock of the model's API, without earlier requests. Tools append their effects to `model.effects`."""
    for name in list(os.environ):
        if name.startswith("REKINDLE_"):
            monkeypatch.delenv(name)
    model_server.reset(tmp_path / "effects")
    monkeypatch.setenv("EFFECTS", str(tmp_path / "effects"))
    return model_server


@pytest.fixture
def sessions():
    return Sessions()
