"""Runs the tutorials and task pages against the binary that $REKINDLE names. The example workers must be beside it, and the
`rekindle` package must be installed in this Python, as `make test` arranges.
"""

import shutil

import pytest
import tutorial
from pages import ROOT, find_files

# Text that each page promises and its commands must print.
EXPECTED = {
    "README.md": ["shipping payment of 42"],
    "docs/guides/install.md": ["book: paid 42"],
    "docs/deployment-files/python-workers.md": [
        "reader: 4 lines, {'one': 1, 'fish': 8, 'two': 1, 'red': 1, 'blue': 2, 'black': 1, 'old': 1, 'new': 1}"
    ],
}
# The pages that every new user runs. The others are in the slow tier.
FIRST_PAGES = ("README.md", "docs/guides/install.md")
# A page with an `output` block is run without being listed above.
PAGES = sorted(
    set(EXPECTED)
    | {
        str(page.relative_to(ROOT))
        for page in find_files(ROOT / "docs", ".md")
        if tutorial.promised_lines(page.read_text(encoding="utf-8"))
    }
)


@pytest.fixture
def checkout(tmp_path):
    """The parts of the repository that tutorials use, copied so that they leave no files behind."""
    directory = tmp_path / "checkout"
    for part in ("examples", "clients/python"):
        shutil.copytree(ROOT / part, directory / part, ignore=shutil.ignore_patterns(".*", "__pycache__", "target"))
    yield directory
    # Data directories hold large reserve files.
    shutil.rmtree(directory, ignore_errors=True)


@pytest.mark.independent
@pytest.mark.parametrize(
    "page", [page if page in FIRST_PAGES else pytest.param(page, marks=pytest.mark.slow) for page in PAGES]
)
def test_page_works_as_printed(page, checkout, rekindle):
    text = (ROOT / page).read_text(encoding="utf-8")
    assert tutorial.script(text) != tutorial.script("")
    output = tutorial.run(text, checkout, rekindle)
    assert tutorial.missing_lines(text, output) == [], output
    for expected in EXPECTED.get(page, []):
        assert expected in text
        assert expected in output, output


def test_every_tutorial_is_run():
    assert {str(page.relative_to(ROOT)) for page in (ROOT / "docs/tutorials").glob("*.md")} <= set(PAGES)


def test_a_failing_command_fails_the_page(tmp_path, rekindle):
    page = "`a.txt`\n\n```text\nit's here\n```\n\n```sh\ncat a.txt\nfalse\necho unreachable\n```\n"
    with pytest.raises(tutorial.TutorialFailed) as failure:
        tutorial.run(page, tmp_path, rekindle)
    assert str(failure.value) == "exit status 1\nit's here\nfailed: false\n"


def test_output_that_was_not_printed_is_reported():
    page = "```output\ntook … ms\npaid   42\nrefunded (once)\nfirst…last\n```\n"
    assert tutorial.missing_lines(page, "it took 17 ms\npaid 42\nfirst\nlast\n") == ["refunded (once)", "first…last"]
