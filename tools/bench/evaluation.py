"""Copies the times that `make paper` has measured into the manual, and its summary into the README."""

import argparse
import re
from pathlib import Path

PAGE = "docs/reference/benchmarks.md"
BLOCK = re.compile(r"(?<=<!-- written by `make evaluation` -->\n```text\n).*?(?=^```$)", re.DOTALL | re.MULTILINE)
MEASUREMENTS = re.compile(r"^\d\. Time to finish\n.*?\n(?=\n\d\. Summary\n)", re.DOTALL | re.MULTILINE)
# The header of the README's table of figures, and the rows below it that an earlier run has written.
ROWS = re.compile(r"^(\| measurement .*\n\|[-|]+\n)(?:\| (?:runs that get stuck|time to finish) .*\n)*", re.MULTILINE)


def summary_rows(report: str) -> str:
    """The report's last table in Markdown, without its header."""
    lines = report.strip().rpartition("\n\n")[2].splitlines()
    if not lines[0].startswith("MEASUREMENT"):
        raise SystemExit("error: the report does not end with its summary")
    return "".join(f"| {' | '.join(re.split(r'  +', line))} |\n" for line in lines[1:])


def measurements(report: str) -> str:
    """The report's charts and claims. The manual explains its example elsewhere, and the README has its summary."""
    found = MEASUREMENTS.search(report)
    if not found:
        raise SystemExit("error: the report has no times")
    return found[0]


def publish(report: str, root: Path) -> None:
    page, readme = root / PAGE, root / "README.md"
    rows = summary_rows(report)
    new_page, blocks = BLOCK.subn(lambda _: measurements(report), page.read_text(encoding="utf-8"))
    new_readme, tables = ROWS.subn(lambda match: match[1] + rows, readme.read_text(encoding="utf-8"))
    if (blocks, tables) != (1, 1):
        raise SystemExit(f"error: {PAGE} needs one generated block, and README.md one table of measurements")
    page.write_text(new_page, encoding="utf-8")
    readme.write_text(new_readme, encoding="utf-8")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("report", type=Path, help="the file paper.txt that `make paper` has written")
    publish(parser.parse_args().report.read_text(encoding="utf-8"), Path(__file__).parents[2])
