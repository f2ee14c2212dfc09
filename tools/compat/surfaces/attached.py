"""What feature level 7 shows to programs: the protocol of attached workers, versions, orphans, forks and web callbacks."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import grpc

from rekindle.client import apps_pb2 as pb
from tools.cluster import TIMEOUT

from ..scratch import WORKLOAD, http, scratch
from .apps import AppTour

_CALLBACK = "/callbacks/first/0123456789abcdef0123456789abcdef"
_MANIFEST = {
    "name": "shop",
    "evict_after_ms": 100,
    "stall_timeout_ms": 3_600_000,
    "workflows": {
        "refund": {"commit": "pipelined", "keep_checkpoints": 2, "on_orphan": "pause"},
        "plan": {"claim_timeout_ms": 1, "roles": {"plan": {"deterministic": False}}},
    },
}


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """Attaches a worker that uses no SDK, runs sessions in it, and drains it."""
    with scratch(binary) as cluster:
        tour = _AttachedTour(cluster)
        tour.start_cluster()
        address, frame = tour.register()
        # The node relays this connection.
        tour.note_close("another protocol", tour.attach(cluster.endpoints[0], frame | {"protocol": 1}))
        worker = tour.attach(address, frame)
        tour.sessions()
        cluster.wait_for("worker", lambda: '"renewed"' in (cluster.directory / "worker-frames").read_text())
        worker.terminate()
        tour.note_close("a drain", worker)
        return tour.finish()


class _AttachedTour(AppTour):
    def register(self) -> tuple[str, dict[str, Any]]:
        """Returns the agent's address and the keys of `attach`."""
        request = pb.RegisterWorkerRequest(revision=pb.DeployRequest(manifest=json.dumps(_MANIFEST)), version="v1")
        reply = pb.RegisterWorkerReply.FromString(self._rpc("RegisterWorker", request.SerializeToString()))
        locate = pb.LocateAgentsRequest(app="shop").SerializeToString()
        (agent,) = self.cluster.wait_for(
            "west", lambda: pb.LocateAgentsReply.FromString(self._rpc("LocateAgents", locate)).agents
        )
        identity = {"app": "shop", "version": "v1", "roles": [], "name": "raw", "registration": reply.registration}
        return agent.address, {"protocol": 2, "agent": agent.name, **identity}

    def attach(self, address: str, frame: dict[str, Any]) -> subprocess.Popen[bytes]:
        command = [sys.executable, str(WORKLOAD / "raw-frames/attached_frames.py"), address, json.dumps(frame)]
        with open(self.cluster.directory / "worker.log", "wb") as log:
            worker = self.cluster.launch(command, env=self.cluster.environment, stdout=log, stderr=log)
        self.cluster.processes["worker"] = worker
        return worker

    def note_close(self, cause: str, worker: subprocess.Popen[bytes]) -> None:
        worker.wait(TIMEOUT)
        code = self.cluster.log_tail("worker").partition("\n")[0]
        self.facts.add(f"worker frame `close` after {cause}: {code}")

    def sessions(self) -> None:
        self.note("session start --app shop.plan --session orphan --wait")
        self.note("session start --app shop.refund --session first")
        self.wait_until("session show first", r'(?=.*"questions":\[\{)(?=.*"status":"waiting")')
        self.wait_until("app workers", '"raw"')
        for command in (
            "app workers shop",
            "session show orphan",
            "session show first",
            "session list --app shop",
            "protocol table --app shop",
        ):
            self.note(command)
        for route in ("/apps", "/apps/shop/recovery-table", "/apps/shop/schemas", "/sessions/orphan", _CALLBACK):
            self.call("GET", route)
        # The status of this delivery depends on how soon the role checks it.
        http(self.web, f"/api/v1{_CALLBACK}", "POST", True)
        self.note("session result first")
        self.call("POST", _CALLBACK, True, label="again")
        self.call("GET", "/sessions/first/timeline")
        self.note("session fork first --as second --step charge --dry-run")
        self.note("session fork first --as second --step charge")
        self.wait_until("session show second", r'"questions":\[\{|"status":"completed"')
        self.note_metrics("rekindle_sessions_finished")

    def _rpc(self, method: str, request: bytes) -> bytes:
        with grpc.insecure_channel(self.cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/rekindle.v1.Applications/{method}")
            return call(request, timeout=TIMEOUT)
