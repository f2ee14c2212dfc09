"""MkDocs hooks that turn the repository's Markdown, which is written for GitHub, into a self-contained site."""

from __future__ import annotations

import logging
import os
import re
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import limits
from mkdocs.structure.files import File, Files

if TYPE_CHECKING:
    from mkdocs.config.defaults import MkDocsConfig
    from mkdocs.structure.pages import Page

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
DOCS = ROOT / "docs"
IMAGES = (".png", ".svg")
# MkDocs would take either for the home page.
READMES = {ROOT / "README.md": "index.md", DOCS / "README.md": "contents.md"}

# Code comes first in the alternation, so that text in code is not taken for a link.
CODE_OR_LINK = re.compile(r"^```.*?^```$|`[^`\n]*`|\]\((?![a-z]+:|#)([^)\s#]+)(#[^)\s]*)?\)", re.MULTILINE | re.DOTALL)
FILE_CAPTION = re.compile(r"^`([\w./-]+)`\n\n```(\w+)$", re.MULTILINE)
LIMITS_LINK = re.compile(r"^\[[^]]+\]\((\S+/limits\.rs)\)$", re.MULTILINE)

log = logging.getLogger("mkdocs.hooks")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Adds the READMEs, the API references, and every file of the repository that a page links to."""
    pending = [*READMES, *(DOCS / page.src_uri for page in files.documentation_pages())]
    seen = set(pending)
    while pending:
        path = pending.pop()
        uri = site_uri(path)
        if old := files.get_file_from_path(uri):
            files.remove(old)
        if path.suffix in IMAGES:
            files.append(File.generated(config, uri, abs_src_path=str(path)))
            continue
        text, targets = relink(path, markdown(path))
        files.append(File.generated(config, uri, content=text))
        pending += [target for target in targets - seen if not target.is_relative_to(DOCS)]
        seen |= targets

    for page in (HERE / "api").glob("*.md.in"):
        files.append(File.generated(config, f"api/{page.stem}", content=page.read_text(encoding="utf-8")))
    typescript = subprocess.check_output(["node", str(HERE / "typescript-api.js")], text=True)
    files.append(File.generated(config, "api/typescript.md", content=typescript))
    files.append(File.generated(config, "wide.css", abs_src_path=str(HERE / "wide.css")))
    complete_navigation(files, config)
    return files


def on_page_markdown(text: str, *, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Shows the conventions of docs/tests/tutorial.py as titles of code blocks."""
    text = FILE_CAPTION.sub(r'```\2 title="\1"', text)
    return re.sub(r"^```output$", '```text title="Output"', text, flags=re.MULTILINE)


def site_uri(path: Path) -> str:
    if path in READMES:
        return READMES[path]
    if path.is_relative_to(DOCS):
        return str(path.relative_to(DOCS))
    suffix = "" if path.suffix in (".md", *IMAGES) else ".md"
    return f"repository/{path.relative_to(ROOT)}{suffix}"


def markdown(path: Path) -> str:
    """The page for a Markdown file, a source file or a directory. A line that only links to limits becomes their table."""
    if path.suffix == ".md":
        text = path.read_text(encoding="utf-8")
        return LIMITS_LINK.sub(lambda link: limits.table((path.parent / link[1]).read_text(encoding="utf-8")), text)
    head = f"---\nsearch:\n  exclude: true\n---\n# {path.relative_to(ROOT)}\n\n"
    if path.is_dir():
        return head + "".join(f"* `{name}`\n" for name in sorted(os.listdir(path)) if not name.startswith((".", "__")))
    return f"{head}``````{path.suffix[1:]}\n{path.read_text(encoding='utf-8')}\n``````\n"


def relink(path: Path, text: str) -> tuple[str, set[Path]]:
    """Points a page's links at their places in the site. Also returns the linked files."""
    targets = set()

    def replace(match: re.Match[str]) -> str:
        if not match[1]:
            return match[0]
        target = Path(os.path.normpath(path.parent / match[1]))
        if (target / "README.md").is_file():
            target /= "README.md"
        if not target.exists():
            log.warning("%s links to %s, which does not exist", path.relative_to(ROOT), match[1])
            return match[0]
        targets.add(target)
        return f"]({os.path.relpath(site_uri(target), os.path.dirname(site_uri(path)) or '.')}{match[2] or ''})"

    return (CODE_OR_LINK.sub(replace, text) if path.suffix == ".md" else text), targets


def complete_navigation(files: Files, config: MkDocsConfig) -> None:
    sections = {name: pages for entry in config["nav"] for name, pages in entry.items() if isinstance(pages, list)}
    entries = [entry for pages in sections.values() for entry in pages]
    listed = {uri for entry in entries for uri in (entry.values() if isinstance(entry, dict) else [entry])}
    for uri in sorted({page.src_uri for page in files.documentation_pages()} - listed):
        if section := config.extra["sections"].get(os.path.dirname(uri)):
            sections[section].append(uri)
