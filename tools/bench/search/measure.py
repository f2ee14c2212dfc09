"""Times the web UI's searches among many sessions, before and after a restart.

Usage: PYTHONPATH=. python tools/bench/search/measure.py REKINDLE_BINARY [SESSIONS [SCREENSHOT_DIRECTORY]]

Each search is for the oldest session, which a scan finds last. It is timed through the HTTP API, and in headless `chromium`
from the input event until the result is painted.
"""

import asyncio
import json
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

from browser import Browser, chromium

import rekindle
from tools.cluster import Dev

APP = Path(__file__).with_name("orders.py")
CLIENTS = 200
SEARCHES = {
    "status": "v1/sessions?limit=50&status=failed,timed_out",
    "label": "v1/sessions?limit=50&label=customer=c0",
    "part of an id": "v1/sessions?limit=50&search=der-0",
    "no match": "v1/sessions?limit=50&app=other",
    "exact id": "find?id=order-0",
    "first page": "v1/sessions?limit=50",
}
# The field of the search form, its value, and the table whose first row then has the session.
UI_SEARCHES = {
    "exact id": ("search", "order-0", "exact"),
    "part of an id": ("search", "der-0", "of-apps"),
    "status": ("status", "failed", "of-apps"),
    "label": ("label", "customer=c0", "of-apps"),
}
# Evaluates to the page's clock at the frame after the one in which `condition` holds.
PAINTED = """(async () => {{
  const frame = () => new Promise(requestAnimationFrame);
  while (!({condition})) await frame();
  await frame();
  return performance.now();
}})()"""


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


def measure_ui(browser: Browser, web: str, screenshots: Path | None) -> None:
    """Prints the time to open the list of sessions, and that of each search in a freshly loaded page."""
    for number, (name, (field, value, table)) in enumerate(UI_SEARCHES.items()):
        browser.open(f"{web}/")
        loaded = browser.evaluate(PAINTED.format(condition="document.querySelector('#of-apps tbody a')"))
        if number == 0:
            print(f"  UI {'first page':14} {loaded:8.1f} ms")
        started = browser.evaluate(f"""{{
          const field = document.getElementById({json.dumps(field)}), started = performance.now();
          field.value = {json.dumps(value)};
          field.dispatchEvent(new Event(field.tagName === "SELECT" ? "change" : "input"));
          started;
        }}""")
        found = browser.evaluate(
            PAINTED.format(condition=f"document.querySelector('#{table} tbody a')?.textContent === 'order-0'")
        )
        print(f"  UI {name:14} {found - started:8.1f} ms")
        if screenshots is not None:
            screenshots.mkdir(parents=True, exist_ok=True)
            (screenshots / f"{name.replace(' ', '-')}.png").write_bytes(browser.screenshot())
    # An open page keeps polling.
    browser.open("about:blank")


def main(binary: str, sessions: str = "100000", screenshots: str = "") -> None:
    """Fills a cluster and measures it. The first request after a restart also rebuilds the index."""
    with tempfile.TemporaryDirectory() as data, chromium() as browser:
        with Dev(APP, "--data-dir", data, program=Path(binary)) as dev:
            asyncio.run(fill(dev.endpoints, int(sessions)))
            print(f"{sessions} sessions")
            measure(dev.web)
            measure_ui(browser, dev.web, Path(screenshots) if screenshots else None)
        with Dev(APP, "--data-dir", data, program=Path(binary)) as dev:
            print("after a restart")
            measure(dev.web)
            measure_ui(browser, dev.web, None)


if __name__ == "__main__":
    main(*sys.argv[1:])
