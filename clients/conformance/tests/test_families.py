"""Families, runtime-taken branches and child sessions. See `apps/families.py`."""

import pytest
from suites import LANGUAGES, Session, result

ITEMS = ["poison", "p", "q", "r", "s", "t"]


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_pool_with_a_dead_letter_a_deadline_and_children(cluster, language, crash, tmp_path):
    cluster.deploy(LANGUAGES["python"].format("scenarios"))
    session = Session(cluster, LANGUAGES[language].format("families"), tmp_path)
    handle = session.start("", crash, ITEMS, sizes={"member": 3})
    outcome = result(handle)
    child, reason = outcome.pop("doomed")
    assert child == f"{handle.id}:main:saga" and "out of stock" in reason
    assert outcome == {
        "answers": [[10, 3], [20, 3], [30, 3]],
        "rows": ["failed poison", *ITEMS[1:]],
        "decision": "expired",
        "child": ["a", "b"],
    }
    assert sorted(session.effects()) == sorted([*ITEMS, "a", "b", "first", "second", "undo second", "undo first"])
    assert session.crashes() == ["gathered", "member", "sink", "started"]
    if language != "rust":
        assert (tmp_path / ("recovered-crash" if crash == "kill" else "recovered-exception")).exists()


@pytest.mark.parametrize("language", LANGUAGES)
def test_a_pool_continues_without_its_crashed_members(cluster, language):
    handle = cluster.admin.start(cluster.deploy(LANGUAGES[language].format("crashes")), ITEMS)
    assert result(handle) == [None, *ITEMS[1:]]
    assert [recovery.restarted for recovery in handle.status().recoveries if recovery.restarted] == []
