"""Roles over generated code, against the supervisor in memory."""

import unittest

from rekindle_worker import Misuse, Mode, NotSendable
from rekindle_worker.testing import Sent, Supervisor

from .booking_a import Role, SendOrderOrBye, State


class Customer(Role):
    """Orders three items."""

    state = {"item": 0, "spent": 0.0}

    def send_order_or_bye(self, at: SendOrderOrBye) -> State:
        if self.state["item"] == 3:
            self.log(f"spent {self.state['spent']}")
            return at.send_bye()
        self.state["item"] += 1
        price = at.send_order(self.state["item"]).receive()
        self.state["spent"] += price.amount
        return price.then


def prices(supervisor: Supervisor) -> Supervisor:
    for price in (5, 7, 9):
        supervisor.message("B", "price", price)
    return supervisor


class TypedRoles(unittest.TestCase):
    def test_a_role_is_played_from_border_to_border(self) -> None:
        supervisor = prices(Supervisor("A"))
        supervisor.play(Customer())
        self.assertEqual(supervisor.sent, [Sent("B", "order", item) for item in (1, 2, 3)] + [Sent("B", "bye")])
        self.assertEqual([state["spent"] for state in supervisor.states], [0, 5, 12, 21])
        self.assertEqual(supervisor.logs, ["spent 21.0"])

    def test_a_crash_anywhere_changes_nothing(self) -> None:
        for crash_after in range(1, 8):
            supervisor = prices(Supervisor("A", crash_after=crash_after))
            supervisor.play(Customer())
            supervisor = supervisor.restart()
            supervisor.play(Customer())
            self.assertEqual(len(supervisor.sent), 4, crash_after)
            self.assertEqual(supervisor.logs, ["spent 21.0"], crash_after)

    def test_nothing_is_saved_where_nothing_is_asked_for(self) -> None:
        supervisor = prices(Supervisor("A", mode=Mode.RESTART))
        supervisor.play(Customer())
        self.assertEqual((len(supervisor.sent), supervisor.states), (4, []))

    def test_a_role_that_is_done_has_nothing_to_do(self) -> None:
        supervisor = Supervisor("A", base=7, state="end")
        supervisor.play(Customer())
        self.assertEqual(supervisor.sent, [])

    def test_a_role_has_what_any_worker_has_for_the_world_outside(self) -> None:
        class Reporting(Customer):
            def send_order_or_bye(self, at: SendOrderOrBye) -> State:
                self.sleep("pause", 3_600)
                self.alive()
                self.publish(self.input("weather", lambda: "sunny"))
                self.output(self.step("charge", lambda: "receipt"))
                return at.send_bye()

        supervisor = Supervisor("A")
        supervisor.play(Reporting())
        self.assertEqual((supervisor.published, supervisor.outputs), ("sunny", ["receipt"]))

    def test_a_state_is_used_once(self) -> None:
        class Twice(Customer):
            def send_order_or_bye(self, at: SendOrderOrBye) -> State:
                at.send_order(1)
                return at.send_bye()

        supervisor = Supervisor("A")
        with self.assertRaisesRegex(Misuse, "`SendOrderOrBye` was already used"):
            supervisor.play(Twice())
        self.assertEqual(supervisor.sent, [Sent("B", "order", 1)])

    def test_code_that_does_not_fit_is_named(self) -> None:
        with self.assertRaisesRegex(Misuse, "for recovery mode `checkpoint`, but the role runs in mode `stateless`"):
            Supervisor("A", mode=Mode.STATELESS).play(Customer())
        with self.assertRaisesRegex(Misuse, "has no state `17`"):
            Supervisor("A", base=1, state="17").play(Customer())
        supervisor = Supervisor("A")
        supervisor.message("B", "weather")
        with self.assertRaisesRegex(Misuse, r"does not expect the message `B\?weather`"):
            supervisor.play(Customer())

    def test_a_handler_has_to_give_a_state(self) -> None:
        class Forgetful(Customer):
            def send_order_or_bye(self, at: SendOrderOrBye) -> State:  # type: ignore[return]
                at.send_order(1)

        with self.assertRaisesRegex(Misuse, "`send_order_or_bye` returned None"):
            Supervisor("A").play(Forgetful())

    def test_a_state_that_would_come_back_changed_is_refused(self) -> None:
        customer = Customer()
        customer.state = {"seen": {1}}
        with self.assertRaisesRegex(NotSendable, "the state cannot be saved as it is"):
            Supervisor("A").play(customer)

    def test_a_role_is_not_connected_before_it_is_played(self) -> None:
        with self.assertRaisesRegex(Misuse, "call `play` first"):
            Customer().log("hello")
