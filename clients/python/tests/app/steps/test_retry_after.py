"""The delays that `RetryAfter` accepts. The conformance suite covers the retries."""

import sys
import time
from datetime import datetime, timedelta, timezone
from email.utils import format_datetime

import pytest

import rekindle
from rekindle import codecs
from rekindle.codecs import failures
from rekindle.retry import requested_delay_ms


@pytest.mark.parametrize("delay", [90, "90", "1m 30s", timedelta(seconds=90)])
def test_a_delay_is_a_duration_and_survives_its_record(delay):
    recorded, _ = failures.decode(*codecs.join(failures.encode(rekindle.RetryAfter(delay), retry=False)))
    assert (type(recorded), recorded.retry_after) == (rekindle.RetryAfter, 90)


@pytest.mark.parametrize(("days", "hours"), [(1, 24), (-1, 0)])
def test_a_delay_is_a_time_or_the_date_of_a_header(days, hours):
    end = datetime.now(timezone.utc) + timedelta(days=days)
    for delay in (end, format_datetime(end, usegmt=True)):
        assert round(rekindle.RetryAfter(delay).retry_after / 3600) == hours


@pytest.mark.parametrize("delay", [None, "soon", "at 12:00", float("inf"), datetime(2030, 1, 1)])
def test_any_other_delay_is_refused(delay):
    with pytest.raises(ValueError, match=r"is not a duration|needs a time zone"):
        rekindle.RetryAfter(delay)


@pytest.mark.skipif(sys.version_info < (3, 11), reason="needs exception groups")
def test_the_longest_delay_of_a_task_group_counts_unless_an_error_is_terminal():
    errors = [rekindle.RetryAfter(1), OSError(), rekindle.RetryAfter(2)]
    assert requested_delay_ms(ExceptionGroup("tasks", errors)) == 2000  # noqa: F821
    assert not rekindle.Retry().allows(ExceptionGroup("tasks", [*errors, rekindle.TerminalError()]), 1)  # noqa: F821


@pytest.mark.parametrize(("header", "seconds"), [("-1", 0), ("", 1), ("30, 90", 90), ("Sun Nov  6 08:49:37 1994", 0), ("1700000000", 0)])
def test_any_header_that_providers_send_gives_a_delay(header, seconds):
    assert rekindle.RetryAfter(header).retry_after == seconds


@pytest.mark.parametrize("header", ["4102444800", "4102444800000", "2100-01-01T00:00:00Z"])
def test_a_time_in_seconds_milliseconds_or_iso_format_is_the_same_moment(header):
    assert rekindle.RetryAfter(header).retry_after == pytest.approx(4102444800 - time.time(), abs=3600)
