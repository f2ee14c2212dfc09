# mypy: disable-error-code="import-not-found, untyped-decorator"
"""Compares the time that Rekindle and DBOS add to a model call of Pydantic AI."""

import argparse
import asyncio
import statistics
from pathlib import Path

from dbos import DBOS
from dev_cluster import serve
from pydantic_ai.durable_exec.dbos import DBOSDurability
from timed_agent import build, time_runs


async def compare(database: str, rounds: int, calls: int) -> None:
    DBOS(config={"name": "bench", "system_database_url": database, "enable_otlp": False, "log_level": "CRITICAL"})
    plain, on_dbos = build(), build(DBOSDurability())

    @DBOS.workflow()
    async def dbos_workflow() -> float:
        return await time_runs(on_dbos, calls)

    DBOS.launch()
    times: dict[str, list[float]] = {"plain": [], "rekindle": [], "dbos": []}
    with serve(Path(__file__).with_name("timed_agent.py")) as client:
        for _ in range(rounds):
            times["plain"].append(await time_runs(plain, calls))
            times["rekindle"].append(client.start("timed", calls).result())
            times["dbos"].append(await dbos_workflow())
    DBOS.destroy()
    medians = {name: statistics.median(own) for name, own in times.items()}
    for name, median in medians.items():
        print(f"{name:9} {median:6.2f} ms per run, overhead {median - medians['plain']:6.2f} ms")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--database", required=True, metavar="URL", help="a PostgreSQL database for DBOS")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--calls", type=int, default=100, help="in each round")
    options = parser.parse_args()
    asyncio.run(compare(options.database, options.rounds, options.calls))
