"""A short run for each SDK. REKINDLE names the binary, and the Rust examples are built beside it."""

import os
import shutil

import pytest

from tools.generator.__main__ import main
from tools.generator.cluster import LANGUAGES

# A UUID of a hidden round, a draw in a task after a restore, and an output before a divergence were repeated.
REGRESSIONS = (907, 3734, 3279, 101459)


@pytest.mark.parametrize("language", LANGUAGES)
def test_generated_programs_keep_the_guarantees(language):
    binary = os.environ.get("REKINDLE") or shutil.which("rekindle") or "rekindle"
    seeds = list(map(str, [*range(1, 26), *REGRESSIONS]))
    assert main([binary, "--language", language, "--programs", str(len(seeds)), "--seeds", *seeds]) == 0
