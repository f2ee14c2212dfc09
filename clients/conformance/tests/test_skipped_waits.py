"""A replay of unedited code that skips an open wait does not act, in any SDK. A marker file stands for a hidden clock."""

import pytest
from suites import EDITION, LANGUAGES, Scripts, completes, orphans, reaches, result


@pytest.fixture
def scripts(cluster, language, tmp_path):
    return Scripts(cluster, LANGUAGES[language].format("workflows"), tmp_path)


def wake(handle, **options):
    """Sends the signal once the session is evicted, so that it replays."""
    reaches(handle, "waiting")
    handle.send("go", **options)
    return handle


def test_a_skipped_signal_pauses_before_the_next_effect_until_it_is_accepted(scripts):
    handle = wake(scripts.play("pay:a wait", "pay:a pay:b", "strict"))
    reason = reaches(handle, "paused").reason
    assert "skips its open wait for the signal `go`, and runs step `pay`" in reason
    assert "read outside a step" in reason
    assert scripts.names() == ["a"]
    handle.resume(accept_changes=True)
    reaches(handle, "completed")
    assert scripts.names() == ["a", "b"]


def test_a_skipped_signal_is_listed_where_changes_are_only_reported(scripts):
    assert orphans(wake(scripts.play("pay:a wait", "pay:a pay:b", "edited"))) == ["go"]
    assert scripts.names() == ["a", "b"]


def test_a_skipped_timer_pauses_before_the_next_effect(scripts):
    handle = scripts.play("pay:a sleep:3600", "pay:a pay:b", "strict")
    reaches(handle, "waiting")
    handle.pause()
    reaches(handle, "paused")
    handle.resume()
    assert "which is not due, and runs step `pay`" in reaches(handle, "paused").reason
    assert scripts.names() == ["a"]


def test_a_timer_that_is_due_may_be_skipped(scripts):
    assert completes(scripts.play("pay:a sleep:2 pay:b", "pay:a pay:b", "strict")) == scripts.names() == ["a", "b"]


@pytest.mark.filterwarnings("ignore::rekindle.OrphanedStepsWarning")
def test_a_skipped_receive_pauses_or_is_listed(session):
    handle = wake(session.start("skipped_receive"), role="left")
    if EDITION == 1:
        assert orphans(handle) == ["receive"]
    else:
        assert "it skips its open `receive`, and runs step `stray`" in reaches(handle, "paused").reason
        assert session.effects() == ["first"]
        handle.resume(accept_changes=True)
    assert (result(handle), session.effects()) == (1, ["first", "stray"])
