"""Imports successive releases of one app into this process."""

import importlib
import sys
import tempfile
from pathlib import Path


def edit(source, changes):
    for old, new in changes.items():
        assert old in source, old
        source = source.replace(old, new)
    return source


def release(monkeypatch, tmp_path, source):
    """Returns the module `edited`. A line `#: NAME` in the source starts the module of that name."""
    directory = Path(tempfile.mkdtemp(dir=tmp_path))
    for part in f"edited\n{source}".split("\n#: "):
        name, _, text = part.partition("\n")
        (directory / f"{name}.py").write_text(text)
    for name in [name for name in sys.modules if name.startswith("edited")]:
        del sys.modules[name]
    monkeypatch.syspath_prepend(directory)
    return importlib.import_module("edited")
