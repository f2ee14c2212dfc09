"""What all Python suites share: their environment, and their distribution over the workers of xdist."""

import compileall
import gc
import os
import zlib

import pytest

from tools.cluster import ROOT, SDK, binary

CONFORMANCE = ROOT / "clients" / "conformance"
ENVIRONMENT = {
    # An installer that reached an index could download and run a public package with a name that a test invented.
    "PIP_NO_INDEX": "1",
    "UV_OFFLINE": "1",
    "npm_config_offline": "true",
    # The agent frameworks read these when they are imported.
    "FASTMCP_CHECK_FOR_UPDATES": "off",
    "LANGCHAIN_TRACING_V2": "false",
    "LANGSMITH_TRACING": "false",
    "OPENAI_AGENTS_DISABLE_TRACING": "1",
    # The plugins of installed frameworks take longer to import than the tests of an example take to run.
    "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    # Cached bytecode would hide an edit that keeps a file's size and happens within the same second.
    "PYTHONDONTWRITEBYTECODE": "1",
    # Otherwise each import of NumPy starts a spinning thread per CPU.
    "OPENBLAS_NUM_THREADS": "1",
}


def pytest_configure():
    # The developer's shell may point to a real cluster.
    for name in [name for name in os.environ if name.startswith("REKINDLE_")]:
        del os.environ[name]
    os.environ.update(ENVIRONMENT, REKINDLE=str(binary()), PYTHONPATH=str(SDK))
    # Compiling the SDK would be most of the cost of each deployment and each worker.
    for package in ("rekindle", "rekindle_worker"):
        compileall.compile_dir(SDK / package, quiet=2)


def pytest_addoption(parser):
    parser.addoption("--part", metavar="K/N", default="1/1", help="run only the Kth of N parts of the tests")


def group_of(item):
    """Tests that share a cluster stay on one worker: those of a file, and the conformance tests of a language."""
    if item.path.is_relative_to(CONFORMANCE):
        language = item.callspec.params.get("language") if hasattr(item, "callspec") else None
        # The TypeScript apps are compiled in one directory, so they stay with the tests that mix languages.
        return f"conformance-{language}" if language in ("python", "rust") else "conformance"
    return None if item.get_closest_marker("independent") else item.path.stem


def part_of(item, parts):
    """A test's part depends only on its own name, so new tests do not move the others."""
    shares_file = group_of(item) == item.path.stem
    return zlib.crc32((item.path.name if shares_file else item.name).encode()) % parts + 1


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    part, parts = map(int, config.getoption("--part").split("/"))
    if not 1 <= part <= parts:
        raise pytest.UsageError(f"--part={part}/{parts} is not between 1/{parts} and {parts}/{parts}")
    config.hook.pytest_deselected(items=[item for item in items if part_of(item, parts) != part])
    items[:] = [item for item in items if part_of(item, parts) == part]
    for item in items:
        if group := group_of(item):
            item.add_marker(pytest.mark.xdist_group(group))
    # xdist hands out groups of equal size in this order, and the longest single tests must not come last.
    items.sort(key=lambda item: not item.get_closest_marker("timeout"))


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    # Every full collection of garbage would otherwise visit all the imported frameworks.
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True)
def _own_state_directory(tmp_path_factory, request):
    # A program that several tests run would otherwise keep the embedded cluster of the first.
    directory = tmp_path_factory.getbasetemp() / "state" / f"{zlib.crc32(request.node.nodeid.encode()):08x}"
    os.environ["XDG_STATE_HOME"] = str(directory)


@pytest.fixture(scope="session")
def unavailable():
    """Returns a function that skips a test because the machine lacks something. In CI, the test fails instead."""
    return pytest.fail if os.environ.get("CI") == "true" else pytest.skip
