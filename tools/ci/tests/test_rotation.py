"""Four consecutive commits run every slow test, and each runs every smoke test."""

import subprocess
import sys

import pytest

from tools.ci import rotation
from tools.cluster import ROOT

SUITES = rotation.load(ROOT / ".ci/suites.toml")


@pytest.mark.parametrize("suite", SUITES, ids=lambda suite: suite.name)
def test_four_commits_run_the_whole_suite(suite):
    runs = [rotation.select(suite, rotation.rotation_of(commits)) for commits in range(1881, 1885)]
    for run in runs:
        assert {suite.smoke, suite.rest} & set(run.stages.values())
    commands = {command for run in runs for command in run.stages.values()}
    assert {suite.rest.replace("{part}", f"{part}/4") or suite.smoke for part in (1, 2, 3, 4)} <= commands


def test_a_run_names_what_it_leaves_out():
    suite = rotation.Suite("faults", 100, "short", "long", turn=2)
    assert rotation.select(suite, 1).left_out == "all but the smoke test, about 100 s; rotation 2 runs it"
    assert rotation.select(suite, 2) == rotation.select(suite, None) == rotation.Selection({"faults": "long"})


@pytest.mark.parametrize(("rest", "turn"), [("long", None), ("long", 5), ("long {part}", 1)])
def test_a_suite_that_no_rotation_would_complete_is_refused(rest, turn):
    with pytest.raises(ValueError, match="`faults` needs either"):
        rotation.Suite("faults", 100, "short", rest, turn)


def test_the_parts_of_pytest_hold_each_test_once():
    def collected(*options):
        command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "docs/tests/test_tutorials.py", *options]
        lines = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.splitlines()
        return [line for line in lines if "::" in line]

    first, second = collected("--part=1/2"), collected("--part=2/2")
    assert first and second
    assert sorted(first + second) == sorted(collected())
