"""The directory of an app, which each release overwrites."""

from __future__ import annotations

import ast
import compileall
import shutil
import subprocess
import sys
from pathlib import Path

from tools.cluster import ROOT

from . import python_source, typescript_source
from .layout import Settings
from .syntax import Source

_SUPPORT = ROOT / "tools" / "generator-app"
_ESBUILD = ("esbuild", "--platform=node", "--format=cjs", "--target=es2022", "--log-level=error")


class PythonProject:
    """An app in `app.py`.

    Attributes:
        serve_command: Calls `app.serve` in a process of the user's.
    """

    program = staticmethod(python_source.program)

    def __init__(self, directory: Path, python_sdk: Path) -> None:
        self.file = directory / "app.py"
        self.serve_command = [sys.executable, "-c", "import app, signal\nwith app.app.serve(): signal.pause()"]
        for name in ("outside.py", "world.py"):
            shutil.copy(_SUPPORT / name, directory)
        compileall.compile_dir(python_sdk / "rekindle", quiet=2)

    def write(self, sources: list[Source], settings: Settings, is_minified: bool) -> None:
        """Minifying puts each statement on one line, and drops the comments."""
        for name, text in python_source.modules(sources, settings).items():
            self.file.with_stem(name).write_text(ast.unparse(ast.parse(text)) if is_minified else text)


class TypeScriptProject:
    """An app that esbuild bundles from `src/app.ts`, with the TypeScript SDK from the checkout of the Python SDK."""

    program = staticmethod(typescript_source.program)

    def __init__(self, directory: Path, python_sdk: Path) -> None:
        self.file, self._source = directory / "app.cjs", directory / "src" / "app.ts"
        self.serve_command = ["node", "--eval", 'require("./app.cjs").app.serve()']
        self._source.parent.mkdir()
        for name in ("outside.ts", "world.ts"):
            shutil.copy(_SUPPORT / name, self._source.parent)
        sdk, package = python_sdk.parent / "typescript", directory / "node_modules" / "rekindle"
        subprocess.run([*_ESBUILD, f"--outdir={package / 'dist'}", *sdk.glob("src/**/*.ts")], check=True)
        shutil.copy(sdk / "package.json", package)

    def write(self, sources: list[Source], settings: Settings, is_minified: bool) -> None:
        """Minifying renames all classes, functions and variables."""
        self._source.write_text(typescript_source.module(sources, settings))
        flags = ["--bundle", "--external:rekindle", f"--outfile={self.file}", *["--minify"] * is_minified]
        subprocess.run([*_ESBUILD, *flags, self._source], check=True)


Project = PythonProject | TypeScriptProject
PROJECTS: dict[str, type[Project]] = {"python": PythonProject, "typescript": TypeScriptProject}
