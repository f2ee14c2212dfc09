"""A worker against a supervisor made of bytes."""

import io
import json
import tempfile
import threading
import time
import unittest
from pathlib import Path
from typing import Any
from unittest import mock

from rekindle_worker import (
    CHECKPOINT_LIMIT,
    LINE_LIMIT,
    OUTPUT_LIMIT,
    RESULT_LIMIT,
    BadLine,
    Limits,
    Message,
    Misuse,
    Mode,
    NotSendable,
    OutcomeUnknown,
    Stopped,
    TooLarge,
    Worker,
    WorkerError,
)
from rekindle_worker.lines import LONGEST

from .process import MESSAGE, START


def connect(*lines: dict[str, Any], **start: Any) -> tuple[Worker, io.BytesIO]:
    given = "".join(json.dumps(line) + "\n" for line in ({**START, **start}, *lines))
    output = io.BytesIO()
    return Worker(io.BytesIO(given.encode()), output), output


def written(output: io.BytesIO) -> list[Any]:
    return [json.loads(line) for line in output.getvalue().splitlines()]


class Starting(unittest.TestCase):
    def test_start_is_read_and_needs_no_answer(self) -> None:
        worker, output = connect(checkpoint=[1, "a"])
        self.assertEqual((worker.session, worker.role, worker.incarnation), ("s-4f1c", "B", 2))
        self.assertEqual((worker.position, worker.base, worker.done), (4, 3, 3))
        self.assertEqual((worker.state, worker.mode, worker.mode), ("3|5", "replay", Mode.REPLAY))
        self.assertEqual((worker.next, worker.roles), (("A!price", "A!refuse"), ("A", "B")))
        self.assertEqual(worker.checkpoint, [1, "a"])
        self.assertEqual(output.getvalue(), b"")
        self.assertEqual(repr(worker), "<Worker B of s-4f1c, incarnation 2, 3 events done>")

    def test_the_time_that_is_left_is_a_timeout_for_others(self) -> None:
        patient, _ = connect()
        self.assertEqual((patient.wanted_by, patient.time_left(), patient.time_left(5)), (None, None, 5))
        late, _ = connect(wanted_by_ms=1_000)
        self.assertEqual((late.wanted_by, late.time_left(), late.time_left(5)), (1.0, 0.0, 0.0))
        early, _ = connect(wanted_by_ms=1 << 50)
        self.assertEqual(early.time_left(5), 5)

    def test_other_first_lines_are_named(self) -> None:
        for line, said in [
            (b"hello\n", "hello"),
            (b"[]\n", "not a JSON object"),
            (b'{"type":"stored","position":1}\n', "must be `start`"),
            (b'{"type":"start"}\n', "`start` is malformed"),
            (b'{"type":"start","session":"\xff"}\n', "can't decode byte 0xff"),
            (b"x" * (LONGEST + 1), "longer than 72 MiB"),
            (json.dumps({**START, "limits": 7}).encode() + b"\n", "`start` is malformed"),
            (json.dumps({**START, "mode": "magic"}).encode() + b"\n", "magic"),
        ]:
            with self.assertRaises(BadLine) as raised:
                Worker(io.BytesIO(line), io.BytesIO())
            self.assertIn(said, str(raised.exception))
            self.assertLess(len(str(raised.exception)), 1000)


class Talking(unittest.TestCase):
    def test_each_call_writes_its_line(self) -> None:
        worker, output = connect(MESSAGE, {"type": "message", "from": "A", "label": "bye"})
        worker.send("A", "price", {"cents": [1, 2], "currency": "€"})
        worker.send("A", "refuse")
        worker.log("two\nlines, and no Unicode: \udcff")
        worker.alive()
        worker.save_checkpoint([1, None])
        self.assertEqual(worker.receive("A"), Message("A", "order", 7))
        self.assertEqual(worker.receive().payload, None)
        self.assertEqual(worker.done, 7)
        self.assertEqual(
            written(output),
            [
                {"type": "send", "to": "A", "label": "price", "payload": {"cents": [1, 2], "currency": "€"}},
                {"type": "send", "to": "A", "label": "refuse", "payload": None},
                {"type": "log", "text": "two\nlines, and no Unicode: \\udcff"},
                {"type": "alive"},
                {"type": "checkpoint", "data": [1, None]},
                {"type": "receive", "from": "A"},
                {"type": "receive"},
            ],
        )

    def test_what_is_not_known_is_ignored_and_stored_is_noted(self) -> None:
        output = io.BytesIO()
        lines = [
            {**START, "later": {}},
            {"type": "weather"},
            {"type": "stored", "position": 4},
            {**MESSAGE, "later": 1},
        ]
        worker = Worker(
            io.BytesIO(b"\n \r\n" + b"\n\n".join(json.dumps(line).encode() for line in lines) + b"\n"), output
        )
        self.assertIsNone(worker.stored)
        self.assertEqual(worker.receive().label, "order")
        self.assertEqual(worker.stored, 4)

    def test_payloads_are_given_under_their_label_only(self) -> None:
        worker, _ = connect(MESSAGE, MESSAGE)
        self.assertEqual(worker.receive().expect("order"), 7)
        with self.assertRaisesRegex(WorkerError, "^expected `bye`, got `order` from A$"):
            worker.receive().expect("bye")

    def test_the_state_is_saved_at_a_border_if_the_supervisor_says_so(self) -> None:
        worker, output = connect(
            {"type": "border", "number": 1, "save": False}, {"type": "border", "number": 2, "save": True}
        )
        self.assertFalse(worker.at_border(lambda: self.fail("nobody wants the state")))
        self.assertTrue(worker.at_border(lambda: {"seen": 1}))
        border = {"type": "border"}
        self.assertEqual(written(output), [border, border, {"type": "checkpoint", "data": {"seen": 1}}])
        with self.assertRaisesRegex(Misuse, "lambda: state"):
            worker.at_border({"seen": 1})  # type: ignore[arg-type]

    def test_an_answer_to_nothing_is_a_bad_line(self) -> None:
        for line in (START, {"type": "border", "save": True}):
            worker, _ = connect(line)
            with self.assertRaisesRegex(BadLine, "matches no pending request"):
                worker.receive()

    def test_threads_may_share_a_worker(self) -> None:
        worker, output = connect()

        def send() -> None:
            for _ in range(200):
                worker.send("A", "price", "x" * 1000)

        threads = [threading.Thread(target=send) for _ in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        self.assertEqual(len(written(output)), 1600)
        self.assertEqual(worker.done, 1603)


class Stepping(unittest.TestCase):
    """Steps outside, each at most once for its key."""

    REMEMBERED = {"type": "remembered", "key": "k"}

    def test_a_step_is_done_after_asking_and_its_result_is_told(self) -> None:
        worker, output = connect({"type": "step", "key": "k", "state": "new"}, self.REMEMBERED)
        # What the worker gets is what it would get after a crash.
        self.assertEqual(worker.step("k", lambda: [1, written(output)]), [1, written(output)[:1]])
        asked = {"type": "step", "key": "k", "idempotent": False}
        self.assertEqual(written(output), [asked, {"type": "result", "key": "k", "data": [1, [asked]]}])

    def test_a_step_that_is_done_is_not_done_again(self) -> None:
        worker, output = connect({"type": "step", "key": "k", "state": "done", "result": [7]})
        self.assertEqual(worker.step("k", lambda: self.fail("it is done")), [7])
        self.assertEqual(len(written(output)), 1)

    def test_where_the_outcome_is_unknown_somebody_has_to_find_out(self) -> None:
        unknown = {"type": "step", "key": "k", "state": "unknown"}
        worker, output = connect(unknown, unknown, self.REMEMBERED)
        with self.assertRaisesRegex(OutcomeUnknown, "step `k` was started before.*idempotent=True"):
            worker.step("k", lambda: self.fail("it may have happened"))
        self.assertEqual(worker.step("k", lambda: self.fail("likewise"), unknown=lambda: "paid"), "paid")
        self.assertEqual(written(output)[-1], {"type": "result", "key": "k", "data": "paid"})

    def test_what_comes_from_outside_is_stored_before_it_is_seen(self) -> None:
        known = {"type": "step", "key": "k", "state": "done", "result": "sunny"}
        worker, output = connect({**known, "state": "new", "result": None}, self.REMEMBERED, known)
        self.assertEqual(worker.input("k", lambda: "sunny"), "sunny")
        self.assertEqual(worker.input("k", lambda: "rainy by now"), "sunny")
        asked = {"type": "step", "key": "k", "idempotent": True}
        self.assertEqual(written(output), [asked, {"type": "result", "key": "k", "data": "sunny"}, asked])

    def test_a_sleep_ends_when_it_would_have_without_a_crash(self) -> None:
        now = 1_000.0

        def pass_time(seconds: float) -> None:
            nonlocal now
            now += seconds

        def sleep(known: dict[str, Any]) -> tuple[float, list[Any]]:
            begin = now
            worker, output = connect({"type": "step", "key": "k", **known}, self.REMEMBERED)
            worker.sleep("k", 60)
            return now - begin, written(output)

        with mock.patch.multiple(time, time=lambda: now, monotonic=lambda: now, sleep=pass_time):
            slept, said = sleep({"state": "new"})
            self.assertEqual((slept, said[1]), (60, {"type": "result", "key": "k", "data": 1_060.0}))
            self.assertEqual(said[2:], [{"type": "alive"}] * 240, "nobody takes it for stuck")
            self.assertEqual(sleep({"state": "done", "result": now + 10})[0], 10)
            self.assertEqual(sleep({"state": "done", "result": now - 10})[0], 0)
            self.assertEqual(sleep({"state": "done", "result": now + 9_000})[0], 60, "the clock was set back")

    def test_what_is_given_out_and_published_needs_no_answer(self) -> None:
        worker, output = connect()
        worker.output({"order": 17})
        worker.publish([1, None])
        said = [{"type": "output", "data": {"order": 17}}, {"type": "publish", "data": [1, None]}]
        self.assertEqual(written(output), said)
        with self.assertRaisesRegex(TooLarge, "the output takes .* in pieces"):
            worker.output("x" * OUTPUT_LIMIT)
        self.assertEqual(written(output), said)

    def test_a_result_that_is_too_large_is_refused(self) -> None:
        worker, output = connect({"type": "step", "key": "k", "state": "new"})
        with self.assertRaisesRegex(TooLarge, "the result of step `k` takes .* return a reference"):
            worker.step("k", lambda: "x" * RESULT_LIMIT)
        self.assertEqual(len(written(output)), 1)


class Ending(unittest.TestCase):
    def test_end_of_input_stops_a_worker(self) -> None:
        with self.assertRaises(Stopped):
            Worker(io.BytesIO(b""), io.BytesIO())
        # The supervisor died in the middle of a line.
        torn = json.dumps(START).encode() + b"\n" + json.dumps(MESSAGE).encode()
        worker = Worker(io.BytesIO(torn), io.BytesIO())
        with self.assertRaisesRegex(Stopped, "^the supervisor is gone$"):
            worker.receive()

    def test_after_a_stop_nothing_is_written(self) -> None:
        worker, output = connect({"type": "stop", "why": "the session is over"})
        with self.assertRaisesRegex(Stopped, "^the session is over$"):
            worker.receive()
        with self.assertRaisesRegex(Stopped, "^the session is over$") as raised:
            worker.send("A", "price")
        self.assertEqual(raised.exception.code, 1)
        self.assertEqual(written(output), [{"type": "receive"}])

    def test_a_broken_pipe_stops_a_worker(self) -> None:
        class Broken(io.BytesIO):
            def write(self, *_: object) -> int:
                raise BrokenPipeError

        worker = Worker(io.BytesIO(json.dumps(START).encode() + b"\n"), Broken())
        with self.assertRaises(Stopped):
            worker.send("A", "price")


class Refusing(unittest.TestCase):
    """What cannot be sent is refused before anything is written, and the worker goes on."""

    def test_values_that_json_does_not_have(self) -> None:
        worker, output = connect()
        circle: list[Any] = []
        circle.append(circle)
        deep: Any = 1
        for _ in range(100_000):
            deep = [deep]
        for payload, said in [
            ({"rates": [1.5, float("nan")]}, "`price` to A is not JSON-serializable: at ['rates'][1]: nan is not"),
            (float("-inf"), ": -inf is not valid JSON; use None"),
            ({"who": {1, 2}}, "at ['who']: a builtins.set; convert it to"),
            (b"abc", "a builtins.bytes"),
            ([{(1, 2): 3}], "at [0]: the key (1, 2) is not a string; use str(key)"),
            ({"name": "caf\udce9"}, "at ['name']: invalid Unicode"),
            ({"caf\udce9": 1}, "(a key): invalid Unicode"),
            (circle, "contains itself"),
            (deep, "nested too deeply"),
        ]:
            with self.assertRaises(NotSendable) as raised:
                worker.send("A", "price", payload)
            self.assertIn(said, str(raised.exception))
            self.assertIsInstance(raised.exception, ValueError)
        self.assertEqual((output.getvalue(), worker.done), (b"", 3))

    def test_what_exceeds_a_limit(self) -> None:
        worker, output = connect()
        with self.assertRaisesRegex(TooLarge, "`price` to A takes .* in pieces"):
            worker.send("A", "price", "x" * LINE_LIMIT)
        # A text takes its quotes too.
        with self.assertRaisesRegex(TooLarge, f"takes {CHECKPOINT_LIMIT + 1} bytes"):
            worker.save_checkpoint("x" * (CHECKPOINT_LIMIT - 1))
        self.assertEqual((output.getvalue(), worker.done), (b"", 3))
        worker.save_checkpoint("x" * (CHECKPOINT_LIMIT - 2))
        worker.log("\x01" * LINE_LIMIT)
        self.assertEqual(len(written(output)), 2)
        self.assertTrue(all(len(line) < LINE_LIMIT for line in output.getvalue().splitlines()))

    def test_a_state_that_has_grown_too_large_stops_no_worker(self) -> None:
        worker, output = connect(*[{"type": "border", "number": number, "save": True} for number in (1, 2)])
        self.assertFalse(worker.at_border(lambda: "x" * CHECKPOINT_LIMIT))
        self.assertEqual(written(output)[1]["type"], "checkpoint", "the supervisor refuses it, and warns")
        self.assertFalse(worker.at_border(lambda: "x" * LINE_LIMIT))
        self.assertIn("max_line", written(output)[3]["text"])

    def test_the_supervisor_says_how_much_is_allowed(self) -> None:
        start = {**START, "limits": {"line": 3 << 20, "checkpoint": 1 << 20, "checkpoint_file": 0}}
        message = {"type": "message", "from": "A", "label": "price", "payload": "x" * (2 << 20)}
        text = b"".join(json.dumps(line).encode() + b"\n" for line in (start, message))
        worker = Worker(io.BytesIO(text), io.BytesIO())
        self.assertEqual(len(worker.receive().payload), 2 << 20)
        worker.send("A", "price", "x" * (2 << 20))
        worker.save_checkpoint("x" * (1 << 19))
        with self.assertRaisesRegex(TooLarge, "max_line"):
            worker.send("A", "price", "x" * (3 << 20))

    def test_a_state_in_a_file(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            small, large = Path(folder, "small"), Path(folder, "large")
            small.write_bytes(bytes(10))
            large.write_bytes(bytes(11))
            limits = {"line": 1000, "checkpoint": 1000, "checkpoint_file": 10}
            refused = {"type": "refused", "position": 3, "why": "the store is full"}
            worker, output = connect(refused, MESSAGE, limits=limits, checkpoint_path="/run/saved", sent=1)
            self.assertEqual((worker.checkpoint_path, worker.sent), ("/run/saved", 1))
            self.assertEqual(worker.limits, Limits(1000, 1000, 10))
            worker.save_checkpoint_file(small)
            with self.assertRaisesRegex(TooLarge, "takes 11 bytes, but the limit is 10"):
                worker.save_checkpoint_file(large)
            self.assertEqual(written(output), [{"type": "checkpoint", "path": str(small)}])
            worker.receive()
            self.assertEqual((worker.stored, worker.refused), (None, 3))
            without, _ = connect()
            with self.assertRaisesRegex(TooLarge, "needs a blob store"):
                without.save_checkpoint_file(small)

    def test_a_message_may_be_as_long_as_the_limit(self) -> None:
        worker, output = connect()
        worker.send("A", "price", "")
        room = LINE_LIMIT - len(output.getvalue())
        worker.send("A", "price", "x" * room)
        self.assertEqual(len(output.getvalue().splitlines(keepends=True)[1]), LINE_LIMIT)
        with self.assertRaises(TooLarge):
            worker.send("A", "price", "x" * (room + 1))
