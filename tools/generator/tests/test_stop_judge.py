"""The reference follows asyncio, and the judge rejects a ledger that differs from it by more than its one allowance."""

import pytest

from tools.generator.history import Event
from tools.generator.stops import cases
from tools.generator.stops.judge import Outcome, check
from tools.generator.stops.programs import Op

ROOT, CHILD = 100, 101


def step(id, recovery="idempotent", **options):
    return Op("step", id, recovery=recovery, **options)


def case_of(*ops, stop_at=None, language="python"):
    return cases.schedule(Op("child", ROOT, [list(ops)]), language, stop_at)


def guarded(body, cleanup, id=50):
    return Op("finally", id, [body, cleanup])


def rules(case, ledger, listed=None, statuses=None):
    """An entry of the ledger is a step that arrives and acts, or an event with its id and perhaps a key."""
    entries = [entry for it in ledger for entry in ([f"call {it}", f"effect {it}"] if isinstance(it, int) else [it])]
    events = [Event(at, kind, int(id), "s", "", "".join(key), "p", 0) for at, (kind, id, *key) in enumerate(map(str.split, entries))]
    fates = {(ROOT, f"step-{id}"): fate for id, fate in (listed or {}).items()}
    return sorted({it.rule for it in check(case, Outcome(events, case.courses[0].statuses | (statuses or {}), fates))})


def test_a_cleanup_is_judged_by_its_effect():
    case = case_of(step(1), guarded([step(2)], [step(3)]), step(4), stop_at=1)
    assert rules(case, [1, 3]) == []
    assert rules(case, [1, "begin 3"]) == ["cleanup"]
    assert rules(case, [3]) == ["missing"]
    assert rules(case, [1, 3, 4]) == ["surplus"]
    assert rules(case, [1, 3], statuses={ROOT: "paused"}) == ["status"]
    assert rules(case, [1, 3, "cancel 3"]) == ["course"]
    assert rules(case, [1, "open 0", 3]) == ["stuck"]


def test_a_running_step_may_act_only_before_the_cleanup_and_must_be_accounted_for():
    case = case_of(guarded([step(1, reversible=True)], [step(2)]), stop_at=0)
    assert rules(case, [1, 2], {1: "unreceived"}) == []
    assert rules(case, [1, 2, "undo 1"]) == []
    assert rules(case, [1, 2]) == ["leftover"]
    assert rules(case, [1, 2], {1: "compensated"}) == ["leftover"]
    assert rules(case, [1, 2], {2: "unreceived"}) == ["leftover", "needless report"]
    assert rules(case, ["call 1", "call 2", "effect 1", "effect 2"], {1: "unreceived"}) == ["order"]
    assert rules(case, [1, "undo 1", 2]) == ["undo order"]
    assert rules(case, [2, "undo 1"]) == ["undone"]


@pytest.mark.parametrize("kind", ["settle", "group"])
def test_no_branch_cleans_up_before_the_steps_of_all_have_settled(kind):
    case = case_of(Op(kind, 9, [[guarded([step(1)], [step(2)])], [step(3)]]), stop_at=0)
    assert rules(case, [3, 2], {3: "unreceived"}) == []
    assert rules(case, [2, 3], {3: "unreceived"}) == ["order"]


def test_a_fallback_leaves_one_booking():
    case = case_of(Op("wait_for", 9, [[step(1, reversible=True)], [step(2, reversible=True)]]))
    assert rules(case, [1, 2, "undo 1"]) == []
    assert rules(case, [1, 2]) == ["leftover"]
    assert rules(case, [1, 2, "undo 2", "undo 1"]) == ["undone"]


@pytest.mark.parametrize(("recovery", "key", "broken"), [("idempotent", "a", []), ("idempotent", "b", ["twice"]), ("none", "a", ["twice"])])
def test_the_retry_of_an_equal_call_pays_once(recovery, key, broken):
    charge = step(1, recovery)
    case = case_of(Op("wait_for", 9, [[charge], [charge]]))
    assert rules(case, ["effect 1 a"]) == []
    assert rules(case, []) == ["cleanup"]
    assert rules(case, ["effect 1 a", f"effect 1 {key}"]) == broken


def test_a_child_cleans_up_before_its_parent():
    child = Op("child", CHILD, [[step(1, reversible=True), guarded([Op("signal", 2)], [step(3)], 51)]])
    case = case_of(guarded([child], [step(4)]), stop_at=1)
    assert rules(case, [1, 3, "undo 1", 4]) == []
    assert rules(case, [1, "call 4", 3, "undo 1", "effect 4"]) == ["child order"]
    assert rules(case, [1, 3, 4, "undo 1"]) == ["child order"]
    assert rules(case, [1, 3, "undo 1", 4], statuses={CHILD: "completed"}) == ["status"]


def test_compensations_follow_the_cleanup_in_reverse_order():
    case = case_of(step(1, reversible=True), step(2, reversible=True), guarded([Op("sleep", 3, long=True)], [step(4)]))
    assert rules(case, [1, 2, 4, "undo 2", "undo 1"]) == []
    assert rules(case, [1, 2, 4, "undo 1", "undo 2"]) == ["undo order"]
    assert rules(case, [1, 2, "undo 2", "undo 1", 4]) == ["undo order"]
    assert rules(case, [1, 2, 4, "undo 2"]) == ["uncompensated"]


def test_only_a_shield_protects_a_cleanup_that_is_under_way():
    cleanup = [step(2), step(3)]
    assert case_of(guarded([step(1)], cleanup), stop_at=1).courses[0].effects == {1}
    assert case_of(guarded([step(1)], [Op("shield", 9, [cleanup])]), stop_at=1).courses[0].effects == {1, 2, 3}


def test_a_stop_ends_the_retries_of_a_step():
    assert rules(case_of(step(1, errors=1, long=True)), [1], {1: "unreceived"}) == ["surplus"]


def test_a_failed_cleanup_is_listed():
    case = case_of(guarded([Op("signal", 1)], [step(2, declines=True)]), stop_at=0)
    assert rules(case, [], {2: "uncompensated"}) == []
    assert rules(case, []) == ["unlisted"]


def test_a_lasting_stop_refuses_the_steps_outside_a_cleanup():
    caught = Op("catch", 8, [[Op("signal", 1)], [step(2)]])
    case = case_of(guarded([caught], [Op("cleanup", 9, [[step(3)]])]), stop_at=0, language="typescript")
    assert rules(case, [3], {2: "refused"}) == []
    assert rules(case, [3]) == ["unlisted"]
    assert rules(case, [2, 3], {2: "refused"}) == ["surplus"]


def test_any_right_course_passes_but_no_mixture():
    branches = [[Op("sleep", 1), Op("fail", 3)], [Op("sleep", 2)]]
    case = case_of(Op("catch", 8, [[Op("race", 9, branches, cancels=True), step(4)], [step(5)]]))
    assert rules(case, ["return 1", "cancel 2", 5]) == []
    assert rules(case, ["return 2", "cancel 1", 4]) == []
    assert rules(case, ["return 2", "cancel 1", 5]) != []
    assert rules(case, [4, 5]) == ["surplus"]


def test_a_success_that_is_lost_with_its_block_must_be_listed():
    branches = [[step(1)], [step(2, errors=1, long=True)]]
    case = case_of(Op("group", 9, branches))
    assert rules(case, [1]) == ["lost"]
    assert rules(case, [1], {1: "unreceived"}) == ["needless report"]
    assert rules(case, ["begin 2", 1, "cancel 2"], {1: "unreceived"}) == []
    assert rules(case_of(Op("race", 9, branches, cancels=True)), [1]) == []


@pytest.mark.parametrize("language", ["python", "typescript", "rust"])
def test_a_seed_gives_one_case(language):
    assert all(cases.generate(seed, language) == cases.generate(seed, language) for seed in range(20))


def test_a_program_without_a_reference_is_judged_by_its_own_marks():
    case = case_of(step(1, reversible=True), guarded([step(2)], [Op("sleep", 3, long=True)]), stop_at=1)
    assert case.flaw == "the cleanup never ends"
    assert rules(case, [1, "return 1", 2], statuses={ROOT: "terminated"}) == []
    assert rules(case, [1, "return 1", 2, "undo 1"], {2: "unreceived"}) == []
    assert rules(case, [1, "return 1", 2, "undo 1"]) == ["leftover"]
    assert rules(case, [1, "return 1"]) == ["uncompensated"]
    assert rules(case, ["undo 1"]) == ["undone"]
    assert rules(case, [], statuses={ROOT: "running"}) == ["status"]


def test_the_cleanup_that_follows_a_stop_is_not_lost_with_a_call_from_before_it():
    race = Op("race", 9, [[step(1, errors=1, long=True)], [step(2), Op("sleep", 3, long=True)]])
    case = case_of(guarded([race], [step(4)]))
    assert rules(case, ["begin 1", 2, 4, "cancel 1"], {2: "unreceived"}) == []
    assert rules(case, ["begin 1", 2, 4, "cancel 1"]) == ["lost"]


def test_a_refusal_may_reach_its_promise_before_the_role_ends():
    race = Op("race", 9, [[Op("sleep", 2)], [Op("sleep", 3), step(4)]])
    case = case_of(guarded([Op("signal", 1)], [race]), stop_at=0, language="typescript")
    assert rules(case, ["cancel 2"]) == rules(case, ["cancel 2", "cancel 3"]) == []
    assert rules(case, ["cancel 2", "return 3"]) == ["course"]
