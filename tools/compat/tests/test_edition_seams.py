"""Each SDK and the engine turn an edition into named rules in one file, and compare editions nowhere else."""

import re
import subprocess

import pytest

from tools.cluster import ROOT

SEAMS = {
    "clients/python/rekindle/editions.py",
    "clients/rust-sdk/src/edition.rs",
    "clients/typescript/src/editions.ts",
    "statemachine/model/src/interactions/ledger/edition.rs",
}
SHIPPED = "agent cli clients/python clients/rust-macros clients/rust-sdk clients/typescript connectors frontends node statemachine"
EXEMPT = re.compile(r"(^|/)(tests?|testdata|released)(/|\.\w+$)")
COMMENT = re.compile(r"(?m)(//|# |^\s*(/\*|\* )).*")
COMPARISON = re.compile(
    r"""edition[\w.]*(\([\w.]*\))?\ *(([<>]=?|[=!]==?)\ *(Some\()?\d | (not\ )?in\ [(\[{]\d)
    | \d\ *([<>]=?|[=!]==?)\ *[\w.]*edition
    | (match\ |matches!\(|switch\ \()[\w.]*edition\b(\ \{|:(?!:)|,|\))
    | is_edition_?\d | edition_\d_memo""",
    re.IGNORECASE | re.VERBOSE,
)


def compares(source):
    return bool(COMPARISON.search(COMMENT.sub("", source)))


def test_only_the_seams_compare_editions():
    files = (file for part in SHIPPED.split() for file in sources(part))
    assert {file for file in files if compares((ROOT / file).read_text("utf-8"))} == SEAMS


def sources(part):
    command = ["grep", "-rlis", "edition", part, "--exclude-dir=node_modules", *(f"--include=*.{it}" for it in ("py", "rs", "ts"))]
    found = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.splitlines()
    return [file for file in found if not EXEMPT.search(file)]


@pytest.mark.parametrize(
    "source",
    ["run.edition >= 3", "edition in (2, 3)", "self.edition_of(role) < 3", "edition.present === 3", "matches!(edition, 2 | 3)", "3 <= it.edition"],
)
def test_a_planted_comparison_is_found(source):
    assert compares(source) and not compares(f"// {source}")
