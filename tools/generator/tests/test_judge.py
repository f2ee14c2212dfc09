"""The oracle's judge accepts a transparent run, and rejects the same run with a planted violation."""

import pytest

from tools.generator.history import Event
from tools.generator.oracle.evidence import Evidence, Report
from tools.generator.oracle.judge import check
from tools.generator.oracle.plans import HOUR_MS, Action, Plan, Round

A, A_AGAIN, A_OTHER = "1|1|||buy|a", "1|1|||buy|again", "1|2|||buy|other"
B, B_ON_A = "2|1|||buy|b", "2|1|a||buy|b"
REPORT = Report("main", "step")
COMPENSATED = REPORT._replace(fate="compensated")
PAUSE = "role `main` was rolled back across step `step`"


def call(id=1, kind="step", recovery="idempotent", **options):
    return Action(kind, id, name="step", function="buy", recovery=recovery, **options)


def events(ledger, session=""):
    """An entry is the receipt of a call that acts and returns, or an event's kind, value and optional id."""

    def event(at, kind, value=None, id=0):
        return Event(at, kind, id, session, "main", value, "p", 0)

    entries = [entry for it in ledger for entry in ([("effect", it), ("return", it)] if isinstance(it, str) else [it])]
    return [event(at, *entry) for at, entry in enumerate([("variant", 0), *entries])]


def rules(actions, ledger, values=None, mode="report", child="", **told):
    """Without values, the session was cancelled. It was rolled back unless it is deterministic."""
    defaults = {"status": "cancelled", "operations": ["cancel"]} if values is None else {}
    defaults["rollbacks"] = [] if mode == "replay" else ["failure"]
    evidence = Evidence("s", events(ledger, child), result=[[0, values]], **defaults | told)
    return sorted({violation.rule for violation in check(Plan([Round([actions])], mode=mode), evidence)})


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


def test_only_a_rewind_that_names_an_equal_effect_repeats_it():
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], orphans=[REPORT]) == ["repeat"]
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], operations=["rewind"], rewound=[REPORT], orphans=[REPORT]) == []
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], operations=["rewind"], rewound=[REPORT]) == ["surplus"]
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], operations=["rewind"], orphans=[REPORT]) == ["repeat"]
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], "replay", operations=["rewind"]) == ["repeat", "surplus"]
    assert rules([call()], [A, A_AGAIN], [A_AGAIN], orphans=[REPORT], pauses=[PAUSE]) == ["repeat"]


def test_a_key_serves_one_request_until_it_is_undone():
    assert rules([call()], [A, A], [A]) == []
    assert rules([call(recovery="lookup")], [A, A], [A]) == ["twice"]
    assert rules([call()], ["1|2|||buy|a", A], [A], orphans=[REPORT]) == ["key"]
    assert rules([call(reversible=True)], [A, ("undo", A), A]) == ["key"]
    assert rules([call()], [A], [A], used_keys=["a"]) == ["key"]


@pytest.mark.parametrize(("trouble", "failure"), [("hang", "timeout"), ("unstorable", "unstorable"), (None, "unknown")])
def test_an_effect_in_doubt_is_undone_or_reported_at_every_end(trouble, failure):
    steps, acted = [call(recovery="none", reversible=True, trouble=trouble)], [("effect", A)]
    for values, end in (([failure], {}), (None, {}), (None, {"status": "terminated", "operations": ["terminate"]})):
        assert rules(steps, acted, values, "replay", **end) == ["doubt"]
        assert rules(steps, acted, values, "replay", orphans=[REPORT], **end) == []
        assert rules(steps, acted, values, "replay", orphans=[COMPENSATED], **end) == ["doubt"]
        assert rules(steps, [*acted, ("undo", A)], values, "replay", **end) == []
    assert rules([call(recovery="lookup")], [], [failure]) == [failure]


def test_an_unclear_error_needs_an_entry_that_counts_it():
    steps, unclear = [call(trouble="reset", error="500", troubles=9, repeats=1)], REPORT._replace(fate="unclear")
    ledger = [("effect", A), ("raised", A), ("effect", A_AGAIN), ("raised", A_AGAIN)]
    assert rules(steps, ledger[:2]) == ["doubt"]
    assert rules(steps, ledger[:2], unclear=[unclear]) == []
    assert rules(steps, ledger, unclear=[unclear]) == ["doubt"]
    assert rules(steps, ledger, unclear=[unclear._replace(steps=2)]) == []
    assert rules(steps, ledger, unclear=[unclear._replace(steps=3)]) == ["needless report"]


def test_a_refused_or_successful_step_is_not_unclear():
    unclear = [REPORT._replace(fate="unclear")]
    refused = [call(trouble="refuse", error="402", troubles=1)]
    assert rules(refused, [("raised", A)], ["error"]) == []
    assert rules(refused, [("raised", A)], ["error"], unclear=unclear) == ["needless report"]
    retried = [call(trouble="refuse", error="503", troubles=1, retries=2)]
    assert rules(retried, [("raised", A), A, ("seen", A)], [A], unclear=unclear) == ["needless report"]


def test_a_suspicion_undoes_nothing():
    steps = [call(reversible=True, trouble="reset", error="500", troubles=1)]
    assert rules(steps, [("effect", A), ("raised", A), A, ("undo", A)], ["error"], "replay") == ["suspicion"]


def test_a_role_that_repeats_a_step_after_a_lost_reply_has_one_effect():
    steps, lost = [call(reversible=True, trouble="lost", troubles=1, repeats=2)], ("effect", A)
    assert rules(steps, [lost, A, ("seen", A)], [A], "replay") == []
    assert rules(steps, [lost, A_AGAIN], [A_AGAIN], "replay") == ["doubt", "repeat"]
    assert rules(steps, [lost, A_AGAIN], [A_AGAIN], "replay", orphans=[REPORT]) == ["needless report", "repeat"]
    assert rules(steps, [lost, A, ("seen", A)], [A], "replay", orphans=[REPORT]) == ["needless report"]
    assert rules([call(recovery="lookup", trouble="lost", troubles=1, repeats=2)], [lost, A], [A], "replay") == ["twice"]


def test_only_a_second_call_of_the_program_runs_a_doubtful_step_again():
    step, lost = call(recovery="lookup", trouble="lost", troubles=1), [("effect", A), ("error", None, 1)]
    assert rules([step, step], [*lost, A], ["error", A], "replay") == []
    assert "twice" in rules([step], [*lost, A], [A], "replay")
    assert "twice" in rules([step, step], [*lost, *lost, A], ["error", A], "replay")
    assert "twice" in rules([step, step], [("effect", A), A], ["error", A], "replay")


@pytest.mark.parametrize(("trouble", "is_in_order"), [("lost", True), ("reset", False)])
def test_only_a_call_that_continues_a_doubt_may_have_acted_before_the_steps_in_between(trouble, is_in_order):
    step = call(trouble=trouble, troubles=1)
    assert ("order" not in rules([step, call(2), step], [A, B], ["error", B, A], "replay")) == is_in_order
    assert "order" in rules([call(2), step, step], [A, B], [B, "error", A], "replay")


def test_a_stop_may_list_only_an_error_that_was_passing_through_a_cleanup():
    steps, ledger = [call(reversible=True)], [A, ("undo", A)]
    error = [Report("main", "error", "a planned failure")]
    assert rules(steps, [*ledger, ("raise",), ("finally",)], orphans=error) == []
    assert rules(steps, [*ledger, ("finally",)], orphans=error) == ["needless report"]
    assert rules(steps, [*ledger, ("raise",), ("finally",), ("variant", 0)], orphans=error) == ["needless report"]
    assert rules(steps, [*ledger, ("raise",), ("finally",)], orphans=[REPORT]) == ["needless report"]


def test_a_lost_reply_is_no_plain_failure():
    steps, lost = [call(reversible=True, trouble="lost", troubles=1)], ("effect", A)
    assert rules(steps, [lost], ["error"], "replay", unclear=[REPORT]) == ["doubt", "needless report"]
    assert rules(steps, [lost], None, "replay", unclear=[REPORT]) == ["doubt", "needless report"]
    assert rules(steps, [lost, A, ("undo", A)], None, "replay") == []


@pytest.mark.parametrize("trouble", ["reset", "hang"])
def test_a_step_that_retries_and_succeeds_is_not_reported(trouble):
    steps, ledger = [call(trouble=trouble, troubles=1, retries=2)], [("effect", A), A, ("seen", A)]
    assert rules(steps, ledger, [A], "replay") == []
    assert rules(steps, ledger, [A], "replay", orphans=[REPORT]) == ["needless report"]
    assert rules(steps, ledger, None, "replay", orphans=[REPORT]) == ["needless report"]
    assert rules(steps, ledger, [A], orphans=[REPORT], rollbacks=[]) == ["needless report"]


def test_a_step_whose_retry_has_lost_its_argument_must_be_reported():
    steps = [call(reversible=True), call(2, dependent=True, trouble="reset", troubles=1, retries=2)]
    again, report = [A_AGAIN, "2|1|again||buy|c"], Report("main", "step", '("2|1|a|")')
    ledger = [A, ("effect", B_ON_A), ("undo", A), *again]
    assert rules(steps, ledger, again, "patient") == ["doubt"]
    assert rules(steps, ledger, again, "patient", orphans=[report]) == []
    assert rules(steps, [A, B_ON_A, ("undo", A), *again], again, "patient", orphans=[report]) == ["needless report"]


def test_a_report_without_a_preview_needs_a_compensation_between_the_error_and_the_retry():
    steps = [call(reversible=True), call(2, dependent=True, bound=True, trouble="reset", troubles=1, retries=2)]
    failure, again = [A, ("trouble", None, 2), ("effect", B_ON_A)], [A_AGAIN, "2|1|again||buy|c"]
    assert rules(steps, [*failure, ("undo", A), *again], again, "patient", orphans=[REPORT]) == []
    assert rules(steps, [*failure, B_ON_A], [A, B_ON_A], "patient", orphans=[REPORT]) == ["needless report"]


def test_a_dependent_rests_on_the_last_use_of_a_spent_uuid():
    steps, ledger = [call(reversible=True, drawn=True), call(2, reversible=True, dependent=True)], [A, ("undo", A), A, B_ON_A]
    assert "undo order" not in rules(steps, [*ledger, ("undo", B_ON_A), ("undo", A)])
    assert "undo order" in rules(steps, [*ledger, ("undo", A), ("undo", B_ON_A)])


@pytest.mark.parametrize(
    ("seed", "replay", "has_lost_agent", "broken"),
    [
        (1, [], True, []),
        (1, [], False, ["needless report"]),
        (1, [("seen", A)], True, ["needless report"]),
        (2, [], True, ["needless report"]),
    ],
)
def test_a_seen_step_may_be_listed_only_if_pipelined_commit_has_lost_its_outcome(seed, replay, has_lost_agent, broken):
    ledger = events([A, ("seen", A), ("variant", 0), *replay])
    evidence = Evidence("s", ledger, "cancelled", operations=["cancel"], orphans=[REPORT], has_lost_agent=has_lost_agent)
    assert [it.rule for it in check(Plan([Round([[call()]])], mode="replay", seed=seed), evidence)] == broken


@pytest.mark.parametrize(("waits", "broken"), [([], ["needless report"]), ([Action("race", 4, durations=[1])], [])])
def test_tasks_may_swap_a_uuid_only_if_one_waits_for_more_than_steps(waits, broken):
    tasks = [Action("gather", 3, branches=[[call(drawn=True)], [*waits, call(2, drawn=True)]])]
    lost, first, second = "1|1||urn:uuid:x|buy|a", "1|1||urn:uuid:y|buy|c", "2|1||urn:uuid:x|buy|b"
    values, report = [[[first], [0] * len(waits) + [second]]], Report("main", "step", '("1|1||urn:uuid:x")')
    assert rules(tasks, [lost, first, second], values, "patient", orphans=[report]) == broken


@pytest.mark.parametrize(("again", "broken"), [("x", []), ("z", ["needless report"])])
def test_a_task_may_report_a_compensated_step_only_if_it_used_its_uuid_again(again, broken):
    tasks = [Action("gather", 3, branches=[[call(drawn=True, reversible=True)], [Action("race", 4, durations=[1]), call(2, drawn=True)]])]
    undone, lasting, repeated = "1|1||urn:uuid:x|buy|x", "2|1||urn:uuid:y|buy|y", f"1|1||urn:uuid:{again}|buy|{again}"
    report = Report("main", "step", '("1|1||urn:uuid:x")', "compensated")
    assert rules(tasks, [undone, lasting, ("undo", undone), repeated], [[[repeated], [0, lasting]]], "patient", orphans=[report]) == broken


@pytest.mark.parametrize(("past", "broken"), [([], ["needless report"]), ([("trouble", None, 1), ("effect", A)], [])])
def test_a_fork_may_list_only_a_step_that_failed_in_its_original(past, broken):
    steps, original = [call(trouble="hang", troubles=1)], Evidence("o", events(past))
    assert rules(steps, [A_AGAIN], [A_AGAIN], "replay", orphans=[REPORT], original=original) == broken


def test_a_fork_may_not_list_a_step_that_was_only_slow_in_its_original():
    steps, original = [call(trouble="slow", troubles=1)], Evidence("o", events([("trouble", None, 1), A, ("seen", A)]))
    assert rules(steps, [A_AGAIN], [A_AGAIN], "replay", orphans=[REPORT], original=original) == ["needless report"]


def test_a_rewind_repeats_a_step_that_it_could_not_settle_only_if_that_is_listed():
    steps, ledger, told = [call(reversible=True, trouble="hang", troubles=1)], [("effect", A), A_AGAIN], {"operations": ["rewind"]}
    assert rules(steps, ledger, [A_AGAIN], to_undo=[COMPENSATED], orphans=[REPORT], **told) == []
    assert rules(steps, ledger, [A_AGAIN], to_undo=[COMPENSATED], **told) == ["doubt", "repeat"]
    assert rules(steps, ledger, [A_AGAIN], orphans=[REPORT], **told) == ["repeat"]


def test_a_stopped_session_keeps_only_the_irreversible_effects_of_its_last_run():
    for ending, end in (([], {}), ([("ending", [[0, [A]]])], {"status": "failed"})):
        assert rules([call()], [A, *ending], **end) == []
        assert rules([call()], [A_OTHER, A, *ending], **end) == ["surplus"]
        assert rules([call()], [A_OTHER, A, *ending], orphans=[REPORT], **end) == []
        assert rules([call(reversible=True)], [A, *ending], **end) == ["uncompensated"]


def test_a_cancellation_that_skips_the_cleanup_reports_the_block():
    block, locked = [Action("try", 3, branches=[[call()], [call(2)]])], [("try", None, 3), A]
    assert rules(block, [*locked, ("finally", None, 3), ("effect", B, 2), ("return", B, 2)]) == []
    assert rules(block, locked) == ["cleanup"]
    assert rules(block, locked, orphans=[REPORT]) == []
    assert rules(block, [*locked, ("finally", None, 3)]) == ["cleanup"], "its step has to run"


def test_a_pool_pays_an_interrupted_item_under_one_key():
    pool = [Action("pool", 3, branches=[[call()], [call(2)]])]
    assert rules(pool, [("effect", A), B, A], [[[A], [B]]]) == []
    assert rules(pool, [("effect", A), B, A_AGAIN], [[[A_AGAIN], [B]]], orphans=[REPORT]) == ["repeat"]


def test_a_draw_is_not_the_key_of_an_undone_or_foreign_effect():
    steps, first, second = [call(reversible=True, drawn=True)], "1|1||urn:uuid:x|buy|x", "1|1||urn:uuid:y|buy|y"
    assert rules(steps, [first, ("undo", first), second], [second]) == []
    assert rules(steps, [first, ("undo", first), first], [first]) == ["draw", "undone"]
    assert rules([*steps, call(2)], [first, B, ("undo", first), first], [first, B], orphans=[COMPENSATED]) == []
    assert rules(steps, [first], [first], original=Evidence("o", events([first]))) == ["draw"]


def test_an_effect_that_the_operator_undid_stays_reported_or_runs_again():
    repaired, told = [A, ("repair", A)], [A, ("repair", A), ("tell", A)]
    assert rules([call()], repaired, [A], pauses=[PAUSE], orphans=[REPORT]) == []
    assert rules([call()], repaired, [A], pauses=[PAUSE]) == ["repaired"]
    assert rules([call()], [*told, A_AGAIN], [A_AGAIN], pauses=[PAUSE], orphans=[COMPENSATED]) == []
    assert rules([call()], told, [A], pauses=[PAUSE], orphans=[COMPENSATED]) == ["repaired"]


def test_a_delivered_callback_is_in_the_run_or_is_reported():
    steps, first, second = [call(kind="callback", reversible=True)], "1|1||http://x|buy|a", "1|1||http://y|buy|b"
    ledger, values = [first, ("undo", first), second, ("delivered", second)], [[second, second]]
    assert rules(steps, ledger, values) == []
    assert rules(steps, [*ledger, ("delivered", first)], values) == ["vanished"]
    assert rules(steps, [*ledger, ("delivered", first)], values, orphans=[Report("main", "callback")]) == []


def test_an_equal_question_keeps_its_deadline():
    question, first, later = [Action("question", 1)], ("deadline", ["1|1", 5]), ("deadline", ["1|1", 6])
    assert rules(question, [first, first], ["1|1"]) == []
    assert rules(question, [first, later], ["1|1"]) == ["deadline"]
    assert rules(question, [first, ("rewind",), later], ["1|1"]) == []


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


SUPPLIED, B_ON_SUPPLIED = "1|1|||buy|supplied", "2|1|supplied||buy|c"
SUPPLY = [("supply", SUPPLIED, 1), ("supplied", SUPPLIED, 1), ("seen", SUPPLIED, 1)]


def repaired(actions, ledger, values=None, **told):
    operations = ["rewind"] if values else ["rewind", "cancel"]
    return rules(actions, ledger, values, "replay", operations=operations, rollbacks=["rewind"], **told)


def test_a_session_continues_as_if_its_step_had_returned_the_supplied_result():
    steps, first = [call(), call(2, dependent=True, reversible=True)], [("effect", A, 1), B_ON_A, *SUPPLY]
    assert repaired(steps, [*first, ("undo", B_ON_A), B_ON_SUPPLIED], [SUPPLIED, B_ON_SUPPLIED]) == []
    assert repaired(steps, [*first, B_ON_SUPPLIED], [SUPPLIED, B_ON_SUPPLIED]) == ["surplus"]
    assert repaired(steps, first, [SUPPLIED, B_ON_A]) == ["request"]
    assert "supplied" in repaired(steps, first, [A, B_ON_A])


def test_a_supplied_result_stands_for_the_effect_of_its_step():
    ledger = [("effect", A, 1), *SUPPLY]
    assert repaired([call()], ledger, [SUPPLIED]) == []
    assert repaired([call()], SUPPLY, [SUPPLIED]) == []
    assert repaired([call()], [*ledger, ("effect", A, 1)], [SUPPLIED]) == ["supplied"]
    assert repaired([call()], ledger, [SUPPLIED], orphans=[REPORT]) == ["supplied"]
    steps = [call(reversible=True)]
    assert repaired(steps, [*ledger, ("undo", SUPPLIED)]) == []
    assert repaired(steps, ledger) == ["uncompensated"]
    assert "supplied" in repaired(steps, [*ledger, ("undo", A)])
    assert repaired(steps, [("effect", A, 1), ("seen", A, 1), *SUPPLY], [SUPPLIED]) == ["supplied"]


def test_only_a_fragile_plan_runs_out_of_restarts_and_its_hints_pass_no_effect():
    pauses = ["role `main` raised an error (failure 2 at the same place)"]
    assert rules([call(uncaught=True)], [A], [A], "replay", pauses=pauses) == []
    assert rules([call()], [A], [A], "replay", pauses=pauses) == ["needless pause"]
    assert rules([call(uncaught=True)], [A], [A], "replay", pauses=pauses, unsafe=["unlock"]) == ["hint"]
