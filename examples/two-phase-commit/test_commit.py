import pytest
from commit import Outcome, Transaction, app

from rekindle.testing import run, simulate


@pytest.mark.parametrize(
    ("amounts", "expected"),
    [([-30, 10, 20], Outcome("commit", [70, 110, 120])), ([150, -101, -49], Outcome("abort", [100, 100, 100]))],
)
def test_all_databases_change_or_none(tmp_path, amounts, expected):
    assert run(app, Transaction(str(tmp_path), amounts), crash="everywhere") == expected
    assert run(app, Transaction(str(tmp_path), [0, 0, 0]), id="audit").balances == expected.balances


def test_it_does_not_block_when_the_coordinator_and_a_participant_die_together(tmp_path):
    def transfer(name, kill=None):
        return simulate(app, Transaction(str(tmp_path / name), [-30, 30]), sizes={"participant": 2}, kill=kill)

    events = transfer("undisturbed").events
    for roles in (["coordinator", "participant[1]"], ["participant[2]", "coordinator"]):
        for event in range(1, len(events[roles[0]]) + 1):
            assert transfer(f"{roles[0]}-{event}", kill=(roles, event)).result == Outcome("commit", [70, 130])
