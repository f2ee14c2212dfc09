"""The library runs all the code that a program gives it, or reports why it cannot."""

import asyncio
import signal
import unittest
from typing import Any

from rekindle_worker import DONE, Misuse, Role, Undoing, on
from rekindle_worker.testing import Sent, Supervisor

from .process import Process, run

BEGIN = "import asyncio, atexit, os, threading\nfrom rekindle_worker import *\n"
STOP = {"type": "stop", "why": "the session is over"}


def two_rows() -> Supervisor:
    supervisor = Supervisor("B")
    supervisor.message("A", "row", 1)
    supervisor.message("A", "row", 2)
    supervisor.message("A", "stop")
    return supervisor


async def answer() -> int:
    await asyncio.sleep(0)
    return 42


class Sink(Role):
    loop = None

    @on("row")
    async def row(self, number: int) -> None:
        await asyncio.sleep(0)
        self.loop = self.loop or asyncio.get_running_loop()
        self.send("A", "stored", [number, self.loop is asyncio.get_running_loop()])

    @on("stop")
    async def stop(self) -> object:
        return DONE


class Coroutines(unittest.TestCase):
    def test_async_handlers_run_on_one_event_loop(self) -> None:
        class PlainRound(Sink):
            def round(self) -> object:
                return DONE if self.handle(self.receive()) is DONE else None

        class AsyncRound(Sink):
            async def round(self) -> object:
                return await self.handle(self.receive())

        for role in (Sink, PlainRound, AsyncRound):
            supervisor = two_rows()
            supervisor.play(role)
            self.assertEqual(supervisor.sent, [Sent("A", "stored", [1, True]), Sent("A", "stored", [2, True])])

    def test_a_handler_that_an_async_round_does_not_await_is_an_error(self) -> None:
        class Forgetful(Sink):
            async def round(self) -> None:
                self.handle(self.receive())

        with self.assertRaisesRegex(Misuse, "async handler `row` was never run"):
            two_rows().play(Forgetful)

    def test_async_steps_and_compensations_run(self) -> None:
        undone = []

        async def undo(step: Any) -> None:
            undone.append(step.result)

        supervisor = Supervisor("B")
        worker = supervisor.worker()
        self.assertEqual(worker.step("plain", answer), 42)
        self.assertEqual(Undoing(worker, undo).step("charge", answer), 42)
        Undoing(supervisor.restart().worker(), undo).settle(at_end=True)
        self.assertEqual(undone, [42])

    def test_an_async_step_inside_a_coroutine_is_refused_before_it_begins(self) -> None:
        class Nested(Role):
            async def round(self) -> None:
                self.step("charge", answer)

        supervisor = Supervisor("B")
        with self.assertRaisesRegex(Misuse, "step `charge` is a coroutine"):
            supervisor.play(Nested)
        self.assertEqual(supervisor.steps, {})

    def test_generators_are_refused(self) -> None:
        def plain(self: Any) -> Any:
            yield

        async def asynchronous(self: Any) -> Any:
            yield

        for generator in (plain, asynchronous):
            self.assertRaisesRegex(Misuse, "is a generator", on("row"), generator)
            self.assertRaisesRegex(Misuse, "is a generator", two_rows().play, type("R", (Role,), {"round": generator}))
            self.assertRaisesRegex(Misuse, "is a generator", two_rows().worker().step, "k", generator)

    def test_a_stop_signal_runs_the_cleanup_of_an_async_handler(self) -> None:
        program = """
class Slow(Role):
    async def round(self):
        try:
            self.log("waiting")
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            self.log("clean")
Slow.play()
"""
        with Process(BEGIN + program) as process:
            process.write({"type": "border", "save": False})
            self.assertEqual([process.read()["type"], process.read()["type"]], ["border", "log"])
            process.process.send_signal(signal.SIGTERM)
            status, _, errors = process.end()
        self.assertEqual(status, 1)
        self.assertIn("clean", errors.splitlines())


class Forks(unittest.TestCase):
    def test_a_grandchild_keeps_the_files_of_its_parent(self) -> None:
        program = """
worker = Worker.start()
if os.fork() == 0:
    files = [os.open(os.devnull, os.O_RDONLY) for _ in range(8)]
    if os.fork() == 0:
        print(len([os.fstat(file) for file in files]), "open", flush=True)
        os._exit(0)
    os.wait()
    os._exit(0)
os.wait()
"""
        self.assertEqual(run(BEGIN + program), (0, [], "8 open\n"))


class Cleanup(unittest.TestCase):
    CALLS = """
def clean_up():
    worker.log("closing")
    worker.alive()
    worker.publish(1)
    worker.output(1)
    worker.send("A", "bye")
    worker.save_checkpoint(1)
    worker.at_border(lambda: 1)
    print("clean")
worker = Worker.start()
"""

    def test_calls_that_need_no_answer_do_not_abort_it(self) -> None:
        for program in ("try: worker.receive()\nfinally: clean_up()", "atexit.register(clean_up); worker.receive()"):
            status, lines, errors = run(BEGIN + self.CALLS + program, STOP)
            self.assertEqual((status, lines), (1, [{"type": "receive"}]))
            self.assertRegex(errors, r"^closing\n(warning: .* is skipped.*the session is over\n){4}clean\n$")

    def test_another_thread_may_log(self) -> None:
        program = """
def flush():
    worker.log("flushing")
    print("clean")
worker = Worker.start()
try: worker.receive()
finally: threading.Thread(target=flush).start()
"""
        self.assertEqual(run(BEGIN + program, STOP)[2], "flushing\nclean\n")

    def test_a_call_that_needs_an_answer_says_why_it_fails(self) -> None:
        program = "worker = Worker.start()\ntry: worker.receive()\nfinally: worker.step('k', lambda: print('ran'))"
        status, _, errors = run(BEGIN + program, STOP)
        self.assertEqual(status, 1)
        self.assertRegex(errors, r"^warning: a call to Rekindle raises `Stopped`.*\n$")
