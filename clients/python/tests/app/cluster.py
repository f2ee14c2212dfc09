"""Three nodes and an agent on loopback, for the end-to-end tests."""

import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path

import rekindle

TIMEOUT = 120


def until(condition):
    """Returns the first true value of `condition`."""
    deadline = time.monotonic() + TIMEOUT
    while not (value := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.02)
    return value


def finish_pool(handle, limit_file):
    """Lets the pool of `jobs/score.py` end soon. Returns the number of its items."""
    handle.pause()
    until(lambda: handle.status().status == "paused")
    items = [output["item"] for output in handle.outputs("writer", follow=False)]
    # The reader is ahead of the outputs by the messages that the writer has yet to receive.
    limit = max(items) + 2_000
    limit_file.write_text(str(limit))
    handle.resume()
    handle.result(TIMEOUT)
    return limit


def free_endpoints(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{reserved.getsockname()[1]}" for reserved in sockets]


class Cluster:
    """With `secure`, it requires TLS and its secret or a token. With a `snapshot`, its single node is restored."""

    def __init__(self, directory, nodes=3, secure=False, snapshot=None, blobs=None, node_flags=()):
        self.directory = directory
        self.binary = os.environ.get("REKINDLE") or shutil.which("rekindle")
        assert self.binary, "set REKINDLE to the path of the binary"
        self.endpoints = free_endpoints(nodes)
        self.secure = secure
        self.snapshot = snapshot
        self.blobs = blobs
        self.node_flags = node_flags
        self.processes = {}
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("REKINDLE_")} | {
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "REKINDLE_ENDPOINTS": ",".join(self.endpoints),
            "REKINDLE_TIMEOUT": f"{TIMEOUT}s",
            "LEDGER": str(directory / "ledger.db"),
        }

    def __enter__(self):
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for process in reversed(self.processes.values()):
            process.kill()
            process.wait()

    def _start(self):
        if self.secure:
            self.cli("tls", "create", "tls", "--host", "127.0.0.1")
            self.environment["REKINDLE_SECRET_FILE"] = str(self.directory / "tls" / "secret")
            self.environment["REKINDLE_TLS_DIR"] = str(self.directory / "tls" / "client")
        if self.snapshot:
            printed = self.cli(
                "cluster", "snapshot", "restore", self.snapshot, "--data-dir", "n", "--at", *self.endpoints, *self._blobs()
            )
            self._spawn("restored", *re.search(r"rekindle (node start .*)", printed)[1].split())
        for number in range(1, 1 if self.snapshot else len(self.endpoints) + 1):
            self.start_node(number)
        self.start_agent()

    def start_agent(self, name="agent"):
        flags = ["--name", name, "--listen", "127.0.0.1:0", "--data-dir", name, *self._blobs()]
        self._spawn(name, "agent", "start", *flags)

    def _blobs(self):
        return ["--blobs", f"file://{self.blobs}"] if self.blobs else []

    def restart_agent(self):
        self.processes["agent"].kill()
        self.processes["agent"].wait()
        self.start_agent()

    def start_node(self, number):
        peers = ",".join(f"{id}={endpoint}" for id, endpoint in enumerate(self.endpoints, 1))
        # A slow machine must not look like a failure.
        timing = ["--lease-ttl", "60s", "--heartbeat", "200ms", "--election-timeout", "1s"]
        identity = ["--id", str(number), "--peers", peers, "--data-dir", f"n{number}"]
        self._spawn(number, "node", "start", *identity, *timing, *self.node_flags)

    def _spawn(self, name, *arguments):
        if self.secure:
            arguments = (*arguments, "--tls-dir", f"tls/{arguments[0]}")
        with open(self.directory / f"{name}.log", "a") as log:
            self.processes[name] = subprocess.Popen(
                [self.binary, *arguments], cwd=self.directory, env=self.environment, stdout=log, stderr=log
            )

    def leader(self):
        return until(lambda: json.loads(self.cli("cluster", "status", "-o", "json"))["leader_id"])

    def cli(self, *arguments):
        process = subprocess.run(
            [self.binary, *arguments], cwd=self.directory, env=self.environment, capture_output=True, text=True
        )
        assert process.returncode == 0, process.stderr
        return process.stdout

    def deploy(self, file):
        self.cli("deploy", file)

    def client(self, **options):
        return rekindle.Client(self.endpoints, timeout=TIMEOUT, **options)
