# mypy: disable-error-code="import-not-found, untyped-decorator"
"""Compares the time that Rekindle and DBOS add to a model call of Pydantic AI."""

import argparse
import asyncio
import statistics
from collections import defaultdict
from collections.abc import Awaitable, Callable
from pathlib import Path

import psutil
import psycopg
from cpu_time import cpu_seconds
from dbos import DBOS
from pydantic_ai.durable_exec.dbos import DBOSDurability
from timed_agent import build, time_runs

from tools.cluster import Dev


def find_server(database: str) -> psutil.Process:
    with psycopg.connect(database) as connection:
        [(pid,)] = connection.execute("SELECT pg_backend_pid()").fetchall()
        return psutil.Process(psutil.Process(pid).ppid())


async def compare(database: str, rounds: int, calls: int) -> None:
    DBOS(config={"name": "bench", "system_database_url": database, "enable_otlp": False, "log_level": "CRITICAL"})
    plain, on_dbos = build(), build(DBOSDurability())

    @DBOS.workflow()
    async def dbos_workflow() -> float:
        return await time_runs(on_dbos, calls)

    DBOS.launch()
    processes = psutil.Process(), find_server(database)
    wall: dict[str, list[float]] = defaultdict(list)
    cpu: dict[str, list[float]] = defaultdict(list)
    with Dev(Path(__file__).with_name("timed_agent.py"), nodes=3) as dev, dev.client() as client:
        variants: dict[str, Callable[[], Awaitable[float]]] = {
            "plain": lambda: time_runs(plain, calls),
            "rekindle": lambda: asyncio.to_thread(client.start("timed", calls).result),
            "dbos": dbos_workflow,
        }
        for run in variants.values():
            await run()
        for _ in range(rounds):
            for name, run in variants.items():
                before = cpu_seconds(*processes)
                wall[name].append(await run())
                cpu[name].append(1000 * (cpu_seconds(*processes) - before) / calls)
    DBOS.destroy()
    print("ms per run  elapsed  added      CPU  added")
    for name in variants:
        figures = [(statistics.median(times[name]), statistics.median(times["plain"])) for times in (wall, cpu)]
        print(f"{name:10}", *(f"{own:8.2f} {own - base:6.2f}" for own, base in figures))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--database", required=True, metavar="URL", help="for DBOS, on a PostgreSQL server of this host"
    )
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--calls", type=int, default=100, help="in each round")
    options = parser.parse_args()
    asyncio.run(compare(options.database, options.rounds, options.calls))
