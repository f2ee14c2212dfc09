"""A rollout of the user's image and its undoing, with TLS. ROLLOUT_SESSIONS sets the number of waiting sessions."""

import importlib.util
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tools.cluster import ROOT, SDK, TIMEOUT, Commands, until

pytestmark = [pytest.mark.slow, pytest.mark.compose]

SESSIONS = int(os.environ.get("ROLLOUT_SESSIONS", "20"))
PROJECT = f"rekindle-rollout-{os.getpid()}"
APP = """
import os
import rekindle

app = rekindle.App("shop")

# Idempotent, so that a repeat would show in the file.
@rekindle.step(idempotent=True)
def note(session, what):
    with open("/data/effects", "a") as file:
        file.write(f"{session} {what} {os.environ['TAG']}\\n")

@app.workflow
async def order(ctx):
    await note(ctx.session, "reserve")
    await ctx.signal("pay")
    await note(ctx.session, "charge")
    await ctx.signal("ship")
    await note(ctx.session, "ship")
"""
DOCKERFILE = """
FROM rekindle:local
RUN rm /usr/local/bin/rekindle
COPY . /app
WORKDIR /app
ARG TAG
ENV TAG=$TAG
"""


def run(*command: str | Path, **variables: str) -> str:
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout.strip()


@pytest.fixture
def images(built_image: None, tmp_path: Path, unavailable: Callable[[str], None]) -> Iterator[None]:
    """Builds two versions of the app's image, with this environment's copy of the SDK's dependencies."""
    python = run("docker", "run", "--rm", "--entrypoint=python3", "rekindle:local", "--version")
    if not python.startswith(f"Python 3.{sys.version_info.minor}."):
        unavailable(f"the image has {python}, which cannot load this environment's grpcio")
    context = tmp_path / "image"
    shutil.copytree(SDK / "rekindle", context / "rekindle")
    for package in ("grpc", "google.protobuf", "google._upb"):
        (source,) = importlib.util.find_spec(package).submodule_search_locations
        shutil.copytree(source, context.joinpath(*package.split(".")))
    shutil.copy(importlib.util.find_spec("typing_extensions").origin, context)
    (context / "app.py").write_text(APP)
    (context / "Dockerfile").write_text(DOCKERFILE)
    for tag in ("v1", "v2"):
        run("docker", "build", f"--build-arg=TAG={tag}", f"--tag={PROJECT}:{tag}", context)
    yield
    subprocess.run(["docker", "image", "rm", f"{PROJECT}:v1", f"{PROJECT}:v2"], capture_output=True)


@pytest.fixture
def compose(images: None, tmp_path: Path) -> Iterator[Callable[..., str]]:
    program = os.environ.get("COMPOSE", "docker-compose").split()
    command = [*program, "-p", PROJECT, "-f", ROOT / "docker" / "compose.tls.yaml"]
    settings = {"TRUST": str(tmp_path / "trust"), "WORKER_IMAGE": PROJECT, "NODE_PORT": "", "LEASE_TTL": "60s"}

    def compose(*arguments: str, **variables: str) -> str:
        return run(*command, *arguments, COMPOSE_HTTP_TIMEOUT=str(TIMEOUT), **settings, **variables)

    yield compose
    try:
        print(compose("--profile=worker", "logs", "--no-color", "--tail=15"))
    finally:
        compose("--profile=worker", "down", "--volumes", "--timeout=1")


def test_a_rollout_and_its_undoing_strand_no_session(compose: Callable[..., str], tmp_path: Path) -> None:
    admin, trust = Commands(), tmp_path / "trust"
    admin.cli("tls", "create", trust, "--host", "node1,node2,node3,east,west,127.0.0.1")
    compose("up", "-d")
    admin.endpoints = [compose("port", "node1", "7101")]
    admin.environment |= {"REKINDLE_SECRET_FILE": str(trust / "secret"), "REKINDLE_TLS_DIR": str(trust / "client")}
    # A new cluster needs a moment to raise its feature level.
    create = ["cluster", "token", "create", "shop", trust / "worker.token", "--worker", "shop"]
    until(lambda: admin.run(*create).returncode == 0, "a token")

    def wait_on(tag: str, sessions: int) -> None:
        def is_settled() -> bool:
            return any(
                [(revision["version"], revision["sessions"]) for revision in app["revisions"]] == [(tag, sessions)]
                and app["sessions"]["waiting"] == sessions
                and [worker["version"] for worker in app["workers"]] == [tag, tag]
                for app in admin.json("app", "workers")["apps"]
            )

        until(is_settled, f"{sessions} sessions to wait on {tag}")

    def roll_out(tag: str, sessions: int, *, is_rollback: bool = False) -> None:
        compose("up", "-d", "--scale", "worker=2", "worker", WORKER_TAG=tag)
        if is_rollback:
            until(lambda: admin.run("app", "release", "shop", tag).returncode == 0, f"workers of {tag}")
        wait_on(tag, sessions)

    roll_out("v1", 0)
    with admin.client(token_file=trust / "worker.token", tls_dir=trust / "client") as client:
        orders = [client.start("shop", id=f"order-{number}") for number in range(SESSIONS)]
        wait_on("v1", SESSIONS)
        roll_out("v2", SESSIONS)
        for order in orders:
            order.send("pay")
        wait_on("v2", SESSIONS)
        roll_out("v1", SESSIONS, is_rollback=True)
        for order in orders:
            order.send("ship")
        for order in orders:
            order.result(TIMEOUT)

    worker = compose("ps", "-q", "worker").split()[0]
    expected = [f"{order.id} {effect}" for order in orders for effect in ("reserve v1", "charge v2", "ship v1")]
    assert sorted(run("docker", "exec", worker, "cat", "/data/effects").splitlines()) == sorted(expected)
    assert run("docker", "exec", worker, "ls", "/trust").split() == ["ca.pem", "token"]
    assert "SECRET" not in run("docker", "exec", worker, "env")
