"""The package needs nothing that only Linux has.

These tests also run on macOS and Windows, against the installed wheel, and so use nothing else from the repository.
"""

import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

HIDDEN = Path(__file__).with_name("hidden")


def python(source):
    """Runs a program without the modules of Linux, and returns its output."""
    path = os.pathsep.join(filter(None, [str(HIDDEN), os.environ.get("PYTHONPATH")]))
    command = [sys.executable, "-c", textwrap.dedent(source)]
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": path}, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


def test_every_module_can_be_imported():
    imported = python("""
        import importlib, pathlib, select, sys
        assert sys.modules["fcntl"] is None and not hasattr(select, "epoll")
        optional = "numpy openpyxl opentelemetry pandas polars pyarrow pydantic pydantic_core".split()
        sys.modules.update(dict.fromkeys(optional))
        import rekindle
        root = pathlib.Path(rekindle.__file__).parent
        for file in root.rglob("*.py"):
            parts = [part for part in file.relative_to(root).with_suffix("").parts if part != "__init__"]
            if parts and parts[0] not in ("langgraph", "mcp", "openai_agents", "pydantic_ai", "sql"):
                try:
                    print(importlib.import_module(".".join(["rekindle", *parts])).__name__)
                except ModuleNotFoundError as error:
                    assert error.name.partition(".")[0] in optional, error
    """)
    assert {"rekindle.client.aio", "rekindle.testing.runner", "rekindle.worker.process"} <= set(imported.split())


@pytest.mark.skipif(sys.platform != "linux", reason="the engine's simulator is a Linux program")
def test_the_test_kit_crashes_a_workflow():
    result = python("""
        import rekindle.testing
        app = rekindle.App("portable")

        @app.workflow
        async def double(ctx, number):
            return await ctx.step("double", lambda: 2 * number, idempotent=True)

        print(rekindle.testing.run(double, 21, crash="everywhere"))
    """)
    assert result == "42"


def test_the_client_and_an_attached_worker_run():
    assert python(f"""
        import sys
        sys.path.insert(0, {str(HIDDEN.parent)!r})
        import test_attached_worker as tests
        tests.test_a_large_value_travels_both_ways(tests.Scripted())
        print("passed")
    """) == "passed"
