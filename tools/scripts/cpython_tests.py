"""Runs CPython's own tests in a process that serves an app, because the SDK changes clocks, generators and asyncio in place.

Usage: python tools/scripts/cpython_tests.py [REGRTEST_ARGUMENT...]

`REKINDLE` names the binary. The package `test` must be importable: Debian has it in `libpython3.X-testsuite`, and conda-forge omits it.
"""

import os
import random
import runpy
import sys
import tempfile
import time
import uuid

import rekindle

_TESTS = ["test_time", "test_datetime", "test_random", "test_uuid", "test_asyncio"]

app = rekindle.App("cpython-tests")


@app.workflow
async def read_sources(_ctx: rekindle.Context) -> str:
    """Makes the process host a role."""
    return f"{time.time()} {random.random()} {uuid.uuid4()}"


if __name__ == "__main__":
    sys.argv[1:] = sys.argv[1:] or _TESTS
    with tempfile.TemporaryDirectory() as directory:
        os.environ["REKINDLE_DIR"] = directory
        with app.serve() as client:
            client.start(read_sources).result(60)
            runpy.run_module("test", run_name="__main__")
