"""The site's tables of limits are generated from the files that the page links to."""

import re

import pytest
from pages import ROOT, local_links

from tools.site import limits

SOURCES = [target for _, target, _ in local_links(ROOT / "docs/reference/limits.md") if target.name == "limits.rs"]


def test_the_page_has_the_limits_of_apps_clusters_and_agents():
    assert len(set(SOURCES)) == 3


@pytest.mark.parametrize("path", SOURCES, ids=lambda path: str(path.relative_to(ROOT)))
def test_every_limit_has_a_row(path):
    source = path.read_text(encoding="utf-8")
    names = re.findall(r"^ *pub (?:const )?(\w+):", source, re.MULTILINE)
    assert names
    assert re.findall(r"^\| `(\w+)`", limits.table(source), re.MULTILINE) == names


def test_a_row_has_the_value_with_its_unit_and_the_whole_comment():
    source = (
        "/// One line,\n/// and [`KEEP_MS`].\npub const ID_BYTES: usize = 64 * 1_024;\n"
        "/// Age.\npub const KEEP_MS: u64 = 10 * 60_000;\n"
        "/// Two.\npub const PAIR_BYTES: usize = ID_BYTES + ID_BYTES;\n"
        "pub struct Limits {\n    /// Logs.\n    pub logs: usize,\n}\n"
        "Limits { logs: 1 << 12 }\n"
    )
    assert limits.table(source).splitlines()[2:] == [
        "| `ID_BYTES` | 64 KiB | One line, and `KEEP_MS`. |",
        "| `KEEP_MS` | 10 min | Age. |",
        "| `PAIR_BYTES` | 128 KiB | Two. |",
        "| `logs` | 4,096 | Logs. |",
    ]
