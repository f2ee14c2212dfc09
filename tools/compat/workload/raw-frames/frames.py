"""An executable app that plays orders.scr in raw frames of worker protocol 2, as an SDK written against a release would.

It appends the header of each frame that it receives to `worker-frames` in $COMPAT_DIR, and dies once in the step `ship`.
"""

import json
import os
import socket
import struct
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

DIRECTORY = Path(os.environ["COMPAT_DIR"])
PREFIX = struct.Struct(">QII")
MANIFEST = {
    "name": "orders",
    "protocol": "orders.scr",
    "command": [sys.executable, __file__, "worker"],
    "evict_after_ms": 100,
    "max_concurrent": 8,
    "roles": {"shop": {}, "bank": {}, "clerk": {"external": True}},
    "schedules": [{"name": "leap", "cron": "0 3 29 2 *", "timezone": "Europe/Berlin", "input": {}}],
}

Header = dict[str, Any]
Role = Generator[None, Header, Any]


class Instance:
    """One role of one session. Its generator is resumed with each answer."""

    def __init__(self, agent: socket.socket, number: int) -> None:
        self.agent, self.number = agent, number
        self.seen = self.requests = 0
        self.is_restored = False
        self.role: Role | None = None

    def write(self, kind: str, body: object = None, **fields: object) -> None:
        data = b"" if body is None else json.dumps(body).encode()
        header = json.dumps({"type": kind, **({"content_type": "application/json"} if data else {}), **fields}).encode()
        self.agent.sendall(PREFIX.pack(self.number, len(header), len(data)) + header + data)

    def ask(self, kind: str, body: object = None, **fields: object) -> Generator[None, Header, Header]:
        self.requests += 1
        self.write(kind, body, request=self.requests, **fields)
        self.write("idle", seen=self.seen)
        return (yield)

    def step(self, name: str) -> Role:
        if (yield from self.ask("step", key=name, name=name, attempt=1, begin=True))["type"] == "result":
            return
        if name == "ship" and not (DIRECTORY / "died").exists():
            (DIRECTORY / "died").touch()
            os._exit(1)
        self.write("complete", name, request=self.requests, outcome="ok")
        yield

    def shop(self, order: Header) -> Role:
        if not self.is_restored:
            self.write("send", 1, to="bank", label="charge")
            yield from self.ask("receive", **{"from": "bank"})
            self.write("output", {"paid": 1})
            self.write("checkpoint", "paid")
        self.write("send", to="bank", label="close")
        yield from self.step("ship")
        yield from self.ask("sleep", key="rest", ms=1)
        if order.get("child"):
            yield from self.ask("call", {"fail": True}, key="child", name="child", app="orders")
        if order.get("fail"):
            self.write("done", error="out of stock")
            return
        self.write("stream", "shipped")
        self.write("log", level="info", text="shipped")
        self.write("send", 1, to="clerk", label="review")
        yield from self.ask("receive", **{"from": "clerk"})
        self.write("done", {"receipts": 1})

    def bank(self) -> Role:
        while (yield from self.ask("receive", **{"from": "shop"}))["label"] == "charge":
            yield from self.step("charge")
            self.write("send", "receipt", to="shop", label="paid")
        self.write("done")

    def handle(self, header: Header, body: bytes) -> None:
        self.seen += 1
        match header["type"]:
            case "restore":
                self.is_restored = True
            case "start":
                self.role = self.shop(json.loads(body)) if header["role"] == "shop" else self.bank()
                next(self.role)
            case "abort":
                self.write("aborted")
            case "cancel":
                self.role = None
                self.write("cancelled")
                self.write("done")
            case "message" | "run" | "result" | "fired" | "child" | "signal" if self.role:
                try:
                    self.role.send(header)
                except StopIteration:
                    self.role = None
            case _ if self.role:
                self.write("idle", seen=self.seen)


def serve(agent: socket.socket, kind: type[Instance]) -> None:
    incoming = agent.makefile("rb")
    instances: dict[int, Instance] = {}
    while prefix := incoming.read(PREFIX.size):
        number, header_bytes, body_bytes = PREFIX.unpack(prefix)
        header, body = incoming.read(header_bytes), incoming.read(body_bytes)
        with open(DIRECTORY / "worker-frames", "ab") as log:
            log.write(header + b"\n")
        instances.setdefault(number, kind(agent, number)).handle(json.loads(header), body)


def main(manifest: Header, kind: type[Instance]) -> None:
    if sys.argv[1] == "describe":
        Path(sys.argv[3]).write_text(json.dumps(manifest))
    else:
        agent = socket.socket(fileno=os.dup(int(os.environ["REKINDLE_WORKER_FD"])))
        Instance(agent, 0).write("hello", protocol=2)
        serve(agent, kind)


if __name__ == "__main__":
    main(MANIFEST, Instance)
