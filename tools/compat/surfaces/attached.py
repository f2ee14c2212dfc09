"""What feature levels 7 to 10 show to programs: attached workers, versions, orphans, forks, callbacks, exports, stops, repairs and erasure."""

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
from .behaviour import json_facts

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
        address, frame = tour.register(_MANIFEST)
        # The node relays this connection.
        tour.note_close("another protocol", tour.attach(cluster.endpoints[0], frame | {"protocol": 1}))
        worker = tour.attach(address, frame)
        tour.sessions()
        cluster.wait_for("worker", lambda: '"renewed"' in (cluster.directory / "worker-frames").read_text())
        worker.terminate()
        tour.note_close("a drain", worker)
        tour.grants()
        tour.stops()
        tour.repairs()
        return tour.finish()


class _AttachedTour(AppTour):
    def register(self, manifest: dict[str, Any]) -> tuple[str, dict[str, Any]]:
        """Returns the agent's address and the keys of `attach`."""
        request = pb.RegisterWorkerRequest(revision=pb.DeployRequest(manifest=json.dumps(manifest)), version="v1")
        reply = pb.RegisterWorkerReply.FromString(self._rpc("RegisterWorker", request.SerializeToString()))
        locate = pb.LocateAgentsRequest(app=manifest["name"]).SerializeToString()
        (agent,) = self.cluster.wait_for(
            "west", lambda: pb.LocateAgentsReply.FromString(self._rpc("LocateAgents", locate)).agents
        )
        identity = {"app": reply.app, "version": "v1", "roles": [], "name": "raw", "registration": reply.registration}
        return agent.address, {"protocol": 2, "agent": agent.name, **identity}

    def attach(self, address: str, frame: dict[str, Any], script: str = "attached_frames.py") -> subprocess.Popen[bytes]:
        command = [sys.executable, str(WORKLOAD / "raw-frames" / script), address, json.dumps(frame)]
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
        self.note_metrics("rekindle_sessions_finished", "rekindle_agent_steps_waiting{")

    def grants(self) -> None:
        manifest = {"name": "till", "stall_timeout_ms": 3_600_000, "workflows": {"sale": {"takeover_ms": 3_600_000}}}
        address, frame = self.register(manifest)
        frame |= {"process": "raw", "max_steps": 4}
        worker = self.attach(address, frame, "granted_frames.py")
        self.note("session start --app till.sale --session sale")
        worker.wait(TIMEOUT)
        self.attach(address, frame, "granted_frames.py")
        self.wait_until("session show sale", '"status":"paused"')
        self.note("session resume sale --undone missing")
        self.note("session resume sale --accept-changes")
        self.note("session result sale")
        (shown,) = self.note("session show sale")
        self.facts.update(f"fate of `{step['name']}` in `sale`: {step['fate']}" for step in shown["orphaned_steps"])
        self.wait_until("app workers till", '"raw"')
        self.note("app workers till")
        self.note("session list --app till --stranded")
        self.note("session export sale --to exports")
        (file,) = (self.cluster.directory / "exports").iterdir()
        self.facts.update(json_facts(f"export `{file.name}` ", json.loads(file.read_text())))
        self.note("session start --app till.sale --from exports/sale.json")
        self.note("check", str(WORKLOAD / "orders/orders.py"))

    def stops(self) -> None:
        manifest = {"name": "inn", "stall_timeout_ms": 3_600_000, "workflows": {"stay": {}}}
        self.attach(*self.register(manifest), "stop_frames.py")
        self.note("session start --app inn.stay --session stay")
        self.wait_until("session show stay", r'"questions":\[\{')
        self.note("session rewind stay --step quote --result 7 --dry-run")
        self.note("session rewind stay --step quote --result 7 --confirm book --reason rate")
        self.wait_until("session show stay", r'(?=.*"questions":\[\{)(?=.*"recoveries":\[\{)')
        self.note("session cancel stay --reason left")
        self.note("session result stay")
        (shown,) = self.note("session show stay")
        self.facts.update(f"fate of `{step['name']}` in `stay`: {step['fate']}" for step in shown["orphaned_steps"])
        self.call("GET", "/sessions/stay/timeline")
        self.note("session delete stay --descendants")

    def repairs(self) -> None:
        """Uses the worker of `stops`."""
        self.note("session start --app inn.stay --session mended --label guest=ada")
        self.wait_until("session show mended", r'"questions":\[\{')
        self.note("session repair mended --step quote --result 7 --dry-run --force")
        self.note("session repair mended --step missing")
        self.call("POST", "/sessions/mended/repair", {"step": "quote", "dry_run": True, "force": True})
        self.note("session erase mended")
        self.note("session cancel mended")
        self.note("session result mended")
        self.note("session list --app inn --orphaned")
        self.note("session resolve mended unlock --reason unlocked")
        self.call("POST", "/sessions/mended/resolve", {"reason": "checked"})
        self.note("session show mended")
        self.note("session erase --label guest=ada --dry-run")
        self.note("session erase mended --receipt receipt.json")
        self.facts.update(json_facts("receipt ", json.loads((self.cluster.directory / "receipt.json").read_text())))
        self.note("session result mended", label="erased")
        self.call("GET", "/sessions/mended", label="erased")

    def _rpc(self, method: str, request: bytes) -> bytes:
        with grpc.insecure_channel(self.cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel:
            call: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary(f"/rekindle.v1.Applications/{method}")
            return call(request, timeout=TIMEOUT)
