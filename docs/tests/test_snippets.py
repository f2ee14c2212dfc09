"""Every code block of the tutorials and task pages is checked, whether or not its page is run."""

import pytest
from pages import ROOT, Block, blocks, find_files
from snippets import problems

SECTIONS = ("tutorials", "concepts", "guides", "deployment-files")
PAGES = [ROOT / "README.md", *(page for section in SECTIONS for page in find_files(ROOT / "docs" / section, ".md"))]
VALID = "global protocol P(role a, role b) { m() from a to b; }"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_blocks_are_valid(page, rekindle):
    found = [(block.code, problems(block, rekindle)) for block in blocks(page.read_text(encoding="utf-8"))]
    assert [(problem, code) for code, problem in found if problem] == []


@pytest.mark.parametrize(
    ("block", "problem"),
    [
        (Block("python", "def f(:\n", ""), "line 1"),
        (Block("sh", "until true; do\n", ""), "syntax error"),
        (Block("sh", "rekindle session frobnicate x\n", ""), "no command `rekindle session frobnicate`"),
        (Block("sh", "true && rekindle session list \\\n  --sideways\n", ""), "has no --sideways"),
        (Block("text", VALID.replace("to b", "to c"), ""), "error"),
        (Block("text", VALID, "<!-- rejected: S001 -->"), "expected S001"),
        (Block("rust", "fn absent() {}\n", "<!-- from: Makefile -->"), "not in Makefile"),
        (Block("rust", "fn main() {}\n", ""), "nothing compiles"),
    ],
)
def test_faulty_blocks_are_reported(block, problem, rekindle):
    assert problem in "\n".join(problems(block, rekindle))
