import contextlib
import uuid

import pytest
from helpers.journals import write_edition
from helpers.releases import edit, release

from tools.cluster import until


def waits_for_go(handle):
    """Discards the signals of the wrong type on the way."""
    status = handle.status()
    if status.status == "paused" and status.reason.startswith("[WRONG_TYPE]"):
        handle.resume(accept_changes=True)
    return any(question.label == "go" for question in status.questions)


@pytest.fixture
def roll_out(cluster, client, monkeypatch, tmp_path):
    """Returns a function that runs `job` until it waits for `go`, replaces its code, and sends `go`.

    That returns the session once it has ended or paused, and the new module.
    """
    with contextlib.ExitStack() as stack:

        def roll_out(source, changes, input=None, signals=(), between=lambda: None, edition=3):
            write_edition(monkeypatch, edition)
            source = f"import rekindle\napp = rekindle.App('edited-{uuid.uuid4().hex[:8]}')\n{source}"
            module = release(monkeypatch, tmp_path, source)
            with module.app.serve(endpoints=cluster.endpoints, version="1"):
                handle = client.start(module.app.name + ".job" * bool(module.app.workflows), input)
                for name, payload in signals:
                    handle.send(name, payload)
                until(lambda: waits_for_go(handle))
            between()
            module = release(monkeypatch, tmp_path, edit(source, changes))
            stack.enter_context(module.app.serve(endpoints=cluster.endpoints, version="1"))
            handle.send("go")
            until(lambda: handle.status().status in ("completed", "failed", "paused"))
            return handle, module

        yield roll_out
