"""The README repeats headline figures, whose source is the benchmarks page."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
# For each item of the README, how the lines with its figures begin.
SOURCES = [
    ("| crawler |",),
    ("| [crawler]", "| the roles work independently"),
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


def test_the_redone_work_is_that_of_the_recorded_output():
    page = (ROOT / "docs/reference/benchmarks.md").read_text()
    output = (ROOT / "docs/reference/benchmarks/rollbacks/strategies.txt").read_text()
    count = r"(\d+ \(\d+ to \d+\))"
    shown = re.findall(rf"{count} \| {count} \| (\d+)%", page)
    assert shown
    assert shown == re.findall(rf"{count} +{count} +(\d+) ±", output)
