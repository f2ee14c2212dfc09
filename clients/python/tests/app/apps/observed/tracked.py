import asyncio
import logging
import os
from pathlib import Path

import sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

import rekindle

DIRECTORY = Path(os.environ["TRACKED_DIRECTORY"])
sentry_sdk.init(
    os.environ["TRACKED_DSN"],
    auto_enabling_integrations=False,
    integrations=[LoggingIntegration(event_level=logging.ERROR)],
    data_collection={"stack_frame_variables": False},
)
app = rekindle.App("tracked", processes=1, max_restarts=2, evict_after=0.05)
log = logging.getLogger("tracked")


@app.on_load
def configure_logging():
    logging.basicConfig(filename=DIRECTORY / "log", level=logging.INFO, format="%(message)s")


@app.around_role
@app.around_step
def tag(current):
    with sentry_sdk.isolation_scope() as scope:
        scope.set_tags({"session": current.session, "step": current.step, "attempt": current.attempt})
        yield


@rekindle.step(idempotent=True, retry=rekindle.Retry(attempts=3, initial=0))
def charge(failures):
    if rekindle.step_attempt() <= failures:
        raise ConnectionError(f"busy {rekindle.step_attempt()}")
    return rekindle.step_attempt()


@rekindle.step(idempotent=True)
def crash_once():
    sentry_sdk.flush(60)
    if not (DIRECTORY / "crashed").exists():
        (DIRECTORY / "crashed").touch()
        os._exit(1)


async def order(ctx):
    log.info("order: started")
    try:
        attempts = await charge(6)
        log.info("order: charged")
        await crash_once()
        log.info("order: waiting")
        await ctx.signal("go")
    finally:
        log.info("order: leaving")
    log.info("order: replaying=%s", rekindle.current().replaying)
    return attempts


async def bug(ctx):
    log.info("bug: started")
    raise KeyError("price")


def stop_in_thread():
    breakpoint()


async def stop_on_loop():
    breakpoint()


async def debugged(ctx):
    await ctx.step("thread", stop_in_thread, timeout=5)
    await ctx.step("loop", stop_on_loop, timeout=5)
    try:
        await ctx.step("slow", asyncio.sleep, 3600, timeout=0.01, idempotent=True)
    except rekindle.StepTimeout:
        return "only the slow step timed out"


async def leak(ctx):
    raise rekindle.TerminalError(f"rejected {os.environ['TRACKED_KEY']}")


async def flush(ctx):
    await ctx.step("flush", sentry_sdk.flush, 60)


@app.workflow(secrets=["TRACKED_KEY"])
async def main(ctx, scenario: str):
    return await globals()[scenario](ctx)
