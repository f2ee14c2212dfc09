"""Reads the repository's Markdown: code blocks, links and heading anchors."""

from __future__ import annotations

import os
import re
from collections import Counter
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]

FENCE = re.compile(r"^```([^\n]*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
CODE_SPAN = re.compile(r"`[^`\n]*`")
LINK = re.compile(r"\]\(([^)\s]+)\)")
HEADING = re.compile(r"^#+ +(.*)$", re.MULTILINE)


@dataclass(frozen=True)
class Block:
    """A fenced code block, with the last non-empty line before it."""

    language: str
    code: str
    caption: str


def find_files(root: Path, *suffixes: str) -> list[Path]:
    """Every such file below `root`, except in hidden directories, build directories and virtual environments."""
    found = []
    for directory, children, files in os.walk(root):
        if "CACHEDIR.TAG" in files or "pyvenv.cfg" in files:
            children.clear()
            continue
        children[:] = [name for name in children if not name.startswith(".") and name not in ("target", "node_modules")]
        found += [Path(directory, name) for name in files if name.endswith(suffixes)]
    return sorted(found)


def blocks(text: str) -> list[Block]:
    return [
        Block(match[1], match[2], text[: match.start()].rstrip().rpartition("\n")[2]) for match in FENCE.finditer(text)
    ]


def anchors(text: str) -> set[str]:
    """The anchors that GitHub generates for the headings."""
    seen: Counter[str] = Counter()
    found = set()
    for heading in HEADING.findall(FENCE.sub("", text)):
        slug = re.sub(r"[^\w\- ]", "", LINK.sub("", heading).strip().lower()).replace(" ", "-")
        found.add(f"{slug}-{seen[slug]}" if seen[slug] else slug)
        seen[slug] += 1
    return found


def local_links(page: Path) -> list[tuple[str, Path, str]]:
    """Each relative link as written, with its target and anchor."""
    prose = CODE_SPAN.sub("", FENCE.sub("", page.read_text(encoding="utf-8")))
    found = []
    for link in LINK.findall(prose):
        if not re.match(r"[a-z]+:", link):
            path, _, anchor = unquote(link).partition("#")
            found.append((link, (page.parent / path).resolve() if path else page, anchor))
    return found


def broken_links(page: Path) -> list[str]:
    return [
        link
        for link, target, anchor in local_links(page)
        if not target.exists()
        or (anchor and target.suffix == ".md" and anchor not in anchors(target.read_text(encoding="utf-8")))
    ]
