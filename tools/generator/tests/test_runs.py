"""A short run for each SDK. REKINDLE names the binary, and the Rust examples are built beside it."""


import pytest

from tools.cluster import binary
from tools.generator.__main__ import main
from tools.generator.interpreters import LANGUAGES

# A UUID of a hidden round, a draw in a task after a restore, and an output before a divergence were repeated.
REGRESSIONS = (907, 3734, 3279, 101459)

# The generator reports a program that hangs after 300 s.
pytestmark = [pytest.mark.independent, pytest.mark.timeout(400)]


def run(language, seeds):
    programs = ["--programs", str(len(seeds)), "--seeds", *map(str, seeds)]
    return main([str(binary()), "--language", language, *programs])


@pytest.mark.parametrize("language", LANGUAGES)
def test_the_programs_that_found_faults_keep_the_guarantees(language):
    assert run(language, REGRESSIONS) == 0


@pytest.mark.slow
@pytest.mark.parametrize("language", LANGUAGES)
def test_generated_programs_keep_the_guarantees(language):
    assert run(language, range(1, 26)) == 0
