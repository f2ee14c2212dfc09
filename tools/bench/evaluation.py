"""Copies the table and the chart of `make paper` into the manual, and its summary into the README."""

import argparse
import re
import shutil
from pathlib import Path

PAGE = "docs/reference/benchmarks.md"
CHART = "docs/reference/benchmarks/paper.svg"
SECTIONS = re.compile(r"^\d\. What each mechanism saves\n\n(.*?\n)\n\d\. Summary\n\n(.*)", re.DOTALL | re.MULTILINE)
BLOCK = re.compile(r"(?<=<!-- written by `make evaluation` -->\n).*?(?=^<!-- end -->$)", re.DOTALL | re.MULTILINE)


def replace_block(path: Path, text: str) -> None:
    page, blocks = BLOCK.subn(lambda _: text, path.read_text(encoding="utf-8"))
    if blocks != 1:
        raise SystemExit(f"error: {path} needs one generated block")
    path.write_text(page, encoding="utf-8")


def publish(results: Path, root: Path) -> None:
    sections = SECTIONS.search((results / "paper.txt").read_text(encoding="utf-8"))
    if not sections:
        raise SystemExit("error: the report lacks its table or its summary")
    replace_block(root / PAGE, f"```text\n{sections[1]}```\n")
    replace_block(root / "README.md", sections[2])
    shutil.copy(results / "paper.svg", root / CHART)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("results", type=Path, help="the directory that `rekindle-bench strategies --paper --out` has written")
    publish(parser.parse_args().results, Path(__file__).parents[2])
