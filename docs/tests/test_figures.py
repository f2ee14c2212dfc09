"""The README repeats headline figures, whose source is the benchmarks page."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
# For each row of the README's table, how the lines with its figures begin.
SOURCES = [
    ("| W1, 32 orders", "| the same with default steps |"),
    ("| W1, one at a time, idempotent", "| W1, one at a time, default"),
    ("| W4, from SIGKILL",),
    ("After the leader is killed",),
]


def figures(text):
    return set(re.findall(r"\b\d+(?:[.,]\d+)*", text))


def test_the_figures_of_the_readme_are_those_of_the_benchmarks():
    readme = (ROOT / "README.md").read_text()
    section = readme.split("## Performance")[1].split("\n## ")[0]
    lines = (ROOT / "docs/reference/benchmarks.md").read_text().splitlines()
    rows = [line for line in section.splitlines() if line.startswith("| ")][1:]
    for row, starts in zip(rows, SOURCES, strict=True):
        assert figures(row) <= figures(" ".join(line for line in lines if line.startswith(starts))), row
