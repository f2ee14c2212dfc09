"""A short run for each SDK. REKINDLE names the binary, and the Rust examples are built beside it."""


import pytest

from tools.cluster import binary
from tools.generator.__main__ import main
from tools.generator.interpreters import LANGUAGES

# A UUID of a hidden round, a draw in a task after a restore, and an output before a divergence were repeated.
REGRESSIONS = (907, 3734, 3279, 101459)


@pytest.mark.parametrize("language", LANGUAGES)
def test_generated_programs_keep_the_guarantees(language):
    seeds = list(map(str, [*range(1, 26), *REGRESSIONS]))
    assert main([str(binary()), "--language", language, "--programs", str(len(seeds)), "--seeds", *seeds]) == 0
