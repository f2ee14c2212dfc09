"""What another user of the machine may do, and commands that edit an operator's file, also under the operator's own locks."""

import ctypes
import fcntl
import json
import os
import shutil
import socket
import struct
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from helpers.sites import PARCELS, Site, new_key

from tools.cluster import TIMEOUT, cli, until
from tools.cluster.commands import binary, environment

NOBODY = 65534


@pytest.fixture(scope="module")
def home():
    """A directory of an unprivileged user, with a copy of the binary."""
    if os.getuid() != 0:
        pytest.skip("only root can create the files of another user")
    # Other users cannot enter pytest's directories.
    with tempfile.TemporaryDirectory() as directory:
        shutil.copy(binary(), Path(directory, "rekindle"))
        os.chown(directory, NOBODY, NOBODY)
        yield Path(directory)


def run_as_nobody(home, *arguments, **variables):
    user = {"user": NOBODY, "group": NOBODY, "extra_groups": []}
    options = {"cwd": home, "env": environment(**variables), "capture_output": True, "text": True, "timeout": 2 * TIMEOUT}
    return subprocess.run([home / "rekindle", *arguments], **user, **options)


def test_the_owner_rotates_a_key_whose_group_is_another(home):
    key = new_key(home / "key")
    os.chown(key, NOBODY, 0)
    done = run_as_nobody(home, "cluster", "key", "rotate", key)
    assert done.returncode == 0, done.stderr
    assert (len(key.read_text().split()), key.stat().st_uid, key.stat().st_mode & 0o777) == (2, NOBODY, 0o600)


def test_a_rotation_does_not_take_a_key_from_its_readers(home):
    key = new_key(home / "shared-key")
    os.chown(key, 0, NOBODY)
    key.chmod(0o440)
    assert "cannot keep its owner" in run_as_nobody(home, "cluster", "key", "rotate", key).stderr
    assert (len(key.read_text().split()), key.stat().st_uid) == (1, 0)


def test_an_operator_continues_the_receipt_of_another(home, tmp_path):
    receipt = home / "receipt.json"
    with Site(tmp_path / "site", node_flags=["--insecure"]) as site:
        site.deploy(PARCELS)
        for id in "first", "second":
            site.complete("measure", id, "ada")
        site.cli("session", "erase", "first", "--receipt", receipt)
        receipt.chmod(0o644)
        done = run_as_nobody(home, "session", "erase", "second", "--receipt", receipt, REKINDLE_ENDPOINTS=site.endpoints[0])
    assert done.returncode == 0, done.stderr
    assert all(f'"{id}"' in receipt.read_text() for id in ("first", "second"))


def exchange(user, address, request):
    """Sends bytes through a socket of that user, and returns everything that the server answers."""

    def open_socket():
        # This changes only the calling thread, and a socket belongs to the user who opens it.
        ctypes.CDLL(None).setfsuid(user)
        return socket.socket()

    host, _, port = address.partition(":")
    with ThreadPoolExecutor(1) as thread, thread.submit(open_socket).result() as connection:
        connection.settimeout(TIMEOUT)
        connection.connect((host, int(port)))
        connection.sendall(request)
        return connection.makefile("rb").read()


def test_a_cluster_without_a_secret_admits_only_its_owner(home, tmp_path):
    site = Site(tmp_path / "site", agents=())
    web, agent = site.ports.reserve(), site.ports.reserve()
    site.node_flags = ["--web", web]
    with site:
        site.start_agent(listen=agent)
        site.wait_for_agent()
        refused = run_as_nobody(home, "session", "list", REKINDLE_ENDPOINTS=site.endpoints[0])
        assert refused.returncode != 0 and "admits only the user who started it" in refused.stderr

        def status(user, path):
            return int(exchange(user, web, f"GET {path} HTTP/1.0\r\nhost: localhost\r\n\r\n".encode()).split()[1])

        for path in "/api/v1/sessions", "/api/cluster":
            assert (status(0, path), status(NOBODY, path)) == (200, 403)
        link = "/api/v1/callbacks/unknown/" + "0" * 32
        assert status(NOBODY, link) == status(0, link) != 403

        header = json.dumps({"type": "attach", "agent": "agent"}).encode()
        attach = struct.pack(">QII", 0, len(header), 0) + header
        for address in site.endpoints[0], agent:
            until(lambda address=address: b"speaks worker protocol 0" in exchange(0, address, attach))
            assert b"admits only the user who started it" in exchange(NOBODY, address, attach)


@pytest.mark.parametrize("locked", [".", "key"])
def test_a_script_may_hold_its_own_lock_during_a_rotation(tmp_path, locked):
    key = new_key(tmp_path / "key")
    descriptor = os.open(tmp_path / locked, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        cli("cluster", "key", "rotate", key)
    finally:
        os.close(descriptor)
    assert len(key.read_text().split()) == 2 and os.listdir(tmp_path) == ["key"]
