"""Roles as classes, in every recovery mode, against the supervisor in memory."""

import itertools
import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any, Optional

from rekindle_worker import DONE, BadLine, Misuse, Mode, NotSendable, Role, Stopped, on
from rekindle_worker.testing import UNKNOWN, Crashed, Sent, Supervisor

from .process import MESSAGE, START, run


class Shop(Role):
    """Answers orders; the third one of a customer is free."""

    state: dict[str, int] = {}

    @on("order")
    def order(self, items: int) -> None:
        customer = self.message.from_
        self.state[customer] = self.state.get(customer, 0) + 1
        self.send(customer, "price", 0 if self.state[customer] == 3 else 3 * items)

    @on("order", from_="Admin")
    def order_of_the_house(self) -> None:
        self.send("Admin", "price", 0)

    @on("bye", from_="A")
    def bye(self) -> object:
        self.send("A", "total", self.state)
        return DONE


class Customer(Role):
    """Acts first."""

    state = {"item": 0, "spent": 0}

    def round(self) -> object:
        if self.state["item"] == 3:
            self.send("B", "bye", self.state["spent"])
            return DONE
        self.state["item"] += 1
        self.send("B", "order", self.state["item"])
        self.state["spent"] += self.receive("B").expect("price")
        return None


class Charging(Role):
    """Charges for each order, which cannot be taken back."""

    charged: list[int] = []
    crashes = False

    def charge(self, items: int) -> str:
        self.charged.append(items)
        if self.crashes:
            raise Crashed
        return f"receipt {len(self.charged)}"

    @on("order")
    def order(self, items: int) -> None:
        customer = self.message.from_
        receipt = self.step(f"{customer}/{items}", lambda: self.charge(items), unknown=lambda: "asked the bank")
        self.send(customer, "price", receipt)
        self.output(receipt)
        self.publish(len(self.charged))

    @on("bye")
    def bye(self) -> object:
        return DONE


def orders(supervisor: Supervisor) -> Supervisor:
    for items in range(1, 5):
        supervisor.message("A", "order", items)
        supervisor.message("C", "order", items)
    supervisor.message("Admin", "order", 100)
    supervisor.message("A", "bye")
    return supervisor


def prices(supervisor: Supervisor) -> Supervisor:
    for price in (5, 7, 9):
        supervisor.message("B", "price", price)
    return supervisor


class Playing(unittest.TestCase):
    def test_a_message_goes_to_its_handler(self) -> None:
        supervisor = orders(Supervisor("B"))
        supervisor.play(Shop)
        self.assertEqual([sent.payload for sent in supervisor.sent], [3, 3, 6, 6, 0, 0, 12, 12, 0, {"A": 4, "C": 4}])
        self.assertEqual(supervisor.sent[1], Sent("C", "price", 3))
        self.assertEqual(supervisor.states[:3], [{}, {"A": 1}, {"A": 1, "C": 1}])
        self.assertEqual(Shop.state, {}, "the state of the class is only a beginning")

    def test_a_role_may_act_first(self) -> None:
        supervisor = prices(Supervisor("A"))
        supervisor.play(Customer)
        self.assertEqual(supervisor.sent[-1], Sent("B", "bye", 21))

    def test_a_crash_at_any_event_changes_nothing(self) -> None:
        for mode in (Mode.RESTART, Mode.CHECKPOINT, Mode.REPLAY):
            for role, fed in ((Shop, orders), (Customer, prices)):
                calm = fed(Supervisor("R", mode=mode))
                calm.play(role)
                for first in range(1, 20):
                    for second in (1, 2, 7):
                        processes = [fed(Supervisor("R", mode=mode, crash_after=first))]
                        processes[0].play(role)
                        for crash_after in (second, None):
                            processes.append(processes[-1].restart(crash_after))
                            processes[-1].play(role)
                        self.assertEqual(processes[-1].sent, calm.sent, f"{role} {mode} {first} {second}")

    def test_what_is_done_outside_is_done_once_wherever_it_crashes(self) -> None:
        for crash_after, mode in itertools.product(range(1, 19), (Mode.RESTART, Mode.CHECKPOINT)):
            Charging.charged.clear()
            supervisor = orders(Supervisor("R", mode=mode, crash_after=crash_after))
            supervisor.play(Charging)
            supervisor = supervisor.restart()
            supervisor.play(Charging)
            self.assertEqual(Charging.charged, [1, 1, 2, 2, 3, 3, 4, 4, 100], crash_after)
            receipts = [f"receipt {n}" for n in range(1, 10)]
            self.assertEqual([sent.payload for sent in supervisor.sent], receipts)
            self.assertEqual((supervisor.outputs, supervisor.published), (receipts, 9))

    def test_a_crash_in_the_middle_of_a_step_leaves_its_outcome_open(self) -> None:
        Charging.charged.clear()
        supervisor = orders(Supervisor("R"))
        supervisor.play(type("Unlucky", (Charging,), {"crashes": True}))
        self.assertEqual((supervisor.steps, supervisor.sent), ({"A/1": UNKNOWN}, []))
        supervisor = supervisor.restart()
        supervisor.play(Charging)
        self.assertEqual(supervisor.sent[0].payload, "asked the bank")
        self.assertEqual(Charging.charged, [1, 1, 2, 2, 3, 3, 4, 4, 100])

    def test_a_state_may_be_in_a_file(self) -> None:
        class Collecting(Role):
            def round(self) -> object:
                seen = b"" if self.worker.checkpoint_path is None else Path(self.worker.checkpoint_path).read_bytes()
                message = self.receive()
                if message.label == "bye":
                    self.send("A", "all", seen.decode())
                    return DONE
                with tempfile.NamedTemporaryFile() as file:
                    file.write(seen + message.payload.encode())
                    file.flush()
                    self.worker.save_checkpoint_file(file.name)
                raise Crashed

        supervisor = Supervisor("B")
        for letter in "abc":
            supervisor.message("A", "letter", letter)
        supervisor.message("A", "bye")
        for seen in ([b"a"], [b"ab"], [b"abc"], []):
            supervisor.play(Collecting)
            self.assertEqual([state for state in supervisor.states if state is not None], seen)
            supervisor = supervisor.restart() if seen else supervisor
        self.assertEqual(supervisor.sent, [Sent("A", "all", "abc")])

    def test_a_day_of_sleep_takes_no_time_here(self) -> None:
        class Reminding(Role):
            def round(self) -> object:
                self.sleep("reminder", 86_400)
                self.send("A", "remember", self.input("why", lambda: "no reason"))
                return DONE

        supervisor = Supervisor("B")
        supervisor.play(Reminding)
        self.assertEqual(supervisor.sent, [Sent("A", "remember", "no reason")])
        self.assertEqual(sorted(supervisor.steps), ["reminder", "why"])

    def test_a_role_that_is_over_does_nothing(self) -> None:
        supervisor = Supervisor("B", state="end", position=3, base=3)
        supervisor.play(Shop)
        self.assertEqual(supervisor.sent, [])

    def test_a_stop_comes_through(self) -> None:
        supervisor = Supervisor("B")
        supervisor.stop("enough")
        with self.assertRaisesRegex(Stopped, "enough"):
            supervisor.play(Shop)


class Stateless(unittest.TestCase):
    def test_goes_on_where_it_waits_for_messages(self) -> None:
        supervisor = Supervisor("B", mode=Mode.STATELESS, base=7, next=["A?order", "A?bye"])
        supervisor.message("A", "bye")
        supervisor.play(Shop)
        self.assertEqual((supervisor.sent, supervisor.states), ([Sent("A", "total", {})], []))
        with self.assertRaisesRegex(Misuse, "pass `base` and `next`"):
            supervisor.restart()

    def test_in_the_middle_of_a_round_it_needs_to_be_told(self) -> None:
        for role, event in ((Shop, "A!price"), (Customer, "B?price")):
            supervisor = Supervisor("R", mode=Mode.STATELESS, base=1, next=[event])
            with self.assertRaisesRegex(Misuse, f"where {event.replace('?', '.')} comes next; finish .* `resume`"):
                supervisor.play(role)

    def test_resume_does_what_is_left_of_the_round(self) -> None:
        class Constant(Shop):
            def resume(self) -> None:
                if self.worker.next == ("A!price",):
                    self.send("A", "price", 1)

        supervisor = Supervisor("B", mode=Mode.STATELESS, base=1, next=["A!price"])
        supervisor.message("A", "bye")
        supervisor.play(Constant)
        self.assertEqual(supervisor.sent[0], Sent("A", "price", 1))


class Mistakes(unittest.TestCase):
    def fails(self, role: type[Role], error: type[Exception], text: str, payload: Any = None) -> None:
        supervisor = Supervisor("B")
        supervisor.message("A", "order", payload)
        with self.assertRaisesRegex(error, text):
            supervisor.play(role)

    def test_a_message_without_a_handler(self) -> None:
        self.fails(Customer, AssertionError, "waits for a message from B, but none is queued; queue one")
        self.fails(Role, Misuse, 'Role has no handler for `order` from A; write one: @on\\("order", from_="A"\\)')

    def test_a_state_that_would_come_back_different(self) -> None:
        for state, text in (
            ({"seen": [b"1"]}, "cannot be saved as it is: at \\['seen'\\]\\[0\\]: a builtins.bytes"),
            ({"seen": {1}}, "a builtins.set"),
        ):
            self.fails(type("Wrong", (Role,), {"state": state}), NotSendable, text)

    def test_a_state_that_is_gone(self) -> None:
        class Forgetful(Role):
            state: Any = {"seen": 0}

            @on("order")
            def order(self) -> None:
                self.state = None

        self.fails(Forgetful, NotSendable, "None would be restored as the class's initial state")

    def test_two_handlers_for_one_message(self) -> None:
        with self.assertRaisesRegex(Misuse, "handles `order` from A twice, in `first` and `second`"):

            class Twice(Role):
                @on("order", from_="A")
                def first(self) -> None: ...

                @on("order", from_="A")
                def second(self) -> None: ...

    def test_a_decorator_without_a_label(self) -> None:
        with self.assertRaisesRegex(Misuse, '@on\\("order"\\)'):
            on(print)  # type: ignore[arg-type]

    def test_a_handler_that_raises_ends_the_process(self) -> None:
        program = (
            "from rekindle_worker import Role, on\n"
            "class Shop(Role):\n"
            "    @on('order')\n"
            "    def order(self, items): return 1 / (items - 7)\n"
            "Shop.play()"
        )
        status, lines, errors = run(program, {"type": "border", "save": False}, MESSAGE)
        self.assertEqual((status, lines), (1, [{"type": "border"}, {"type": "receive"}]))
        self.assertIn("ZeroDivisionError", errors)
