"""Prepares a run before the role's function is called: sets the rules by which its replay is compared, and restores its checkpoint."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .. import editions
from ..codecs import Body
from ..errors import PayloadError
from .released import hash_order
from .replay import decoding, patches, upgrade
from .replay.mailbox import Delivery
from .replay.run import RoleRun
from .steps import nested_limits
from .steps.readings import Readings
from .steps.step import StepTable
from .values import packages

Checkpoint = tuple[str, Body]
"""The content type and the body of a `restore` frame."""


def prepare(run: RoleRun, steps: StepTable, on_change: str | None, checkpoint: Checkpoint | None, adopted: Sequence[Delivery]) -> Any:
    """Returns `ctx.restored`. `on_change` is the option that the workflow or its app declares."""
    run.progress.is_restored = checkpoint is not None
    run.progress.source = run.role.source
    run.progress.code = f"{run.start['ledger']['matching'].get('build', '')}/{run.resources.code}"
    run.pauses_on_change = (on_change or editions.implied_on_change(run.held_edition)) == "pause"
    packages.record(run)
    if run.signs and run.resources.code:
        run.link.write(f'{{"type":"memo","key":"code","value":"{run.resources.code}"}}')
    restored = _restore(run, steps, checkpoint, adopted) if checkpoint is not None or adopted else None
    upgrade.follow(run)
    nested_limits.note_start(run)
    has_lenient_records = run.rules is editions.EARLIER and on_change is None
    if run.resources.lease is not None and (has_lenient_records or run.has_unsigned):
        hash_order.watch(run.tasks, run.role)
    decoding.note_types(run)
    return restored


def _restore(run: RoleRun, steps: StepTable, checkpoint: Checkpoint | None, adopted: Sequence[Delivery]) -> Any:
    """Registers the compensations of the steps that the role does not replay, and returns `ctx.restored`."""
    restored, what = None, "the checkpoint"
    try:
        if checkpoint is not None:
            restored, (saved, extras), run.now_ms = run.progress.restore(*checkpoint)
            patches.note_restore(run.progress, run.memos)
            steps.compensations = [Readings.restore(run, fields, extras, restored) for fields in saved]
        what = "a saved compensation"
        known = {compensation.order for compensation in steps.compensations}
        steps.compensations += [Readings.adopt(run, *it) for it in adopted if it[0]["order"] not in known]
    except PayloadError as error:
        decoding.stop(run, what, error)
    return restored
