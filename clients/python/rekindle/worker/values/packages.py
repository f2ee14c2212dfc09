"""Decides which installed packages count as the app's own code when a step's arguments are digested.

Journals store those digests, so a role keeps the packages with which it has started. Releases up to 0.5 counted none.

Rekindle looks into the objects of the app's own classes, whether it runs from a source tree, a wheel or a zip file. The
app's modules are the packages that create the `App`, define a role, or decorate a function of their own with
`@rekindle.step`; the other packages of their wheels; and every module outside `site-packages` and the standard library.
"""

from __future__ import annotations

from ... import source_files
from ..replay.run import RoleRun

_MEMO = "packages"
_MAX_BYTES = 4096


def record(run: RoleRun) -> None:
    """Is called before the role's code."""
    if source_files.installed and not (run.recorded.is_replaying or run.progress.is_restored):
        names = " ".join(sorted(source_files.installed)).encode() + b" "
        run.memos.put(_MEMO, names[:_MAX_BYTES].rpartition(b" ")[0].decode(), lasting=True)


def of(run: RoleRun) -> frozenset[str]:
    """For `source_files.is_own`."""
    return source_files.installed and frozenset((run.memos.get(_MEMO) or "").split())
