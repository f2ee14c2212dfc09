"""`rekindle check` on the examples, the templates and the apps of the tests."""

import json
import subprocess
import sys

import pytest

from tools.cluster import ROOT


@pytest.mark.slow
def test_no_false_alarm_most_roles_followed_and_most_mutants_caught():
    command = [sys.executable, "-m", "tools.lint_corpus", "--every", "17"]
    result = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)
    assert result["warnings"] == []
    assert result["followed"] >= max(75, 3 * len(result["not_followed"])), result["not_followed"]
    assert result["caught"] >= max(75, 9 * len(result["missed"])), result["missed"]
