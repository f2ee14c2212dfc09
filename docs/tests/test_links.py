"""Links between pages, and paths that pages and source files mention, must resolve."""

import re

import pytest
from pages import ROOT, broken_links, find_files, local_links

PAGES = find_files(ROOT, ".md")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_resolve(page):
    assert broken_links(page) == []


def test_every_page_of_the_manual_is_in_the_index():
    index = ROOT / "docs/README.md"
    assert index in {target for _, target, _ in local_links(ROOT / "README.md")}
    linked = {index} | {target for _, target, _ in local_links(index)}
    manual = find_files(ROOT / "docs", ".md")
    assert manual
    assert [page for page in manual if page not in linked] == []


def test_source_paths_in_the_architecture_page_exist():
    paths = re.findall(r"`(\w+/(?:src|tests|testdata|proto)/[\w/.]*)`", (ROOT / "ARCHITECTURE.md").read_text("utf-8"))
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_pages_named_in_source_files_exist():
    named = {
        (str(source.relative_to(ROOT)), page)
        for source in find_files(ROOT, ".rs", ".proto")
        for page in re.findall(r"\bdocs/[\w/-]+\.md", source.read_text("utf-8"))
    }
    assert named
    assert sorted((source, page) for source, page in named if not (ROOT / page).exists()) == []


def test_missing_files_and_anchors_are_reported(tmp_path):
    (tmp_path / "other.md").write_text("# The `step` line\n## Twice\n## Twice\n```sh\n# comment\n```\n")
    page = tmp_path / "page.md"
    page.write_text(
        "# Top\n[a](other.md#the-step-line) [b](other.md#twice-1) [c](#top) [d](https://example.org/x) `[e](code)`\n"
        "[f](gone.md) [g](other.md#comment) [`h`](#bottom) ![i](gone.png)\n"
    )
    assert broken_links(page) == ["gone.md", "other.md#comment", "#bottom", "gone.png"]
