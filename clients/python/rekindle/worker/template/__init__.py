"""A template process: it imports the SDK and the app's libraries once, and forks a worker for each request.

The agent starts it like a worker, but with `zygote` in place of `worker`. Its standard input is a socket, on which it
writes one line: an empty one when it is ready, or else why it cannot fork. `agent/keeper/src/fork.rs` describes the requests.
"""

from __future__ import annotations

import contextlib
import gc
import os
import socket
import struct
import sys
from importlib import import_module

from .. import process  # noqa: F401 - Every worker needs it.
from ..replay.sources import interception
from . import hazards, identity

_LENGTH = struct.Struct(">I")
_STANDARD_STREAMS = 3


def serve(arguments: list[str]) -> list[str]:
    """Returns only in a forked worker, with the arguments that a cold start would have given it."""
    inherited = hazards.inherited_descriptors()
    control = socket.socket(fileno=0)
    if len(arguments) > 2:
        import_module("argparse")
    interception.install()
    obstacle = hazards.preload() or hazards.in_modules() or hazards.in_process(inherited) or hazards.in_memory() or identity.obstacle()
    paths = hazards.import_paths()
    # A collection would write to every object, and so copy the pages that the workers share.
    gc.freeze()
    sys.stdout.flush()
    sys.stderr.flush()
    control.sendall(f"{' '.join(obstacle.split())}\n".encode(errors="replace"))
    if obstacle:
        # If it exited first, the agent could miss the reason.
        with contextlib.suppress(OSError):
            control.recv(1)
    while not obstacle and (request := _receive(control)):
        _, (descriptor,) = request
        if hazards.in_process(inherited | {descriptor}) or hazards.import_paths() != paths:
            break
        with socket.socket(fileno=descriptor) as link:
            if _fork(link):
                control.detach()
                _become_worker(link)
                return ["worker", *arguments[1:]]
    # The exit handlers of libraries belong to the workers.
    os._exit(0)


def _fork(link: socket.socket) -> bool:
    """Returns True in the new process. Its parent exits at once, so that the keeper adopts it."""
    if parent := os.fork():
        os.waitpid(parent, 0)
        link.sendall(b"\n")
        return False
    try:
        if not (worker := os.fork()):
            return True
        os.setpgid(worker, worker)
        link.sendall(b"%d" % worker)
    except OSError:
        os._exit(1)
    os._exit(0)


def _become_worker(link: socket.socket) -> None:
    """Waits until the keeper has confined this process. If the keeper gets no confirmation, it starts the worker cold."""
    request = _receive(link)
    if request is None:
        os._exit(0)
    variables, streams = request
    identity.assume(variables.split(b"\0"))
    hazards.reseed()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    link.sendall(b"\n")


def _receive(stream: socket.socket) -> tuple[bytes, list[int]] | None:
    """The next message with its descriptors, or None at the end of the stream."""
    space = socket.CMSG_SPACE(_STANDARD_STREAMS * struct.calcsize("i"))
    header, attached, _, _ = stream.recvmsg(_LENGTH.size, space, socket.MSG_CMSG_CLOEXEC)
    if len(header) < _LENGTH.size:
        return None
    (length,) = _LENGTH.unpack(header)
    descriptors = [number for _, _, data in attached for (number,) in struct.iter_unpack("i", data)]
    return (stream.recv(length, socket.MSG_WAITALL) if length else b""), descriptors
