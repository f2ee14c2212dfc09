"""`agent drain --wait`, as an upgrade uses it."""

import pytest
from shops import Shop
from suites import completes


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_a_drain_waits_for_the_running_step(tmp_path):
    with Shop(tmp_path, "py", lease_seconds=20) as shop:
        cluster = shop.cluster
        shop.add_worker()
        order = shop.order("once", "end")
        shop.wait_for("began", [order])
        drain = cluster.spawn("drain", "agent", "drain", "a1", "--wait", "--endpoints", ",".join(cluster.endpoints))
        cluster.wait_for("drain", lambda: f"waiting for session {order.id}" in cluster.log_tail("drain"))
        assert drain.poll() is None
        shop.open("end")
        assert drain.wait() == 0
        assert len(shop.effects("charged", order)) == 1
        cluster.cli("agent", "uncordon", "a1")
        completes(order)
