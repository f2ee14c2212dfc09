"""Like `attached_frames.py`, with the stops, abandoned calls and supplied results of feature level 9."""

import sys

import attached_frames
from frames import Header, Role


class Workflow(attached_frames.Workflow):
    def stay(self) -> Role:
        """Abandons a step that succeeds, and then waits until it is stopped."""
        self.write("memo", key="edition/3", value="3", lasting=True)
        call = {"idempotent": True, "digest": "1", "request": "quote", "readonly": True, "place": "stay.py:1"}
        answer = yield from self.ask("step", key="quote/1", name="quote", attempt=1, begin=False, call=call)
        if answer["type"] == "run":
            self.write("complete", 9, request=self.requests, outcome="ok")
            yield
        call = {"idempotent": True, "digest": "2", "request": "book"}
        answer = yield from self.ask("step", key="book/1", name="book", attempt=1, begin=True, call=call)
        self.write("abandon", key="book/1", attempt=1, grace_ms=60_000)
        if answer["type"] == "run":
            self.write("complete", 9, request=self.requests, outcome="ok")
            yield
        yield from self.ask("listen", key="approve/1", name="approve", place="stay.py:3")

    def handle(self, header: Header, body: bytes) -> None:
        match header["type"]:
            case "start":
                self.seen += 1
                self.role = self.stay()
                next(self.role)
            case "stop":
                self.seen += 1
                self.write("stopped")
                self.write("omitted", name="unlock", error="the lock is gone")
                self.write("done")
            case _:
                super().handle(header, body)


if __name__ == "__main__":
    attached_frames.main(Workflow, *sys.argv[1:])
