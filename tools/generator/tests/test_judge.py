"""The oracle's judge accepts a transparent run, and rejects the same run with a planted violation."""

import pytest

from tools.generator.history import Event
from tools.generator.oracle.evidence import Evidence, Report
from tools.generator.oracle.judge import check
from tools.generator.oracle.plans import HOUR_MS, Action, Plan, Round

A, A_AGAIN, A_OTHER = "1|1|||buy|a", "1|1|||buy|again", "1|2|||buy|other"
B, B_ON_A = "2|1|||buy|b", "2|1|a||buy|b"
REPORT = Report("main", "step")
PAUSE = "role `main` was rolled back across step `step`"


def call(id=1, kind="step", recovery="idempotent", **options):
    return Action(kind, id, name="step", function="buy", recovery=recovery, **options)


def events(ledger, session=""):
    """An entry is an effect's receipt, or the kind of an event and its value."""
    entries = [("effect", it) if isinstance(it, str) else it for it in ledger]
    return [Event(at, kind, 0, session, "main", value, "p", 0) for at, (kind, value) in enumerate(entries)]


def rules(actions, ledger, values=None, mode="report", child="", **told):
    """Without values, the session has failed."""
    plan = Plan([Round([actions])], mode=mode, ending="fail" if values is None else "return")
    told.setdefault("status", "failed" if values is None else "completed")
    evidence = Evidence("s", events(ledger, child), result=[[0, values]], **told)
    return sorted({violation.rule for violation in check(plan, evidence)})


def test_the_result_has_live_effects_of_its_own_requests():
    assert rules([call()], [A], [A]) == []
    assert rules([call()], [], [A]) == ["missing"]
    assert rules([call(reversible=True)], [A, ("undo", A)], [A]) == ["undone"]
    assert rules([call(), call()], [A], [A, A]) == ["shared"]
    assert rules([call()], [A], [A], status="cancelled") == ["status"]
    for other in (A_OTHER, "1|1|||sell|a", "1|1|x||buy|a"):
        assert rules([call()], [other], [other]) == ["request"]


def test_a_report_accounts_for_the_one_effect_that_it_names():
    assert rules([call()], [A_OTHER, A], [A]) == ["surplus"]
    assert rules([call()], [A_OTHER, A], [A], orphans=[Report("main", "step", '("1|2||")')]) == []
    assert rules([call()], [A_OTHER, "1|3|||buy|c", A], [A], orphans=[REPORT]) == ["surplus"]
    for wrong in (Report("main", "other"), Report("helper[1]", "step"), Report("main", "step", '("1|1||")')):
        assert rules([call()], [A_OTHER, A], [A], orphans=[wrong]) == ["surplus"]


@pytest.mark.parametrize(("name", "broken"), [("s:child", []), ("step", ["surplus"])])
def test_a_child_is_reported_by_its_id(name, broken):
    assert rules([call(kind="child")], [A_OTHER, A], [A], child="s:child", orphans=[Report("main", name)]) == broken


def test_only_an_operator_repeats_an_equal_effect():
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], orphans=[REPORT]) == ["repeat"]
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], operations=["rewind"], rewound=[REPORT]) == []
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], operations=["rewind"]) == ["surplus"]


def test_a_key_serves_one_request_until_it_is_undone():
    assert rules([call()], [A, A], [A]) == []
    assert rules([call(recovery="lookup")], [A, A], [A]) == ["twice"]
    assert rules([call()], ["1|2|||buy|a", A], [A], orphans=[REPORT]) == ["key"]
    assert rules([call(reversible=True)], [A, ("undo", A), A]) == ["key"]
    assert rules([call()], [A], [A], used_keys=["a"]) == ["key"]


def test_an_unknown_outcome_accounts_for_an_effect_that_cannot_be_looked_up():
    assert rules([call(recovery="none")], [A], ["unknown"]) == []
    assert rules([call(recovery="lookup")], [A], ["unknown"]) == ["unknown"]


def test_effects_and_reads_follow_the_effects_before_them():
    assert rules([call(), call(2)], [A, B], [A, B]) == []
    assert rules([call(), call(2)], [B, A], [A, B]) == ["order"]
    assert rules([call(), call(2)], [B, A], [A, B], orphans=[REPORT]) == []
    assert rules([call(), call(2, "read")], [B, A], [A, B]) == ["stale read"]
    assert rules([Action("gather", 3, branches=[[call()], [call(2)]])], [B, A], [[[A], [B]]]) == []
    assert rules([call(), Action("exchange", 3, branches=[[call(2)], []])], [B, A], [A, [[B], []]]) == ["order"]


def test_a_session_that_stops_undoes_dependents_first():
    saga = [call(reversible=True), call(2, reversible=True, dependent=True)]
    assert rules(saga, [A, B_ON_A, ("undo", B_ON_A), ("undo", A)]) == []
    assert rules(saga, [A, B_ON_A, ("undo", A), ("undo", B_ON_A)]) == ["undo order"]
    assert rules(saga, [A, B_ON_A, ("undo", A)]) == ["uncompensated"]


def test_a_fork_borrows_live_effects_and_undoes_none():
    saga, original = [call(reversible=True)], Evidence("o", events([A]))
    assert rules(saga, [], [A], original=original) == []
    assert rules(saga, [A], [A], original=original) == ["key"]
    assert rules(saga, [("undo", A), A_AGAIN], [A_AGAIN], original=original) == ["foreign"]
    assert rules(saga, [], [A], original=Evidence("o", events([A, ("undo", A)]))) == ["undone"]


def test_pauses_and_reports_need_a_discrepancy():
    assert rules([call()], [A], [A], "patient", pauses=[PAUSE]) == ["needless pause"]
    assert rules([call()], [A], [A], pauses=["its replay differs"]) == ["needless pause"]
    assert rules([call()], [A], [A], "patient", orphans=[REPORT]) == ["needless report"]
    assert rules([call(reversible=True)], [A_OTHER, A], [A], orphans=[REPORT]) == ["needless report"]
    assert rules([call()], [A_OTHER, A], [A], "pause", orphans=[REPORT]) == ["no pause"]
    assert rules([call()], [A_OTHER, A], [A], "pause", orphans=[REPORT], pauses=[PAUSE]) == []


@pytest.mark.parametrize(("posted", "broken"), [(A_AGAIN, []), (A, ["callback"])])
def test_the_callback_of_an_undone_step_does_not_count(posted, broken):
    assert rules([call(kind="callback", reversible=True)], [A, ("undo", A), A_AGAIN], [[A_AGAIN, posted]]) == broken


@pytest.mark.parametrize(("subject", "broken"), [("1|1", []), ("1|2", ["answer", "label", "outputs", "publish"])])
def test_the_client_sees_and_answers_the_surviving_run(subject, broken):
    actions = [Action(kind, 1) for kind in ("approval", "label", "output")]
    assert rules(actions, [], [subject, None, None], published=subject, label=subject, outputs=[subject]) == broken


@pytest.mark.parametrize(("winner", "broken"), [(0, []), (1, ["timer"]), (2, ["signal"])])
def test_a_race_is_won_by_its_short_timer(winner, broken):
    assert rules([Action("race", 1, durations=[20, HOUR_MS, 0])], [], [winner]) == broken
