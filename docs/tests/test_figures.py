"""The README repeats headline figures, whose source is the benchmarks page."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
# For each item of the README, how the lines with its figures begin.
SOURCES = [
    ("| [crawler]",),
    ("| W1, 32 orders", "| the same with default steps |"),
    ("| W1, one at a time",),
    ("| W2, request", "| W2, each message"),
    ("| W4, from SIGKILL", "After an attached worker is killed"),
    ("After the leader is killed",),
    ("| W5, CPU",),
]


def figures(text):
    return set(re.findall(r"\b\d+(?:[.,]\d+)*", text))


def test_the_figures_of_the_readme_are_those_of_the_benchmarks():
    section = (ROOT / "README.md").read_text().split("## Performance")[1].split("\n## ")[0]
    lines = (ROOT / "docs/reference/benchmarks.md").read_text().splitlines()
    for item, starts in zip(section.split("\n* ")[1:], SOURCES, strict=True):
        assert figures(item) <= figures(" ".join(line for line in lines if line.startswith(starts))), item
