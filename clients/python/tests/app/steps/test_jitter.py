"""The jitter of retries."""

import pytest

import rekindle
from rekindle import Retry, testing
from rekindle.testing.session import Session


class AsksForAnHour(Retry):
    def _note_retry(self, error):
        return 3_600_000


async def busy_once():
    if rekindle.step_attempt() == 1:
        raise ConnectionError


def wait_of(retry, **options):
    @rekindle.App("jitter").workflow
    async def poll(ctx):
        await ctx.step("poll", busy_once, idempotent=True, retry=retry)

    return testing.simulate(poll, **options).elapsed.total_seconds()


@pytest.fixture
def as_in_production(monkeypatch):
    create_host = Session._create_host

    def without_mocks(session, app):
        host = create_host(session, app)
        host.resources.mocks = None
        return host

    monkeypatch.setattr(Session, "_create_host", without_mocks)


def test_the_test_kit_waits_without_jitter():
    assert wait_of(Retry(initial="1h", max="1d")) == 3600


def test_sessions_wait_differently_unless_the_policy_forbids_it(as_in_production):
    waits = {wait_of(Retry(initial="1h", max="1d"), id=id) for id in "abc"}
    waits.add(wait_of(Retry(initial="1h", max="1d"), crash="everywhere"))
    assert len(waits) > 1 and all(3600 <= wait <= 5400 for wait in waits)
    assert wait_of(Retry(initial="1h", max="1d", jitter=False)) == 3600


def test_a_wait_that_the_provider_asks_for_passes_the_longest():
    assert wait_of(AsksForAnHour(max=60)) == 3600
