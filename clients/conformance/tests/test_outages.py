"""A healthy attached worker loses no step. `OUTAGE_ORDERS=500` runs all combinations at full size, with the default takeover."""

import os
import random
import signal
import time
from functools import partial

import pytest
from shops import Shop
from suites import completes

from tools.cluster import until

FULL_ORDERS = int(os.environ.get("OUTAGE_ORDERS", "0"))
LEASE_SECONDS = 6
AT_MOST_ONCE = ("once", "stream", "lookup", "reversible")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def combinations(first, second):
    return [("py", first), ("ts", second), ("rs", first)] + [("py", second), ("ts", first), ("rs", second)] * bool(FULL_ORDERS)


def assert_each_ran_once(shop, orders):
    for order in orders:
        completes(order)
    for event in ("began", "charged"):
        assert sorted(it.id for it in shop.effects(event, *orders)) == sorted(order.id for order in orders)
    assert not shop.effects("refunded", *orders)


def restart_node(shop, number, meanwhile):
    shop.cluster.stop(number)
    meanwhile()
    shop.cluster.start_node(number)
    shop.cluster.metrics(number)


def restart_agent(shop, name, meanwhile):
    shop.cluster.stop(name)
    meanwhile()
    shop.start_agent(name)


def lose_quorum(shop, meanwhile):
    shop.cluster.kill(1, 2)
    time.sleep(30 if FULL_ORDERS else LEASE_SECONDS + 2)
    meanwhile()
    for number in (1, 2):
        shop.cluster.start_node(number)


def reset_connections(shop, meanwhile):
    meanwhile()
    for _ in range(10 if FULL_ORDERS else 3):
        shop.reset_connections()
        time.sleep(random.uniform(0, 2 if FULL_ORDERS else 0.2))


@pytest.mark.parametrize(("language", "route"), combinations("direct", "relayed"))
def test_every_step_runs_once_through_restarts_a_lost_quorum_and_resets(tmp_path, language, route):
    options = {"nodes": 3, "agents": ("a1", "a2"), "is_relayed": route == "relayed"}
    with Shop(tmp_path, language, LEASE_SECONDS, takeover=None if FULL_ORDERS else "10m", **options) as shop:
        shop.add_worker()
        shop.add_worker()
        faults = [partial(restart_node, shop, number) for number in (1, 2, 3)]
        faults += [partial(restart_agent, shop, name) for name in shop.agents]
        faults += [partial(lose_quorum, shop), partial(reset_connections, shop)]
        orders = []
        for number, fault in enumerate(faults):
            # These steps end during the fault or after it. The further ones start and end at any time.
            gated = [shop.order(kind, f"{when}-{number}") for kind in AT_MOST_ONCE for when in ("during", "after")]
            shop.wait_for("began", gated)
            orders += gated
            while len(orders) < FULL_ORDERS * (number + 1) // len(faults):
                orders.append(shop.order(random.choice(AT_MOST_ONCE), seconds=random.uniform(0, 20)))
            fault(partial(shop.open, f"during-{number}"))
            shop.open(f"after-{number}")
        assert_each_ran_once(shop, orders)


@pytest.mark.parametrize("language", ["py", "ts", "rs"])
def test_a_reset_a_slow_transfer_and_a_blocked_process_interrupt_nothing(tmp_path, language):
    with Shop(tmp_path, language, LEASE_SECONDS) as shop:
        shop.add_worker()
        orders = [shop.order(kind, "end") for kind in AT_MOST_ONCE]
        shop.wait_for("began", orders)
        shop.reset_connections()
        shop.bytes_per_second = 200_000
        size = shop.bytes_per_second * (LEASE_SECONDS + 1)
        orders.append(shop.order("once", bytes=size))
        assert completes(orders[-1]) == size
        shop.bytes_per_second = None
        orders.append(shop.order("once", blocks=LEASE_SECONDS + 2))
        completes(orders[-1])
        shop.open("end")
        assert_each_ran_once(shop, orders)


@pytest.mark.parametrize(("language", "fault"), combinations("partition", "freeze"))
def test_an_effect_that_a_takeover_repeats_is_listed_compensated_or_absorbed(tmp_path, language, fault):
    def is_accounted_for(order):
        charges = shop.effects("charged", order)
        count = len({it.key for it in charges} if order.id.startswith("idempotent") else charges)
        return count - len(shop.effects("refunded", order)) == 1 or order.status().orphaned_steps

    with Shop(tmp_path, language, LEASE_SECONDS, takeover=f"{LEASE_SECONDS + 2}s") as shop:
        silent = shop.add_worker()
        repeated = [shop.order(kind, "end") for kind in ("lookup", "reversible", "idempotent") * (FULL_ORDERS // 20 or 1)]
        once = shop.order("once", "end")
        shop.wait_for("began", [*repeated, once])
        if fault == "freeze":
            silent.send_signal(signal.SIGSTOP)
        else:
            shop.isolated.add(silent)
        shop.add_worker()
        shop.wait_for("began", repeated, times=2)
        shop.open("end")
        until(lambda: all(order.status().status == "completed" for order in repeated))
        silent.send_signal(signal.SIGCONT)
        shop.wait_for("charged", repeated, times=2)
        shop.isolated.clear()
        for order in repeated:
            until(partial(is_accounted_for, order), f"the second charge of {order.id} to be listed")
        assert len(shop.effects("began", once)) == 1


@pytest.mark.parametrize("language", ["py", "ts", "rs"])
def test_a_session_waits_only_for_the_effects_of_a_worker_that_may_be_alive(tmp_path, language):
    with Shop(tmp_path, language, lease_seconds=20) as shop:
        silent = shop.add_worker()
        reading, *writing = orders = [shop.order(kind, "end") for kind in ("readonly", "idempotent", "lookup")]
        shop.wait_for("began", orders)
        killed = shop.add_worker()
        silent.send_signal(signal.SIGSTOP)
        shop.reset_connections()
        shop.wait_for("began", [reading], times=2)
        shop.open("end")
        completes(reading)
        assert len(shop.effects("began", *writing)) == len(writing)
        silent.kill()

        interrupted = shop.order("lookup", "later")
        shop.wait_for("began", [interrupted])
        killed.kill()
        shop.add_worker()
        shop.open("later")
        completes(interrupted)
        assert not interrupted.status().orphaned_steps


@pytest.mark.parametrize("language", ["py", "ts"])
def test_a_timed_out_step_that_succeeds_after_its_connection_has_ended_is_compensated(tmp_path, language):
    with Shop(tmp_path, language, LEASE_SECONDS) as shop:
        shop.add_worker()
        order = shop.order("late", "end")
        shop.wait_for("began", [order], times=2)
        shop.cluster.kill("a1")
        shop.start_agent("a1")
        shop.open("late")
        shop.wait_for("refunded", [order])
        shop.open("end")
        completes(order)
        assert len(shop.effects("refunded", order)) == 1
