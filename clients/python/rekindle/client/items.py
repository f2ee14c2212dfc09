"""Defines `Items`, the result of an asyncio client call with many items: iterate with `async for`, or await it for a list."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Generator
from typing import Any, Generic, TypeVar

T = TypeVar("T")


class Items(Generic[T]):
    """The items of a call: iterate with `async for`, or `await` them all as a list."""

    def __init__(self, items: AsyncGenerator[T, None]) -> None:
        self._items = items

    def __aiter__(self) -> Items[T]:
        return self

    async def __anext__(self) -> T:
        return await anext(self._items)

    def __await__(self) -> Generator[Any, None, list[T]]:
        return self._collect().__await__()

    async def aclose(self) -> None:
        """Ends the call early."""
        await self._items.aclose()

    async def _collect(self) -> list[T]:
        return [item async for item in self._items]
