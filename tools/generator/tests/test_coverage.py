"""The table counts what has happened, and not what was planned."""

from tools.generator.history import Event
from tools.generator.oracle.coverage import Coverage
from tools.generator.oracle.evidence import Evidence
from tools.generator.oracle.plans import Action, Plan, Round


def test_a_pair_needs_its_feature_and_its_fault_to_occur():
    plan = Plan([Round([[Action("step", 1, trouble="hang"), Action("step", 2, trouble="late")]])], operation="agent")
    session = Evidence("s", [Event(0, "trouble", 1, "", "main", None, "p", 0)], operations=["agent"])
    coverage = Coverage()
    all_pairs = set(coverage.missing())
    coverage.add(plan, [session], kills=set())
    assert set(coverage.missing()) == all_pairs
    coverage.add(plan, [session], kills={"agent"})
    assert all_pairs - set(coverage.missing()) == {("acts, times out", "agent")}
    assert coverage.table().endswith(f"{len(all_pairs) - 1} possible pairs did not occur; 1 programs lost their agent")
