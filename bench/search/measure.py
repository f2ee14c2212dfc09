"""Times the web UI's searches among many sessions, before and after a restart.

Usage: python bench/search/measure.py REKINDLE_BINARY [SESSIONS]

Each search is for the oldest session, which a scan finds last.
"""

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import rekindle

CLIENTS = 200
SEARCHES = {
    "status": "v1/sessions?limit=50&status=failed,timed_out",
    "label": "v1/sessions?limit=50&label=customer=c0",
    "part of an id": "v1/sessions?limit=50&search=der-0",
    "no match": "v1/sessions?limit=50&app=other",
    "exact id": "find?id=order-0",
    "first page": "v1/sessions?limit=50",
}


@contextlib.contextmanager
def dev(binary: str, data: str) -> Iterator[dict[str, Any]]:
    """Runs `rekindle dev`, and yields its addresses."""
    app = str(Path(__file__).with_name("orders.py"))
    flags = ["--endpoints", "127.0.0.1:0", "--web", "127.0.0.1:0", "--data-dir", data, "-o", "json"]
    environment = {**os.environ, "REKINDLE_PYTHON": sys.executable}
    with subprocess.Popen([binary, "dev", app, *flags], stdout=subprocess.PIPE, env=environment) as process:
        try:
            assert process.stdout
            yield json.loads(process.stdout.readline())
        finally:
            process.terminate()


async def fill(endpoints: list[str], sessions: int) -> None:
    """Runs the sessions, apart from those that sleep."""
    numbers = iter(range(sessions))

    async def run(client: rekindle.AsyncClient) -> None:
        for number in numbers:
            session = await client.start("orders", number, id=f"order-{number}", labels={"customer": f"c{number}"})
            if number % 10:
                await session.result()

    async with rekindle.AsyncClient(endpoints, timeout=120) as client:
        await asyncio.gather(*(run(client) for _ in range(CLIENTS)))


def measure(web: str) -> None:
    """Prints the time of each search, including every request that it needs to fill one page."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    for name, path in SEARCHES.items():
        started, found, url = time.perf_counter(), 0, f"{web}/api/{path}"
        while url and found < 50:
            with opener.open(url) as response:
                page = json.load(response)
            found += len(page.get("sessions", [])) + ("app" in page)
            url = f"{web}/api/{path}&page_token={page['next_page_token']}" if page.get("next_page_token") else ""
        print(f"  {name:14} {1000 * (time.perf_counter() - started):8.1f} ms  {found} found")


def main(binary: str, sessions: str = "100000") -> None:
    """Fills a cluster and measures it. The first search after a restart also rebuilds the index."""
    with tempfile.TemporaryDirectory() as data:
        with dev(binary, data) as ready:
            asyncio.run(fill(ready["endpoints"], int(sessions)))
            print(f"{sessions} sessions")
            measure(ready["web"])
        with dev(binary, data) as ready:
            print("after a restart")
            measure(ready["web"])


if __name__ == "__main__":
    main(*sys.argv[1:])
