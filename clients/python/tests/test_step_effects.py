"""Outputs inside steps, concurrent steps, and planned moves."""

import io
import json
import queue
import threading
import unittest

from rekindle_worker import DONE, Role, Worker, on
from rekindle_worker.testing import Supervisor

from .process import START
from .test_worker import connect, written


class OutputsInSteps(unittest.TestCase):
    def test_a_rollback_keeps_them_and_does_not_run_the_step_again(self):
        for outputs in (["receipt"], ["x" * 60_000, {"é": "y" * 60_000}]):
            runs = []

            def charge(worker, outputs=outputs, runs=runs):
                def act():
                    runs.append(1)
                    for output in outputs:
                        worker.output(output)
                    return (1, 2)

                return worker.step("order", lambda: worker.step("charge", act))

            first = Supervisor("A")
            self.assertEqual(charge(first.worker()), (1, 2))
            second = first.restart()
            worker = second.worker()
            self.assertEqual([charge(worker), charge(worker)], [(1, 2), (1, 2)])
            self.assertEqual((first.outputs, second.outputs, runs), (outputs, outputs, [1]))

    def test_an_exception_does_not_lose_them(self):
        supervisor = Supervisor("A")
        worker = supervisor.worker()

        def act():
            worker.output("tried")
            raise TimeoutError

        with self.assertRaises(TimeoutError):
            worker.step("charge", act)
        self.assertEqual(supervisor.outputs, ["tried"])

    def test_a_compensation_keeps_its_outputs_and_the_compensated_step_does_not(self):
        class Payment(Role):
            @on("order")
            def order(self):
                self.undoable("charge", lambda: self.output("charged"))
                self.send("B", "paid")

            @on("sold_out")
            def sold_out(self):
                return DONE

            def undo(self, step):
                self.output("refunded")

        first = Supervisor("A", crash_after=2)
        first.message("B", "order")
        first.play(Payment)
        # The second process compensates and then fails before a checkpoint; the third finds the compensation done.
        steps = first.steps
        for _ in range(2):
            later = Supervisor("A")
            later.steps = steps
            later.message("B", "sold_out")
            later.play(Payment)
            self.assertEqual(later.outputs, ["refunded"])


class ConcurrentSteps(unittest.TestCase):
    def test_an_exception_is_reported_to_an_agent_that_accepts_it(self):
        for accepts, last in ((["abandon"], "abandon"), ([], "step")):
            worker, output = connect({"type": "step", "state": "new"}, accepts=accepts)
            with self.assertRaises(ZeroDivisionError):
                worker.input("rate", lambda: 1 / 0)
            self.assertEqual(written(output)[-1]["type"], last)

    def test_a_result_is_written_while_another_thread_waits_for_an_answer(self):
        answers, lines = queue.Queue(), queue.Queue()

        class Agent(io.RawIOBase):
            def readline(self):
                return json.dumps(answers.get(timeout=60)).encode() + b"\n"

            def write(self, line):
                lines.put(json.loads(line))

        answers.put({**START, "accepts": ["abandon"]})
        worker = Worker(Agent(), Agent())
        running, finish = threading.Event(), threading.Event()
        step = threading.Thread(target=worker.step, args=("charge", lambda: running.set() or finish.wait(60)))
        answers.put({"type": "step", "state": "new"})
        step.start()
        self.assertEqual(lines.get(timeout=60)["thread"], step.ident)
        running.wait(60)
        border = threading.Thread(target=worker.border)
        border.start()
        self.assertEqual(lines.get(timeout=60)["type"], "border")
        finish.set()
        self.assertEqual(lines.get(timeout=60), {"type": "result", "key": "charge", "data": True})
        answers.put({"type": "remembered", "key": "charge"})
        answers.put({"type": "border", "save": False})
        for thread in (step, border):
            thread.join(60)
            self.assertFalse(thread.is_alive())


class Moving(unittest.TestCase):
    def test_the_worker_asks_again_after_its_last_checkpoint(self):
        worker, output = connect({"type": "border", "save": True, "again": True}, {"type": "border", "save": False})
        self.assertTrue(worker.at_border(lambda: 1))
        self.assertEqual([line["type"] for line in written(output)], ["border", "checkpoint", "border"])
