import pytest

from checks.flow_audit import Call, disordered, largest_burst, read_calls


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        ("c0 s0 c1 s1", []),
        ("c0 c0 s0 s0 c1 s1", []),
        ("c0 c1 s0 s1", [0]),
        ("c1 s1 c0 s0", [0]),
        ("c0 s0 c1 s0 s1", [0]),
        ("c0 s0 c1", [0]),
        ("", [0]),
    ],
)
def test_overlapping_reordered_and_missing_orders(history, expected):
    calls = [Call({"c": "charge", "s": "ship"}[kind], 0, int(number), 0) for kind, number in history.split()]
    assert disordered(calls, 1, 2) == expected


@pytest.mark.parametrize(
    ("times", "expected"), [([0, 1, 2], 1), ([0, 0, 0], 3), ([0, 9, 9, 9.5, 20], 2.5), ([0, 0.5, 1, 1.5, 2], 3)]
)
def test_an_idle_period_does_not_excuse_a_later_burst(times, expected):
    assert largest_burst(times, 1) == expected


def test_the_ledger_is_read_in_order(tmp_path):
    (tmp_path / "ledger").write_text("ship 1 2 3.5\ncharge 0 0 1.0\n")
    assert read_calls(tmp_path / "ledger") == [Call("ship", 1, 2, 3.5), Call("charge", 0, 0, 1)]
