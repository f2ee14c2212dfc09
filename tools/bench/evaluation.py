"""Copies the times that `make paper` has measured into the manual, and its summary into the README."""

import argparse
import re
from pathlib import Path

PAGE = "docs/reference/benchmarks.md"
BLOCK = re.compile(r"(?<=<!-- written by `make evaluation` -->\n```text\n).*?(?=^```$)", re.DOTALL | re.MULTILINE)
CHART = re.compile(r"with (\d+ ms) per unit of work\n(.*?)(?=^The |^\d\. )", re.DOTALL | re.MULTILINE)
BAR = re.compile(r"^(\S+, \w+ crash(?:es)?)?  +(\w+(?: \w+)*)  +█* +(\d+) ms(?: +(\d+) events? redone)?", re.MULTILINE)
CLAIMS = re.compile(r"^\d\. The paper's claims\n\n(.*?\n)\n\d\. Summary\n", re.DOTALL | re.MULTILINE)
# The header of the README's table of figures, and the rows below it that an earlier run has written.
ROWS = re.compile(r"^(\| measurement .*\n\|[-|]+\n)(?:\| (?:runs that get stuck|time to finish) .*\n)*", re.MULTILINE)


def summary_rows(report: str) -> str:
    """The report's last table in Markdown, without its header."""
    lines = report.strip().rpartition("\n\n")[2].splitlines()
    if not lines[0].startswith("MEASUREMENT"):
        raise SystemExit("error: the report does not end with its summary")
    return "".join(f"| {' | '.join(re.split(r'  +', line))} |\n" for line in lines[1:])


def times(report: str) -> list[list[str]]:
    """The report's charts as a table with a row for each case, and a column for each contender."""
    rows: list[list[str]] = []
    contenders: dict[str, None] = {}
    for unit, chart in CHART.findall(report):
        for case, contender, time, redone in BAR.findall(chart):
            if case:
                rows.append([unit, case])
            contenders[contender.upper()] = None
            rows[-1].append(f"{time}/{redone}" if redone else time)
    return [["UNIT", "CASE", *contenders], *rows]


def measurements(report: str) -> str:
    """The report's times and claims. The manual explains its example elsewhere, and the README has its summary."""
    table, claims = times(report), CLAIMS.search(report)
    if len(table) == 1 or not claims:
        raise SystemExit("error: the report lacks its charts or its claims")
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    lines = ("  ".join(map(str.ljust, row, widths)).rstrip() for row in table)
    return "\n".join([*lines, "", claims[1]])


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
