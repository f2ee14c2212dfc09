"""One session whose roles are written in different languages."""

import json
import shutil

import numpy
import pytest
from suites import APPS, LANGUAGES, Session, result


def deploy_mixed(cluster, tmp_path_factory, *languages):
    """Deploys an app that only includes `main`, `left` and `right`, in these languages."""
    cluster.deploy(LANGUAGES["typescript"].format("scenarios"))
    directory = shutil.copytree(APPS, tmp_path_factory.mktemp("mixed") / "apps")
    name = "-".join(languages)
    lines = ["import rekindle", f"app = rekindle.App({name!r}, 'apps/scenarios.scr')", "app.external('person')"]
    for role, language in zip(["main", "left", "right"], languages):
        file = LANGUAGES[language].format("scenarios").replace(str(APPS), "apps")
        lines.append(f"app.include({json.dumps(file)}, [{role!r}])")
    file = directory.parent / "mixed.py"
    file.write_text("\n".join(lines))
    cluster.deploy(str(file))
    shutil.rmtree(directory)
    return str(file)


@pytest.fixture(scope="module")
def mixed(cluster, tmp_path_factory):
    return deploy_mixed(cluster, tmp_path_factory, "python", "typescript", "rust")


def test_each_language_replays_alone(cluster, mixed, crash, tmp_path):
    session = Session(cluster, mixed, tmp_path)
    values = [1.5, "é\U0001f525", None, {"a": [True]}]
    handle = session.start("messages", crash, values)
    assert result(handle) == values
    assert sorted(role for it in handle.status().recoveries for role in it.restarted) == ["left", "main", "right"]


def test_python_and_typescript_exchange_bytes_and_arrays(cluster, tmp_path_factory, tmp_path):
    mixed = deploy_mixed(cluster, tmp_path_factory, "python", "typescript", "python")
    arrays = [numpy.arange(3.0), numpy.arange(6, dtype="i2").reshape(2, 3), numpy.array([True])]
    values = [b"\0\xff", {"nested": b"x", "limit": float("-inf")}, *arrays]
    returned = result(Session(cluster, mixed, tmp_path).start("messages", value=values))
    assert returned[:2] == values[:2]
    assert [(it.dtype, it.tolist()) for it in returned[2:]] == [(it.dtype, it.tolist()) for it in arrays]
