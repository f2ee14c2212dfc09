"""Headless `chromium`, driven through its debugging pipe."""

import base64
import contextlib
import json
import select
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from typing import IO, Any

TIMEOUT_SECONDS = 120
# The pipe is at descriptors 3 and 4.
SHELL = 'exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1'
# It loads only Rekindle's page, and may run as root.
FLAGS = ["--headless", "--remote-debugging-pipe", "--disable-gpu", "--no-sandbox", "--disable-dev-shm-usage"]
OFFLINE = ["--disable-background-networking", "--disable-component-update", "--no-proxy-server"]


class Browser:
    """One page."""

    def __init__(self, requests: IO[bytes], replies: IO[bytes]) -> None:
        self._requests = requests
        self._replies = replies
        self._buffer = b""
        self._calls = 0
        self._session: dict[str, str] = {}
        target = self._call("Target.createTarget", url="about:blank")["targetId"]
        self._session = {"sessionId": self._call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]}
        self.resize(1280, 800)

    def resize(self, width: int, height: int) -> None:
        """Sets the size of the window."""
        self._call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)

    def open(self, url: str) -> None:
        """Returns once the new document has replaced the old one."""
        if error := self._call("Page.navigate", url=url).get("errorText"):
            raise RuntimeError(f"cannot open {url}: {error}")

    def evaluate(self, expression: str) -> Any:
        """Returns the value of a JavaScript expression or promise."""
        reply = self._call("Runtime.evaluate", expression=expression, awaitPromise=True, returnByValue=True)
        if "exceptionDetails" in reply:
            raise RuntimeError(f"{expression}: {reply['exceptionDetails']}")
        return reply["result"].get("value")

    def screenshot(self) -> bytes:
        """Returns a PNG image of the window."""
        return base64.b64decode(self._call("Page.captureScreenshot")["data"])

    def _call(self, method: str, **parameters: object) -> Any:
        self._calls += 1
        request = {"id": self._calls, "method": method, "params": parameters, **self._session}
        self._requests.write(json.dumps(request).encode() + b"\0")
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while (reply := self._read(deadline)).get("id") != self._calls:
            pass
        if "error" in reply:
            raise RuntimeError(f"{method}: {reply['error']}")
        return reply["result"]

    def _read(self, deadline: float) -> Any:
        while b"\0" not in self._buffer:
            if not select.select([self._replies], [], [], max(0, deadline - time.monotonic()))[0]:
                raise TimeoutError(f"chromium did not reply within {TIMEOUT_SECONDS} s")
            if not (chunk := self._replies.read(1 << 16)):
                raise RuntimeError("chromium has exited")
            self._buffer += chunk
        message, _, self._buffer = self._buffer.partition(b"\0")
        return json.loads(message)


@contextlib.contextmanager
def chromium() -> Iterator[Browser]:
    """Starts the browser with an empty profile."""
    binary = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
    if binary is None:
        raise SystemExit("error: there is no browser\nhint: apt-get install chromium")
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        command = ["sh", "-c", SHELL, binary, *FLAGS, *OFFLINE, f"--user-data-dir={profile}"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
            try:
                assert process.stdin and process.stdout
                yield Browser(process.stdin, process.stdout)
            finally:
                process.terminate()
