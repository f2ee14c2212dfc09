"""What feature levels 6 and 12 show to programs: workflows, signals, rewinds, flow control, schedules, timelines, bulk actions and releases."""

from pathlib import Path

from ..scratch import scratch
from .apps import AppTour

_CALLBACK_TOKEN = "0123456789abcdef0123456789abcdef"
_TRACE = {"TRACEPARENT": "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "TRACESTATE": "vendor=1"}


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """Takes sessions of a workflow through their lives, once with the CLI and once over HTTP."""
    with scratch(binary) as cluster:
        cluster.environment.update(_TRACE)
        tour = _WorkflowTour(cluster)
        tour.deploy("desk", "workflow_frames.py")
        tour.schedules()
        tour.command_line()
        tour.http_api()
        tour.flow_control()
        tour.tenants()
        return tour.finish()


class _WorkflowTour(AppTour):
    def question(self, session: str, name: str) -> int:
        """The number of the question for this signal, once the session has left its worker to wait for it."""
        self.wait_until(f"session show {session}", rf'(?=.*"questions":\[[^\]]*"{name}")(?=.*"status":"waiting")')
        return int(self.cluster.query("session", "show", session)[0]["questions"][0]["number"])

    def schedules(self) -> None:
        for command in (
            "app list",
            "schedule list",
            "schedule pause desk leap",
            "schedule resume desk leap",
            "schedule pause desk missing",
            "schedule backfill desk leap --from 2024-01-01 --to 2024-12-31 --dry-run",
            "schedule backfill desk leap --from 2024-01-01 --to 2024-12-31",
            "session result desk:leap:2024-02-29T03:00:00Z",
            "session show desk:leap:2024-02-29T03:00:00Z --steps",
            "schedule trigger desk leap",
        ):
            self.note(command)
        self.call("GET", "/apps")
        for action in ("pause", "resume", "trigger"):
            self.call("POST", f"/apps/desk/schedules/leap/{action}", {})
        self.call("POST", "/apps/desk/schedules/leap/backfill", {"from_ms": 1, "to_ms": 10**11, "dry_run": True})

    def command_line(self) -> None:
        self.note("session start --app desk.missing")
        self.note("session start --app desk --workflow booking --session first --key ada --priority 2")
        self.question("first", "add")
        self.note("session query first")
        self.note("session rewind first --step missing")
        self.note("session rewind first --step quote --dry-run")
        self.note("session rewind first --step quote")
        self.wait_until("session show first", '"origin":"rewind"')
        self.question("first", "add")
        self.note("session request first add 1 --idempotency-key one")
        number = self.question("first", "approve")
        self.note("session show first")
        self.note("session list --app desk.booking --search fir --label desk=front")
        self.note("session restart first --role booking")
        self.note("session move first --role booking --to missing")
        self.note("session signal first approve true --question 99")
        self.note("session signal first approve true --question", str(number))
        self.call("POST", f"/callbacks/first/{_CALLBACK_TOKEN}", 1)
        self.note("session result first")
        self.call("POST", f"/callbacks/first/{_CALLBACK_TOKEN}", 1, label="used")
        self.note("session show first --steps")
        self.note("session fork first --as second --step quote", "--keep=add", "--keep=callback")
        self.note("session start --app desk.booking --session first --signal add=1")
        self.note("session start --app desk.booking --session first --signal add=1 --reuse finished")

    def http_api(self) -> None:
        self.call("POST", "/apps/desk.missing/sessions", {})
        start = {"id": "web", "key": "bob", "priority": 1, "reuse": "finished", "signal": {"name": "x", "payload": 1}}
        self.call("POST", "/apps/desk.booking/sessions", start)
        self.question("web", "add")
        self.call("POST", "/sessions/web/request?wait_ms=55000", {"name": "add", "payload": 1})
        number = self.question("web", "approve")
        for route in ("/sessions/web", "/sessions/web/query", "/sessions/web/timeline", "/sessions?search=web"):
            self.call("GET", route)
        self.call("POST", "/sessions/web/rewind", {"step": "quote", "dry_run": True})
        self.call("POST", "/sessions/web/fork", {"id": "copy", "role": "booking", "step": "quote", "keep": ["add", "x"]})
        self.call("POST", "/sessions/web/send", {"name": "approve", "question": 99}, label="stale")
        self.call("POST", "/sessions/web/send", {"name": "approve", "payload": True, "question": number})

    def flow_control(self) -> None:
        self.note("session start --app desk.booking --session queued --key bob")
        self.note("session show queued")
        self.note("session start --app desk.booking --key eve --debounce 1h")
        self.call("POST", "/apps/desk.booking/sessions", {"key": "eve", "debounce_ms": 3_600_000}, label="debounced")
        self.note_metrics("rekindle_app_queue_age_seconds{")
        self.note("session terminate --app desk --status queued,delayed --dry-run")
        self.note("session terminate --app desk --status queued,delayed")

    def tenants(self) -> None:
        self.note("schedule set desk.report weekly", "0 8 29 2 *", "--label=tenant=ada", "--key=ada", "--max-late=2h", "--input=1")
        self.note("session start --app desk.booking --session tenant --key joe --label tenant=ada")
        self.question("tenant", "add")
        for command in (
            "schedule list --label tenant=ada",
            "schedule delete desk weekly",
            "schedule delete desk leap",
            "app limit desk provider --key ada --rate 10/s --concurrent 2 --burst 5",
            "app limit desk",
            "app limit desk missing --concurrent 1",
            "app release desk next --share 10",
            "app release desk missing",
            "session tree tenant",
            "session list --label tenant=ada --roots",
            "session start --app desk.booking --session tenant --input 1",
        ):
            self.note(command)
        schedule = {"cron": "0 8 29 2 *", "input": 1, "labels": {"tenant": "ada"}, "key": "ada", "max_late_ms": 7_200_000}
        self.call("PUT", "/apps/desk.report/schedules/monthly", schedule)
        self.call("PUT", "/apps/desk.report/schedules/monthly", schedule, label="again")
        self.call("POST", "/apps/desk/limits/provider", {"rate": "5/s"})
        for route in ("/apps/desk/limits", "/apps/desk/schedules", "/apps/desk/schedules/monthly", "/sessions/tenant/tree"):
            self.call("GET", route)
        self.call("POST", "/erasures", {"labels": {"tenant": "ada"}, "terminate": True, "dry_run": True})
        self.call("DELETE", "/apps/desk/schedules/monthly")
