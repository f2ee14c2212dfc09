"""Makes an attached worker's calls to the nodes, which register its app and look up the addresses of the agents."""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import threading
from typing import Any

import grpc

from ..client import apps_pb2 as pb
from ..client import settings
from ..client.routing import Attempts, Router
from ..client.sync import _call
from ..errors import InvalidRequest
from ..worker.transport import Header
from .manifest import Revision
from .options import Options


class Registry:
    """Thread-safe. Calls retry like those of a `Client` with the same arguments."""

    def __init__(self, revision: Revision, options: Options, client: dict[str, Any], code: int = 0) -> None:
        self._client = client
        self._router = Router(settings.resolve(**client), grpc)
        self._request = pb.RegisterWorkerRequest(
            revision=pb.DeployRequest(**revision._asdict()), version=options.version, roles=options.roles, run=options.run, code=code
        )
        self._reply = pb.RegisterWorkerReply()
        self._warning = ""
        self.is_outdated = threading.Event()
        """The cluster no longer knows the registration."""

    @property
    def settings(self) -> settings.Settings:
        """The endpoints and the current credentials."""
        return self._router.settings

    @property
    def run_registration(self) -> str:
        """Empty for `App.serve`."""
        return self._reply.registration if self._reply.is_run else ""

    def register(self) -> None:
        """Makes the app known under the worker's version."""
        self._reply = _call(Attempts(self._router), "RegisterWorker", self._request)
        self.is_outdated.clear()
        for warning in self._reply.warnings:
            logging.getLogger("rekindle").warning("%s", warning)

    def locate(self) -> dict[str, str]:
        """The addresses of the agents to serve, by name. Logs news of stranded sessions."""
        reply = _call(Attempts(self._router), "LocateAgents", pb.LocateAgentsRequest(app=self._reply.app))
        if reply.warning not in ("", self._warning):
            logging.getLogger("rekindle").warning("%s", reply.warning)
        self._warning = reply.warning
        return {agent.name: agent.address for agent in reply.agents}

    def reload_credentials(self) -> None:
        """Picks up a file that was rotated. One that is being written keeps its previous content."""
        options: dict[str, Any] = {**self._client, "endpoints": self.settings.endpoints}
        with contextlib.suppress(InvalidRequest):
            self._router.settings = settings.resolve(**options)

    def attach_frame(self, agent: str) -> Header:
        """The first frame for an agent."""
        metadata = self.settings.metadata
        return {
            "type": "attach",
            "protocol": 3,
            "agent": agent,
            "app": self._reply.app,
            "version": self._request.version,
            "roles": list(self._request.roles),
            "registration": self._reply.registration,
            "name": f"{socket.gethostname()}:{os.getpid()}",
            "secrets": [value for key, value in metadata if key == "rekindle-secret"],
            **{key: value for key, value in metadata if key == "authorization"},
        }

    def reopen(self) -> None:
        """Undoes `close`."""
        self._router = Router(self.settings, grpc)

    def close(self) -> None:
        """Makes running and later calls fail."""
        for channel in self._router.close():
            channel.close()
