"""Runs a module's `main` in its own network namespace, with only loopback up and a clean environment."""

import argparse
import asyncio
import importlib
import json
import os
import resource
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path

import psutil

from harness import processes

ROOT = Path(__file__).resolve().parents[1]
REPOSITORY = ROOT.parents[2]
# These prevent Ray's usage reports, its search for its own address through a public resolver, and Temporal's version check.
# Ray also asks cloud metadata addresses unless RAY_CLUSTER_FILE exists, even with usage reports off. The systems' own
# modules turn off Ray's dashboard, the version check of Temporal's server, and the telemetry of DBOS.
OFFLINE = {
    "RAY_USAGE_STATS_ENABLED": "0",
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    "TEMPORAL_VERSION_CHECK_DISABLED": "1",
}
RAY_CLUSTER_FILE = "ray_bootstrap_config.yaml"


def add_options(parser: argparse.ArgumentParser) -> None:
    """Adds the options that every benchmark has."""
    binary = os.environ.get("REKINDLE") or str(REPOSITORY / "target/release/rekindle")
    parser.add_argument("--rekindle", type=os.path.abspath, default=binary, help="an optimised binary")
    # The default is this checkout's, so that an installed copy cannot be out of date.
    sdk = str(REPOSITORY / "clients/python")
    parser.add_argument("--sdk", type=os.path.abspath, default=sdk, help="the `clients/python` of that binary")
    parser.add_argument("--node-options", type=shlex.split, default=[], help="more options for `rekindle node start`")
    parser.add_argument("--work", type=os.path.abspath, default="/var/tmp", help="a short path on a real disk")
    parser.add_argument("--keep", action="store_true", help="keep data and logs also after a successful run")


def require_build(parser: argparse.ArgumentParser, binary: str, sdk: str) -> None:
    """Exits with a usage error unless both parts of a build exist."""
    if not os.access(binary, os.X_OK):
        parser.error(f"{binary} is not an executable")
    if not Path(sdk, "rekindle", "__init__.py").exists():
        parser.error(f"{sdk} does not contain the Python package `rekindle`")


def run(module: str, options: argparse.Namespace, timeout: float) -> bool:
    """Calls `await module.main(options)` in a new sandbox and directory. Returns whether it succeeded."""
    if os.geteuid() != 0:
        sys.exit("error: creating a network namespace requires root")
    processes.adopt_orphans()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    directory = Path(tempfile.mkdtemp(prefix="rb", dir=options.work))
    directory.chmod(0o755)
    (directory / RAY_CLUSTER_FILE).write_text("provider: {type: local}\n")
    environment = OFFLINE | {
        "HOME": str(directory),
        "LANG": "C.UTF-8",
        "OMP_NUM_THREADS": "1",
        "PATH": os.environ["PATH"],
        "PYTHONPATH": f"{ROOT}:{options.sdk}:{REPOSITORY}",
        "PYTHONUNBUFFERED": "1",
    }
    command = ["unshare", "--net", sys.executable, "-m", "harness.sandbox", module, json.dumps(vars(options))]
    child = subprocess.Popen(command, cwd=directory, env=environment, stdin=subprocess.DEVNULL)
    try:
        child.wait(timeout)
    except subprocess.TimeoutExpired:
        print(f"error: {module} did not finish within {timeout:g} s", flush=True)
    finally:
        succeeded = child.poll() == 0
        processes.stop_descendants()
        if succeeded and not options.keep:
            shutil.rmtree(directory)
        else:
            print(f"data and logs are in {directory}", flush=True)
    return succeeded


def require_isolation() -> None:
    """Raises unless this process runs in the sandbox."""
    interfaces = [name for name, state in psutil.net_if_stats().items() if "up" in state.flags.split(",")]
    configured = OFFLINE.items() <= os.environ.items() and (Path.home() / RAY_CLUSTER_FILE).exists()
    if set(interfaces) - {"lo"} or not configured:
        raise RuntimeError("this code runs only in the sandbox: start it with compare.py or scale.py")


async def _main(module: str, options: argparse.Namespace) -> None:
    try:
        succeeded = await importlib.import_module(module).main(options)
    except Exception:
        traceback.print_exc()
        succeeded = False
    # Client libraries may block a normal exit. The parent stops the remaining processes.
    os._exit(0 if succeeded else 1)


if __name__ == "__main__":
    require_isolation()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    processes.adopt_orphans()
    asyncio.run(_main(sys.argv[1], argparse.Namespace(**json.loads(sys.argv[2]))))
