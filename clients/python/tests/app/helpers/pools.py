"""Controls the pool of `apps/jobs/score.py`."""

from tools.cluster import TIMEOUT, until


def finish_pool(handle, limit_file):
    """Lets the pool end soon. Returns the number of its items."""
    handle.pause()
    until(lambda: handle.status().status == "paused")
    items = [output["item"] for output in handle.outputs("writer", follow=False)]
    # The reader is ahead of the outputs by the messages that the writer has yet to receive.
    limit = max(items) + 2_000
    limit_file.write_text(str(limit))
    handle.resume()
    handle.result(TIMEOUT)
    return limit
