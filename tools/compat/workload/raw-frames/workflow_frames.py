"""An executable app with workflows, in the raw frames that worker protocol 2 gained with feature level 6."""

import sys

import frames
from frames import Header, Role

TOKEN = "0123456789abcdef0123456789abcdef"
MANIFEST = {
    "name": "desk",
    "command": [sys.executable, __file__, "worker"],
    "evict_after_ms": 100,
    "stall_timeout_ms": 3_600_000,
    "record_arguments": True,
    "limits": {"provider": {"concurrent": 5, "rate": {"count": 100, "period_ms": 1000, "burst": 100}}},
    "workflows": {
        "booking": {"max_concurrent_per_key": 1, "roles": {"booking": {"on_divergence": "rollback"}}},
        "report": {"roles": {"report": {"deterministic": False, "open_files": 512}}},
    },
    "schedules": [{"name": "leap", "cron": "0 3 29 2 *", "workflow": "report"}],
}


class Workflow(frames.Instance):
    adopted: Header | None = None

    def booking(self) -> Role:
        self.write("label", key="desk", value="front")
        call = {"idempotent": False, "compensable": True, "digest": "1"}
        limit = {"name": "provider", "key": "tenant"}
        answer = yield from self.ask(
            "step", key="quote/1", name="quote", attempt=1, begin=True, call=call, limit=limit, preview="seat"
        )
        if answer["type"] == "run":
            self.write("complete", 9, request=self.requests, outcome="ok", content_type="application/json;undo=0")
            yield
        self.write("publish", {"price": 9})
        self.write("callback", token=TOKEN, public_url="http://localhost")
        request = yield from self.ask("listen", key="add", name="add", type_name="int")
        self.write("reply", {"items": 1}, signal=request["number"])
        yield from self.ask("listen", {"price": 9}, key="approve", name="approve", exclusive=True, timeout_ms=3_600_000)
        yield from self.ask("listen", key="paid", name=TOKEN, callback=True)
        self.write("done", {"booked": True})

    def report(self) -> Role:
        call = {"idempotent": True, "compensable": False, "digest": "1"}
        yield from self.ask("step", key="read/1", name="read", attempt=1, begin=False, call=call)
        self.write("complete", "no file", request=self.requests, outcome="error", error="no file")
        yield
        self.write("dead_letters", total=1)
        self.write("done", "empty")

    def compensate(self, step: Header) -> Role:
        self.write("cancelled")
        yield from self.ask("step", key="undo/1", name="undo", attempt=1, begin=False, compensates=step["order"])
        self.write("complete", request=self.requests, outcome="ok")
        yield
        self.write("done")

    def handle(self, header: Header, body: bytes) -> None:
        match header["type"]:
            case "adopt":
                self.adopted = header
            case "start" if header["undo"] == "only":
                self.write("done", compensations=True)
            case "start":
                self.role = self.booking() if header["workflow"] == "booking" else self.report()
            case "cancel" if self.adopted:
                self.role = self.compensate(self.adopted)
            case _:
                super().handle(header, body)
                return
        self.seen += 1
        if self.role:
            next(self.role)


if __name__ == "__main__":
    frames.main(MANIFEST, Workflow)
