"""Runs a test's session in a thread, and its async steps on the test's loop, as `async with app.serve()` does."""

from __future__ import annotations

import asyncio
from typing import Any

from ..app import App
from ..workflows import Workflow
from .plan import step_loop
from .runner import Report, simulate


async def run_async(app: App | Workflow, input: Any = None, **options: Any) -> Any:
    """Like `run`, but async steps and mocks run on the caller's event loop, and so can use its pools and clients."""
    return (await simulate_async(app, input, **options)).result


async def simulate_async(app: App | Workflow, input: Any = None, **options: Any) -> Report:
    """Like `run_async`, but returns the report of `simulate`."""
    token = step_loop.set(asyncio.get_running_loop())
    try:
        return await asyncio.to_thread(simulate, app, input, **options)
    finally:
        step_loop.reset(token)
