"""An operator learns what a fork, a resume or a cancellation does to a step."""

import asyncio

import pytest
from helpers.journals import write_edition

import rekindle
from tools.cluster import TIMEOUT, until

calls = []


@pytest.fixture(autouse=True)
def empty_world():
    calls.clear()


def undo(_):
    calls.append("undo")


@rekindle.step(idempotent=True, compensate=undo)
def fly():
    calls.append("fly")


async def book():
    calls.append("book")
    if calls.count("book") == 1:
        await asyncio.sleep(TIMEOUT)


def reaches(handle, status):
    return until(lambda: (info := handle.status()).status == status and info)


@pytest.mark.parametrize("can_settle", [False, True])
@pytest.mark.parametrize("workflow", ["trip", "parent"])
def test_a_fork_lists_a_step_in_doubt_that_it_repeats(cluster, workflow, can_settle):
    app = rekindle.App(f"doubted-fork-{workflow}-{can_settle:d}")

    @app.workflow
    async def trip(ctx):
        await fly()
        try:
            await ctx.step("book", book, timeout=1, compensate=undo, idempotent=can_settle)
        except rekindle.StepTimeout:
            raise rekindle.TerminalError("no room") from None

    @app.workflow
    async def parent(ctx):
        try:
            await ctx.call(trip)
        except rekindle.SessionFailed:
            raise rekindle.TerminalError("no trip") from None

    with app.serve(endpoints=cluster.endpoints) as client:
        reaches(handle := client.start(f"{app.name}.{workflow}"), "failed")
        listed = reaches(handle.fork(id=f"{handle.id}-fork"), "completed").orphaned_steps
    assert [it.fate for it in listed] == ([] if can_settle else ["uncompensated"])


def pause_of(cluster, function):
    app = rekindle.App(function.__name__.replace("_", "-"), max_restarts=1)
    app.workflow(function)
    with app.serve(endpoints=cluster.endpoints) as client:
        return reaches(client.start(function), "paused").reason


def test_a_pause_warns_that_a_resume_repeats_a_step_in_doubt(cluster):
    async def uncaught_timeout(ctx):
        await ctx.step("book", book, timeout=0.1)

    assert "step `book` may have taken effect, and a resume runs it again" in pause_of(cluster, uncaught_timeout)


def test_a_pause_says_if_a_resume_does_not_repeat_the_failed_step(cluster):
    async def failure_before_cleanup(ctx):
        try:
            await ctx.step("parse", int, "no number", idempotent=True)
        finally:
            await ctx.step("unlock", abs, 1)

    assert "followed the error of step `parse`: `unlock`" in pause_of(cluster, failure_before_cleanup)


def test_an_earlier_journal_names_the_step_at_which_a_cancellation_is_raised(cluster, monkeypatch):
    write_edition(monkeypatch, 1)
    app = rekindle.App("cancelled-cleanup")

    def pay():
        calls.append("pay")
        until(rekindle.step_cancelled)

    @app.workflow
    async def order(ctx):
        try:
            await ctx.step("pay", pay, compensate=undo)
        finally:
            await ctx.step("unlock", abs, 1)

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(order)
        until(lambda: calls)
        handle.cancel()
        reaches(handle, "cancelled")
    assert "step `unlock` was cancelled before it could run" in cluster.cli("session", "logs", handle.id).stdout
