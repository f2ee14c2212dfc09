"""Runs each example's own tests, in a process of its own because their module names are not unique."""

import subprocess
import sys

import pytest

from tools.cluster import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.independent]

EXAMPLES = ROOT / "examples"


@pytest.mark.parametrize("name", sorted({test.parent.name for test in EXAMPLES.glob("*/test_*.py")} | {"shop-and-bank/shop"}))
def test_example(name):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    process = subprocess.run(command, cwd=EXAMPLES / name, capture_output=True, text=True)
    assert process.returncode == 0, process.stdout + process.stderr
