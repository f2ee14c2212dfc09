"""What a rollback does to the outside world. See `apps/ledger.py`."""

import urllib.error

import pytest
from suites import LANGUAGES, Scripts, completes, orphans, post, reaches

from tools.cluster import until


@pytest.fixture
def scripts(cluster, language, tmp_path):
    return Scripts(cluster, LANGUAGES[language].format("workflows"), tmp_path)


def test_charges_that_swap_their_order_are_not_repeated(scripts):
    completes(scripts.play("charge:1+charge:2 read:1 crash", "charge:2+charge:1 read:2"))
    assert sorted(scripts.names()) == ["charge:1", "charge:2", "read:1", "read:2"]


def test_only_the_steps_after_the_pivot_are_compensated(scripts):
    completes(scripts.play("reserve:1 charge:1 reserve:2 crash", "reserve:1 charge:1 reserve:3"))
    assert scripts.names() == ["reserve:1", "charge:1", "reserve:2", "undo-reserve:2", "reserve:3"]
    assert len(set(scripts.keys())) == 5


@pytest.mark.parametrize(
    ("step", "settlement"),
    [
        ("reserve:1!", ["reserve:1!", "undo-reserve:1!"]),
        pytest.param("book:1!", ["find-book:1!", "undo-book:1!"], marks=pytest.mark.slow),
        pytest.param("book:lost!", ["find-book:lost!"], marks=pytest.mark.slow),
    ],
)
def test_an_interrupted_step_is_settled_under_its_key_and_then_compensated(scripts, step, settlement):
    completes(scripts.play(step, "reserve:2", crash="kill"))
    assert scripts.names() == [step, *settlement, "reserve:2"]
    first, settling, *later = scripts.keys()
    assert settling == first and first not in later


@pytest.mark.slow
def test_an_interrupted_charge_keeps_its_key_in_another_place(scripts):
    completes(scripts.play("charge:1 charge:2!", "charge:1 save charge:2!", crash="kill"))
    assert scripts.names() == ["charge:1", "charge:2!", "charge:2!"]
    assert scripts.keys()[1] == scripts.keys()[2]


def test_the_callback_of_a_compensated_step_is_withdrawn(scripts):
    handle = scripts.play("reserve:url", "reserve:url")
    until((scripts.directory / "listening").exists)
    old, undone, new = scripts.names()
    assert undone == f"undo-{old}"
    with pytest.raises(urllib.error.HTTPError, match="404"):
        post(old, b"1")
    post(new, b"2")
    assert completes(handle) == 2


def test_a_rewind_names_the_delivered_callback_that_it_withdraws(scripts):
    handle = scripts.play("reserve:url book:url", "charge", crash="none")
    post(until(scripts.names)[0], b"1")
    until(lambda: len(scripts.names()) == 2)
    plan = handle.rewind(step="reserve", ask_again=["callback"])
    completes(handle)
    for rewind in (plan, *handle.status().rollbacks):
        assert [step.fate for step in rewind.steps if step.name == "callback"] == ["withdrawn"]


@pytest.mark.slow
def test_the_callback_of_a_kept_step_stays_open(scripts):
    handle = scripts.play("charge:url", "charge:url")
    until((scripts.directory / "listening").exists)
    [url] = scripts.names()
    post(url, b"1")
    assert completes(handle) == 1


def test_a_charge_that_is_not_repeated_is_reported(scripts):
    assert orphans(scripts.play("charge:1 crash", "charge:2", "reporting")) == ["charge"]
    assert scripts.names() == ["charge:1", "charge:2"]
    assert len(set(scripts.keys())) == 2


@pytest.mark.slow
def test_the_pausing_mode_stops_before_the_other_charge(scripts):
    handle = scripts.play("charge:1 crash", "charge:2")
    reaches(handle, "paused")
    assert scripts.names() == ["charge:1"]
    handle.resume()
    assert orphans(handle) == ["charge"]
    assert scripts.names() == ["charge:1", "charge:2"]


@pytest.mark.slow
@pytest.mark.parametrize("sdk", ["typescript", "rust"])
def test_a_closure_without_declared_arguments_runs_under_its_old_key_and_is_reported(cluster, sdk, tmp_path):
    scripts = Scripts(cluster, LANGUAGES[sdk].format("workflows"), tmp_path)
    assert orphans(scripts.play("closure:1 crash", "closure:2", "reporting")) == ["closure"]
    assert scripts.names() == ["closure:1", "closure:2"]
    assert len(set(scripts.keys())) == 1


@pytest.mark.slow
def test_a_throttled_checkpoint_is_stored_before_an_effect(scripts):
    completes(scripts.play("save charge:1 crash", "charge:2", "reporting"))
    assert scripts.names() == ["charge:1"]


@pytest.mark.slow
def test_a_role_that_saves_its_state_with_a_question_is_evicted_and_keeps_its_plan(scripts):
    handle = scripts.play("read:1 ask charge:1", "charge:2", "reporting")
    [question] = reaches(handle, "waiting").questions
    handle.send("approve", 7, question=question)
    assert completes(handle) == 7
    assert scripts.names() == ["read:1", "charge:1"]
