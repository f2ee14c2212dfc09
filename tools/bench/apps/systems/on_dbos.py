# mypy: disable-error-code="import-not-found, untyped-decorator"
"""DBOS on one PostgreSQL server with `fsync` and `synchronous_commit` on, or on SQLite. Workflows run in the client's process."""

import asyncio
import json
import os
import shutil
import socket
import socketserver
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from dbos import DBOS, SetWorkflowID

from harness import processes, versions
from programs import work
from systems.base import Approve, Conversation, Stop, System, unique

PORTS = dict(zip(work.SERVICES, (7401, 7402, 7403)))
QUEUE = "answers"
RECEIVE_TIMEOUT = 3600
POSTGRES_URL = "postgresql://postgres@127.0.0.1:5433/bench"

_connections = threading.local()


@DBOS.step()
def call_service(service: str, order: work.Order) -> work.Order:
    """The cheapest call to another process: a line of JSON on a persistent connection."""
    if (stream := getattr(_connections, service, None)) is None:
        stream = socket.create_connection(("127.0.0.1", PORTS[service])).makefile("rwb")
        setattr(_connections, service, stream)
    stream.write(json.dumps(order).encode() + b"\n")
    stream.flush()
    return dict(json.loads(stream.readline()))


@DBOS.workflow()
def process_order(order: work.Order) -> work.Order:
    for service in work.SERVICES:
        order = call_service(service, order)
    return order


@DBOS.step()
def serve_locally(service: str, order: work.Order) -> work.Order:
    return work.serve(service, order)


@DBOS.workflow()
def process_order_locally(order: work.Order) -> work.Order:
    for service in work.SERVICES:
        order = serve_locally(service, order)
    return order


@DBOS.workflow()
def asker(peer: str) -> None:
    for number in range(1, sys.maxsize):
        DBOS.send(peer, work.question(number, large=False))
        work.check_answer(number, False, DBOS.recv(timeout_seconds=RECEIVE_TIMEOUT))


@DBOS.workflow()
def answerer(peer: str, progress: str) -> None:
    for count in range(1, sys.maxsize):
        number, text = work.read_question(DBOS.recv(timeout_seconds=RECEIVE_TIMEOUT))
        work.mark(progress, number, count)
        DBOS.send(peer, [count, text])


@DBOS.workflow()
async def approval(progress: str) -> object:
    work.mark(progress)
    return await DBOS.recv_async(timeout_seconds=RECEIVE_TIMEOUT)


def launch(executor: str, queues: list[str], database_url: str = POSTGRES_URL) -> None:
    DBOS(
        config={
            "name": "bench",
            "system_database_url": database_url,
            "application_version": "1",
            "executor_id": executor,
            "enable_otlp": False,
            "log_level": "CRITICAL",
        }
    )
    DBOS.listen_queues(queues)
    DBOS.launch()


class Dbos(System):
    async def start(self) -> None:
        binaries = versions.postgres_binaries()
        os.mkdir("postgres")
        shutil.chown("postgres", "postgres")
        initdb = [f"{binaries}/initdb", "--auth=trust", "--no-sync", "postgres"]
        subprocess.run(initdb, user="postgres", check=True, stdout=subprocess.DEVNULL)
        subprocess.run(["sync", "--file-system", "postgres"], check=True)
        address = ["-h", "127.0.0.1", "-p", "5433"]
        server = [f"{binaries}/postgres", "-D", "postgres", *address, "-k", "", "-N", "200"]
        processes.spawn("postgres", "postgres", *server, user="postgres")
        probe = [f"{binaries}/pg_isready", "-q", "-U", "postgres", *address]
        await processes.until(lambda: subprocess.run(probe).returncode == 0, "PostgreSQL")
        self.threads = ThreadPoolExecutor(32)
        self.has_executor = False
        await asyncio.to_thread(launch, "client", [])

    async def prepare_orders(self) -> None:
        await asyncio.gather(*(_start_process(service) for service in work.SERVICES))

    async def order(self, order: work.Order, variant: str) -> object:
        return await asyncio.wrap_future(self.threads.submit(process_order, order))

    async def converse(self, conversation: Conversation) -> Stop:
        if not self.has_executor:
            self.has_executor = True
            await DBOS.register_queue_async(QUEUE, polling_interval_sec=0.1)
            _release(await _start_process("executor"))
        asker_id, answerer_id = unique("asker"), unique("answerer")

        def begin() -> None:
            with SetWorkflowID(answerer_id):
                DBOS.enqueue_workflow(QUEUE, answerer, asker_id, conversation.progress)
            with SetWorkflowID(asker_id):
                DBOS.start_workflow(asker, answerer_id)

        await asyncio.to_thread(begin)
        return lambda: asyncio.to_thread(DBOS.cancel_workflows, [asker_id, answerer_id])

    async def prepare_spare(self) -> None:
        self.spare = await _start_process("executor")

    def answerer_killed(self) -> None:
        _release(self.spare)

    async def wait_for_approval(self, progress: str) -> Approve:
        handle = await DBOS.start_workflow_async(approval, progress)

        async def approve(decision: str) -> object:
            await DBOS.send_async(handle.workflow_id, decision)
            return await handle.get_result()

        return approve


class DbosSqlite(System):
    """Its default database, with the steps' work in the same process. Only for W1."""

    async def start(self) -> None:
        self.threads = ThreadPoolExecutor(32)
        await asyncio.to_thread(launch, "client", [], "sqlite:///bench.sqlite")

    async def order(self, order: work.Order, variant: str) -> object:
        return await asyncio.wrap_future(self.threads.submit(process_order_locally, order))


async def _start_process(kind: str) -> subprocess.Popen[bytes]:
    ready = Path(unique("ready"))
    # Workflows are registered under their module's name, which must not be `__main__`.
    code = f"import {__name__} as module; module.run_process({kind!r}, {str(ready)!r})"
    child = processes.spawn("workers", kind, sys.executable, "-c", code, stdin=subprocess.PIPE)
    await processes.until(ready.exists, f"the {kind} process")
    return child


def _release(executor: subprocess.Popen[bytes]) -> None:
    assert executor.stdin is not None
    executor.stdin.close()


def run_process(kind: str, ready: str) -> None:
    """Runs a service, or an executor that takes over the answering workflows when its standard input closes."""
    if kind == "executor":
        Path(ready).touch()
        sys.stdin.read()
        launch("executor", [QUEUE])
        threading.Event().wait()

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            for line in self.rfile:
                self.wfile.write(json.dumps(work.serve(kind, json.loads(line))).encode() + b"\n")

    class Server(socketserver.ThreadingTCPServer):
        request_queue_size = 64

    with Server(("127.0.0.1", PORTS[kind]), Handler) as server:
        Path(ready).touch()
        server.serve_forever()
