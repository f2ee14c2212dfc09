"""Finds this process's object, such as a global, for a reference in a call that `packing` has stored. The references name `find` by this
module's path, so it cannot move.
"""

from __future__ import annotations

from typing import Any

from ...errors import PayloadError
from ..replay.scope import current_run
from ..values import residents


def find(path: residents.Path, type_name: str) -> Any:
    """Returns this process's object at a path.

    Raises:
        PayloadError: It has none of that type.
    """
    run = current_run.get()
    assert run is not None
    value = residents.at(run, path)
    if type(value).__qualname__ != type_name:
        raise PayloadError(
            f"a recorded call uses `{'.'.join(map(str, path))}`, which is not a `{type_name}` in this process; "
            "create it at import or in `app.on_load`"
        )
    return value
