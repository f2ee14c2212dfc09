"""The judge of `--repairs` rejects each kind of wrong repair."""

import pytest

from tools.generator.repairs.judge import Ending, Judge, Link
from tools.generator.repairs.programs import SUSPECT, Block, Call, Program
from tools.generator.repairs.provider import Provider, Request

PAUSE = "the repair would leave behind step `mail(1)`, because the session now ends"


def program(*kinds):
    """An unchanged booking, the wrong read, and calls that pass its result."""
    calls = [Call(0, "book", "book", 0, None, None), Call(1, "read", SUSPECT, 0, None, None)]
    calls += [Call(id, kind, kind, 0, 1, None) for id, kind in enumerate(kinds, 2)]
    return Program([Block("main", [[call]], None, []) for call in calls], len(calls), 1, True, None, None)


def after_first_run(*kinds):
    judge = Judge(program(*kinds), provider := Provider())
    provider.results, provider.standing = dict(judge.first.provider.results), dict(judge.first.provider.standing)
    judge.is_late, judge.known_keys = True, len(provider.results)
    return judge, provider


def redo(judge, provider, key="new"):
    """Books again with the corrected value, and returns the session's result."""
    kept, _, old, *rest = judge.first.values
    provider.compensate(old)
    value = judge.corrected.values[1]
    return [kept, value, provider.perform(key, Request("book", 0, value + 1), False), *rest]


def rules(violations):
    return [it.rule for it in violations]


def test_a_right_repair_passes():
    judge, provider = after_first_run("book", "label")
    assert judge.check_ending(Ending(redo(judge, provider), judge.corrected.labels, [])) == judge.check_provider() == []


def test_a_repair_that_changes_nothing_fails():
    judge, _ = after_first_run("book", "label")
    assert rules(judge.check_ending(Ending(judge.first.values, judge.first.labels, []))) == ["ledger", "result", "label"]


def test_a_repeat_under_the_key_of_the_compensated_effect_fails():
    judge, provider = after_first_run("book")
    assert rules(judge.check_ending(Ending(redo(judge, provider, key="2"), {}, []))) == ["ledger", "result"]


def test_a_needless_call_and_a_needless_report_fail():
    judge, provider = after_first_run("book")
    provider.perform("again", Request("read", 0, 0), False)
    assert rules(judge.check_ending(Ending(redo(judge, provider), {}, ["book"]))) == ["needless report", "repeat"]


def test_a_compensation_before_a_later_effect_fails():
    judge, provider = after_first_run("book")
    provider.compensate(judge.first.values[0])
    assert rules(judge.check_provider()) == ["provider"]


@pytest.mark.parametrize(("has_lost_worker", "broken"), [(True, []), (False, ["provider"])])
def test_only_an_effect_that_a_pause_has_named_as_doubtful_may_stay_after_a_compensated_one(has_lost_worker, broken):
    judge, provider = after_first_run("book")
    judge.is_late = False
    judge.check_pause(f"{PAUSE} (it may have taken effect)", has_lost_worker)
    provider.compensate(judge.first.values[0])
    assert rules(judge.check_provider()) == broken


@pytest.mark.parametrize(("kind", "undone", "broken"), [("mail", 0, []), ("book", 0, ["needless pause"]), ("mail", 1, ["late pause"])])
def test_a_pause_names_an_effect_and_precedes_all_compensations(kind, undone, broken):
    judge, provider = after_first_run(kind)
    provider.compensations = undone
    assert rules(judge.check_pause(PAUSE, has_lost_worker=False)) == broken


@pytest.mark.parametrize(
    ("shown", "clicked", "is_used", "broken"),
    [(9, "after", True, []), (9, "before", False, []), (9, "after", False, ["stale answer"]), (8, "before", True, ["unseen question"])],
)
def test_a_click_counts_only_for_the_question_in_its_mail(shown, clicked, is_used, broken):
    judge, _ = after_first_run("signoff")
    judge.links["url"] = Link(shown, clicked, payment=(200, 9, shown))
    assert rules(judge.check_answers([200] if is_used else [])) == broken


@pytest.mark.parametrize(("kind", "name"), [("mail", "mail"), ("child", "job:errand:1"), ("signoff", "job:signoff:1")])
def test_an_effect_that_stays_unused_needs_a_confirmation(kind, name):
    judge, _ = after_first_run(kind)
    assert judge.check_repeats(judge.first.values) == []
    without_it = judge.first.values[:-1]
    assert rules(judge.check_repeats(without_it)) == ["unconfirmed repeat"]
    judge.confirmed.add(name)
    assert judge.check_repeats(without_it) == []
