"""What the Compose files declare."""

from pathlib import Path

import pytest
import yaml


@pytest.fixture
def built_image():
    """These tests start no container."""


@pytest.mark.parametrize("name", ["compose.yaml", "compose.tls.yaml"])
def test_data_outlives_the_containers_and_workers_restart(name):
    project = yaml.safe_load((Path(__file__).parents[1] / name).read_text())
    for member in ("node1", "node2", "node3", "east", "west"):
        assert f"{member}:/data" in project["services"][member]["volumes"]
        assert member in project["volumes"]
    assert project["services"]["worker"]["restart"] == "unless-stopped"
