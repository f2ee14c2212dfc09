"""The release workflow runs only on GitHub, so a retired runner would not be noticed before a release."""

import re

from pages import ROOT

OLDEST_RUNNER = 24


def test_no_job_needs_a_retired_runner():
    years = re.findall(r"\bubuntu-(\d+)\.04", (ROOT / ".github/workflows/release.yml").read_text("utf-8"))
    assert years
    assert min(map(int, years)) >= OLDEST_RUNNER
