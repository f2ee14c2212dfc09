import pytest
from commit import Scenario, app

from rekindle.testing import simulate


@pytest.mark.parametrize(
    ("scenario", "last", "decision", "seconds"),
    [
        (Scenario(), "doCommit", "commit", 0),
        (Scenario(refuses=[2]), "abort", "abort", 0),
        (Scenario(hangs=[1]), "abort", "abort", 5),
        (Scenario(coordinator_hangs_before="preCommit"), "abortOnTimeout", "abort", 10),
        (Scenario(coordinator_hangs_before="doCommit"), "commitOnTimeout", "commit", 10),
    ],
)
def test_all_participants_decide_alike(scenario, last, decision, seconds):
    report = simulate(app, scenario, sizes={"participant": 2}, crash="everywhere")
    assert report.outputs == {"coordinator": [], "participant[1]": [decision], "participant[2]": [decision]}
    assert (report.result, report.messages[-1][2], report.elapsed.total_seconds()) == (decision, last, seconds)
