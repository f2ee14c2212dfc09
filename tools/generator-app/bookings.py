"""Steps that share an object with a connection across a replay. `Booking` in `../generator/programs.py` defines them."""

from __future__ import annotations

import sqlite3

from world import Op, World

from rekindle import Context, connection_state

_TENANT = 7


@connection_state("_tenant", "_token", "_selected")
class Books:
    """Selects the tenant on its connection, unless its attribute says that it has done so."""

    def __init__(self, world: World, id: int) -> None:
        self.world, self.id = world, id
        self.db = sqlite3.connect(":memory:", check_same_thread=False)
        self.total = 0
        self._tenant = 0
        self._token: str | None = None
        self._selected: list[int] = []

    def __del__(self) -> None:
        self.db.close()

    async def book(self, memory: str) -> None:
        """Notes the tenant that the connection has."""
        is_selected = {"number": self._tenant, "token": self._token, "list": self._selected}.get(memory)
        if not is_selected:
            self.db.execute(f"PRAGMA user_version = {_TENANT}")
        match memory:
            case "number":
                self._tenant = _TENANT
            case "token":
                self._token = "secret"
            case "list":
                self._selected.append(_TENANT)
            case "data":
                self.total += 10
        self.world.note("book", self.id, self.db.execute("PRAGMA user_version").fetchone()[0])


async def booking(ctx: Context, world: World, op: Op) -> int:
    """Returns the object's total."""
    books = Books(world, op["id"])
    await ctx.step("book", books.book, op["memory"])
    if world.is_among_first(1, "raise", op["id"]):
        raise RuntimeError("a planned failure")
    await ctx.step("book", books.book, op["memory"])
    return books.total
