"""Flow control. See `apps/limits.py`."""

import pytest
from suites import LANGUAGES, Session, result

from tools.cluster import until


@pytest.mark.parametrize("language", LANGUAGES)
def test_children_wait_for_their_key_and_steps_for_their_limit(cluster, language, tmp_path):
    session = Session(cluster, LANGUAGES[language].format("limits"), tmp_path)
    first = session.start("order", "kill", "a0", key="a")
    until(lambda: session.effects() == ["start a0"])
    parent = session.start("parent", "kill", ["a1", "a2", "a3!", "b1"])

    def children():
        return sorted((it.key, it.status, it.reason) for it in cluster.admin.list(labels={"parent": parent.id}))

    queued = ("a", "queued", "key `a` waits for its turn under `max_concurrent_per_key` or `max_concurrent`")
    until(lambda: children() == [queued] * 3 + [("b", "waiting", "a step waits for limit `provider`")])
    (tmp_path / "open").touch()
    result(first)
    result(parent)
    assert session.effects() == [
        f"{what} {name}" for name in ["a0", "b1", "a3!", "a1", "a2"] for what in ("start", "end")
    ]
    assert session.crashes() == ["charge"]


def test_debounced_starts_share_one_session_with_the_last_input(cluster, tmp_path):
    session = Session(cluster, LANGUAGES["python"].format("limits"), tmp_path)
    handles = [session.start("order", value=value, key="burst", priority=-2, debounce="1h") for value in "xyz"]
    assert [(handle.id, handle.created) for handle in handles] == [(handles[0].id, new) for new in (True, False, False)]
    info = handles[0].status()
    assert (info.status, info.input["value"], info.key, info.priority) == ("delayed", "z", "burst", -2)
    handles[0].terminate()
