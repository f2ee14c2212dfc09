import pytest

from checks.audit import Account, Outcome, read_ledger, violation

PAID, DECLINED, OUT_OF_STOCK, CANCELLED = 0, 3, 5, 7


def completed(number, charge):
    return Outcome("completed", {"number": number, "charge": charge})


@pytest.mark.parametrize(
    ("number", "outcome", "charges", "refunds", "expected"),
    [
        (PAID, completed(PAID, "a"), "a", "", None),
        (DECLINED, completed(DECLINED, None), "", "", None),
        (OUT_OF_STOCK, Outcome("failed", ""), "a", "a", None),
        (CANCELLED, Outcome("cancelled", ""), "", "", None),
        (PAID, Outcome("paused", ""), "a", "", "unexpected status"),
        (PAID, completed(PAID, "a"), "ab", "", "charged more than once"),
        (PAID, completed(PAID, "a"), "", "", "the result does not match the ledger"),
        (PAID, completed(PAID, "a"), "b", "", "the result does not match the ledger"),
        (PAID, completed(PAID, "a"), "a", "a", "completed but refunded"),
        (PAID, completed(PAID + 1, "a"), "a", "", "the result of another order"),
        (DECLINED, completed(DECLINED, None), "a", "", "declined but charged"),
        (CANCELLED, Outcome("cancelled", ""), "a", "", "not compensated"),
        (OUT_OF_STOCK, Outcome("failed", ""), "a", "b", "not compensated"),
    ],
)
def test_violations(number, outcome, charges, refunds, expected):
    assert violation(number, outcome, Account(set(charges), set(refunds))) == expected


def test_only_calls_with_the_same_id_count_as_one_charge(tmp_path):
    (tmp_path / "0").write_text("charge 1 a\ncharge 1 a\ncharge 2 b\ncharge 2 c\nrefund 2 b\n")
    assert read_ledger(tmp_path) == {1: Account({"a"}, set(), 2), 2: Account({"b", "c"}, {"b"}, 3)}
