"""Controls the pool of `apps/jobs/score.py`."""

from tools.cluster import TIMEOUT, until


def finish_pool(handle, limit_file):
    """Lets the pool end soon. Returns the number of its items."""
    handle.pause()
    until(lambda: handle.status().status == "paused")
    items = map(int, limit_file.with_suffix(".items").read_text().split())
    # The reader is ahead of the steps by at most one item for each member.
    limit = max(items) + 20
    limit_file.write_text(str(limit))
    handle.resume()
    handle.result(TIMEOUT)
    return limit
