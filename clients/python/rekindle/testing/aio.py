"""Implements `run_async` and `simulate_async`. They run a test's session in a thread, and its async steps on the test's loop, as `async
with app.serve()` does.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, TypeVar, overload

from ..app import App
from ..signatures import Input, MapFunction, WithInput, WithoutInput
from ..workflows import Workflow
from .plan import step_loop
from .runner import Report, RunOptions, simulate

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")


@overload
async def run_async(app: App | MapFunction[..., Any], input: Any = None, **options: Unpack[RunOptions]) -> Any: ...
@overload
async def run_async(app: WithInput[Input, T], input: Input, **options: Unpack[RunOptions]) -> T: ...
@overload
async def run_async(app: WithoutInput[T], input: None = None, **options: Unpack[RunOptions]) -> T: ...
async def run_async(app: App | Workflow, input: Any = None, **options: Any) -> Any:
    """Like `run`, but async steps and mocks run on the caller's event loop, and so can use its pools and clients."""
    return (await simulate_async(app, input, **options)).result


@overload
async def simulate_async(app: App | MapFunction[..., Any], input: Any = None, **options: Unpack[RunOptions]) -> Report[Any]: ...
@overload
async def simulate_async(app: WithInput[Input, T], input: Input, **options: Unpack[RunOptions]) -> Report[T]: ...
@overload
async def simulate_async(app: WithoutInput[T], input: None = None, **options: Unpack[RunOptions]) -> Report[T]: ...
async def simulate_async(app: App | Workflow, input: Any = None, **options: Any) -> Report:
    """Like `run_async`, but returns the report of `simulate`."""
    token = step_loop.set(asyncio.get_running_loop())
    try:
        return await asyncio.to_thread(lambda: simulate(app, input, **options))
    finally:
        step_loop.reset(token)
