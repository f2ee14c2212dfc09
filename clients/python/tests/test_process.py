"""Workers as real processes: what else a program does must not reach the supervisor, and it ends when it should."""

import os
import signal
import subprocess
import sys
import unittest

from .process import MESSAGE, PATIENCE, START, Process, run

BEGIN = "import os, signal, subprocess, sys\nfrom rekindle_worker import Worker, Stopped\n"
LOG = {"type": "log", "text": "done"}


class StandardOutput(unittest.TestCase):
    def test_nothing_but_lines_reaches_the_supervisor(self) -> None:
        status, lines, errors = run(
            "print('before')\n"
            + BEGIN
            + "import atexit; atexit.register(print, 'at exit \\udcff')\n"
            + "worker = Worker.start()\n"
            + "print('after'); os.write(1, b'by number\\n'); sys.__stdout__.write('by name\\n')\n"
            + "subprocess.run(['echo', 'of a child'])\n"
            + "worker.log('done'); sys.stdout.close(); os.close(1)\n"
            + "worker.log('done')"
        )
        self.assertEqual((status, lines), (0, [LOG, LOG]), errors)
        for text in ("before\n", "after\n", "by number\n", "by name\n", "of a child\n"):
            self.assertIn(text, errors)

    def test_printing_at_exit_does_no_harm(self) -> None:
        program = BEGIN + "import atexit; atexit.register(print, 'at exit \\udcff')\nWorker.start().log('done')"
        status, lines, errors = run(program)
        self.assertEqual((status, lines, errors), (0, [LOG], "at exit \\udcff\n"))

    def test_what_is_printed_is_in_the_log_at_once(self) -> None:
        with Process(BEGIN + "worker = Worker.start(); print('hello'); worker.receive()") as process:
            self.assertEqual(process.read(), {"type": "receive"})
            assert process.process.stderr is not None
            self.assertEqual(process.process.stderr.readline(), b"hello\n")

    def test_standard_input_is_empty_for_others(self) -> None:
        program = "worker = Worker.start(); subprocess.run(['cat']); print(sys.stdin.read()); worker.receive(); worker.log('done')"
        status, lines, errors = run(BEGIN + program, MESSAGE)
        self.assertEqual((status, lines, errors), (0, [{"type": "receive"}, LOG], "\n"))

    def test_forked_processes_leave_the_supervisor_alone(self) -> None:
        status, lines, errors = run(
            BEGIN
            + "worker = Worker.start()\n"
            + "if os.fork() == 0:\n"
            + "    assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL\n"
            + "    worker.log('mine')\n"
            + "_, status = os.wait(); worker.log(os.waitstatus_to_exitcode(status))"
        )
        self.assertEqual((status, lines), (0, [{"type": "log", "text": "1"}]), errors)
        self.assertIn("Misuse: this is a forked process", errors)

    def test_a_forked_process_does_not_hold_the_pipes_open(self) -> None:
        program = "worker = Worker.start()\nif child := os.fork(): worker.log(child)\nelse: os.close(1); os.close(2); signal.pause()"
        with Process(BEGIN + program) as process:
            child = int(process.read()["text"])
            try:
                self.assertEqual(process.end(), (0, [], ""))
            finally:
                os.kill(child, signal.SIGKILL)


class Starting(unittest.TestCase):
    def test_a_worker_needs_a_supervisor(self) -> None:
        program = f"import sys; sys.path.insert(0, {os.getcwd()!r})\n" + BEGIN + "Worker.start()"
        for streams in ({"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}, {"stdin": subprocess.PIPE}):
            command = [sys.executable, "-c", program]
            if "stdout" not in streams:
                command = ["sh", "-c", 'exec "$0" "$@" >&-', *command]
            ended = subprocess.run(command, stderr=subprocess.PIPE, timeout=PATIENCE, **streams)  # type: ignore[call-overload]
            self.assertEqual(ended.returncode, 1)
            self.assertIn(b"start workers with `rekindle run FILE.toml`", ended.stderr)

    def test_a_worker_is_started_once(self) -> None:
        status, _, errors = run(BEGIN + "Worker.start(); Worker.start()")
        self.assertEqual(status, 1)
        self.assertIn("this process already has a worker", errors)

    def test_the_generation_is_known(self) -> None:
        _, lines, _ = run(BEGIN + "worker = Worker.start(); worker.log(worker.generation)")
        self.assertEqual(lines, [{"type": "log", "text": "17"}])


class Ending(unittest.TestCase):
    def test_end_of_input_ends_it_quietly(self) -> None:
        status, lines, errors = run(BEGIN + "worker = Worker.start()\ntry: worker.receive()\nfinally: print('closing')")
        self.assertEqual((status, lines, errors), (1, [{"type": "receive"}], "closing\n"))

    def test_a_supervisor_that_does_not_read_any_more_ends_it_quietly(self) -> None:
        with Process(
            BEGIN + "worker = Worker.start(); input(); print('lives')\nwhile True: worker.log('x')", start=None
        ) as process:
            assert process.process.stdout is not None
            process.process.stdout.close()
            process.write(START)
        with Process(BEGIN + "worker = Worker.start()\nwhile True: worker.log('x')") as process:
            process.read()
            assert process.process.stdout is not None and process.process.stderr is not None
            process.process.stdout.close()
            self.assertEqual(process.process.wait(PATIENCE), 1)
            self.assertEqual(process.process.stderr.read(), b"")

    def test_sigterm_lets_it_clean_up_once(self) -> None:
        # The line `stop` and the signal come together; the second of them must not disturb.
        program = (
            "worker = Worker.start()\n"
            "try: worker.receive()\n"
            "except Stopped as stopped: print(stopped.why, flush=True); os.kill(os.getpid(), signal.SIGTERM); print('clean')"
        )
        status, _, errors = run(BEGIN + program, {"type": "stop", "why": "the session is over"})
        self.assertEqual((status, errors), (0, "the session is over\nclean\n"))

    def test_sigterm_ends_long_work(self) -> None:
        program = "worker = Worker.start()\ntry: worker.log('done'); signal.pause()\nfinally: print('clean')"
        with Process(BEGIN + program) as process:
            self.assertEqual(process.read(), LOG)
            process.process.send_signal(signal.SIGTERM)
            self.assertEqual(process.end(), (1, [], "clean\n"))

    def test_sigterm_reaches_the_main_thread_also_if_another_has_read_the_stop(self) -> None:
        program = (
            "import threading\n"
            "worker = Worker.start(); thread = threading.Thread(target=worker.receive); thread.start(); thread.join()\n"
            "os.kill(os.getpid(), signal.SIGTERM); print('goes on')"
        )
        status, _, errors = run(BEGIN + program, {"type": "stop", "why": "the session is over"})
        self.assertEqual(status, 1)
        self.assertNotIn("goes on", errors)

    def test_a_program_may_handle_sigterm_itself(self) -> None:
        program = (
            "signal.signal(signal.SIGTERM, lambda *_: print('mine'))\n"
            "worker = Worker.start(); os.kill(os.getpid(), signal.SIGTERM); worker.log('done')"
        )
        self.assertEqual(run(BEGIN + program), (0, [LOG], "mine\n"))

    def test_an_interrupt_shows_where_it_was_and_fails(self) -> None:
        with Process(
            BEGIN + "signal.signal(signal.SIGINT, signal.default_int_handler); Worker.start().receive()"
        ) as process:
            self.assertEqual(process.read(), {"type": "receive"})
            process.process.send_signal(signal.SIGINT)
            status, lines, errors = process.end()
        self.assertNotEqual(status, 0)
        self.assertEqual(lines, [])
        self.assertIn("KeyboardInterrupt", errors)

    def test_a_thread_that_waits_does_not_hold_up_the_end(self) -> None:
        program = (
            "import threading\n"
            "worker = Worker.start(); threading.Thread(target=worker.receive, daemon=True).start()\n"
            "sys.stdin.read(); print('over')"
        )
        with Process(BEGIN + program) as process:
            self.assertEqual(process.read(), {"type": "receive"})
            self.assertEqual(process.process.wait(PATIENCE), 0)
