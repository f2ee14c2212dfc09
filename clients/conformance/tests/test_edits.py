"""A replay with other code gets the same verdict in every SDK. See `apps/edits.py`."""

import pytest
from suites import LANGUAGES, Scripts, completes, orphans, reaches, result

import rekindle


@pytest.fixture
def scripts(cluster, language, tmp_path):
    return Scripts(cluster, LANGUAGES[language].format("workflows"), tmp_path)


@pytest.fixture
def rust(cluster, tmp_path):
    return Scripts(cluster, LANGUAGES["rust"].format("workflows"), tmp_path)


def test_a_changed_argument_takes_its_record_and_is_reported(scripts):
    assert orphans(scripts.play("pay:10 crash", "pay:15 mail:a", "edited")) == ["pay"]
    assert scripts.names() == ["10", "a"]


def test_a_changed_argument_pauses_before_any_effect_until_it_is_accepted(cluster, scripts):
    handle = scripts.play("pay:10 crash", "pay:15 mail:a", "strict")
    with pytest.raises(rekindle.SessionPaused, match=r"step `pay.*`(input\.)?item`"):
        result(handle)
    assert scripts.names() == ["10"]
    cluster.json("session", "resume", handle.id, "--accept-changes")
    reaches(handle, "completed")
    assert scripts.names() == ["10", "a"]


def test_an_argument_that_varies_is_not_compared(scripts):
    assert completes(scripts.play("mail:a crash", "mail:b pay:c", "strict")) == ["a", "c"]


@pytest.mark.slow
def test_an_inserted_call_does_not_repeat_a_recorded_one(scripts):
    with pytest.raises(rekindle.SessionPaused, match="replay differs"):
        result(scripts.play("pay:goods crash", "pay:fee pay:goods", "edited"))
    assert scripts.names() == ["goods"]


@pytest.mark.slow
def test_swapped_concurrent_calls_keep_their_results_retries_and_compensations(scripts):
    with pytest.raises(rekindle.SessionFailed, match=r"c\? b a\?"):
        result(scripts.play("pay:a?+b crash", "pay:c?+b+a? crash:again fail", "strict"))
    assert sorted(scripts.names()) == ["a?", "a?", "b", "c?", "c?", "undo-a?", "undo-b", "undo-c?"]
    assert len(set(scripts.effects())) == len(set(scripts.keys())) == 6


def test_a_patch_applies_from_the_end_of_the_record_in_every_later_replay(scripts):
    handle = scripts.play("pay:a crash", "patch:early pay:a patch:late crash:again pay:b", "strict")
    assert completes(handle) == scripts.names() == ["a", "late", "b"]


@pytest.mark.slow
@pytest.mark.parametrize("sdk", ["typescript", "rust"])
def test_a_restored_role_that_repeats_a_call_from_before_its_loop_names_the_line(cluster, sdk, tmp_path):
    handle = Scripts(cluster, LANGUAGES[sdk].format("workflows"), tmp_path).play("", "", "unguarded")
    reaches(handle, "waiting")
    handle.send("go")
    with pytest.raises(rekindle.SessionPaused, match=r"sleep.* at \S*edits\.\w+:\d+.* before its loop"):
        result(handle)


def test_rust_ignores_a_new_default_and_the_order_of_sets_and_of_awaits(rust):
    assert completes(rust.play("load reversed crash", "load:extended reversed", "strict")) == ["b", "a"]


@pytest.mark.slow
@pytest.mark.parametrize(("form", "problem"), [("renamed", "loses its recorded field `credit`"), ("text", "no longer")])
def test_rust_stops_if_a_recorded_result_does_not_fit_its_new_type(rust, form, problem):
    with pytest.raises(rekindle.SessionPaused, match=problem):
        result(rust.play("load crash", f"load:{form}", "edited"))
