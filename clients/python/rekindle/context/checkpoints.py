"""Implements `ctx.checkpoint`, which saves a role's state so that it resumes there after a crash."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from .. import codecs, hooks
from ..errors import PayloadError
from ..roles import Role
from ..worker.replay import timeouts, upgrade
from ..worker.replay.checkpoints.progress import NO_STATE
from ..worker.steps import readings
from ..worker.transport import real_time
from ..worker.transport.introspection import Answer
from .base import Base

# A nondeterministic role saves a larger state only within this share of its time, or when the agent asks.
_SMALL_CHECKPOINT_BYTES = 64 << 10
_MAX_SAVING_SHARE = 0.05
# It always saves if an effect is likely to follow: at first, and for so many rounds after an effect. A state may change
# before the effect is requested, so it cannot be saved then.
_ROUNDS_AFTER_EFFECT = 64
# A local checkpoint stays in the agent's memory, and shortens the replay after the failure of a worker. A role saves one
# after so many calls, or after more if its state is large. A role without state also saves one after so many seconds.
_LOCAL_CALLS = 200
_LOCAL_BYTES_PER_CALL = 8
_LOCAL_INTERVAL = 0.1
# A role gets a warning once children or waits have prevented a due checkpoint so many times in a row.
_MAX_DELAYS = 10


class Checkpoints(Base):
    """The part of `Context` that saves checkpoints."""

    __slots__ = (
        "_checkpoint_every",
        "_has_saved",
        "_local_at",
        "_local_calls",
        "_save_again_at",
        "_saves_every_round",
    )

    _checkpoint_every: int | None
    _has_saved: bool
    _local_at: float
    _local_calls: float
    _save_again_at: float
    _saves_every_round: bool

    def _schedule_checkpoints(self, role: Role) -> None:
        self._checkpoint_every = role.checkpoint_every
        self._run.checkpoint.precedes_effects = not role.is_deterministic
        self._has_saved = False
        self._saves_every_round, self._save_again_at = role.saves_every_round, 0.0
        self._local_at = real_time.monotonic() + _LOCAL_INTERVAL
        self._local_calls = _LOCAL_CALLS if role.saves_locally else math.inf

    async def checkpoint(self, state: Any = None, load: Callable[..., Any] | None = None) -> None:
        """Marks the head of a loop, and saves `state` if a checkpoint is due and no other call is pending.

        A role that resumes here starts from its first line with `ctx.restored` set, and must reach this call without
        repeating earlier steps or messages.

        The checkpoint may be at the start or the end of an iteration. Step keys, `ctx.now()`, `ctx.uuid()` and
        `ctx.random` have the same values after a restore, also after edits that add comments, move lines or functions,
        or rename variables. Sets keep their order, unless their members are hashed by address, as `None` is before
        Python 3.12.

        A restored role finds the values that it drew above its loop by the statements that drew them. Suppose that one
        release changes `key = ctx.uuid()` there to `key = str(ctx.uuid())`, and adds another statement with
        `ctx.uuid()`. Either could be the old one, so the replay stops. Leave the existing statement as it is, and add
        the new one beside it. The same holds for `ctx.random`.

        A role with `deterministic=False` saves at every call, unless it has `checkpoint_every` or a state above 64 KiB.
        Even then it saves at its first call, and at the 64 calls after each child or step that is not read-only. If
        such an effect follows a checkpoint that was not saved, a warning gives the reason.

        Args:
            state: Any value that a step could return, or a pair of functions `(save, load)` that each take a directory.
                After a restore, the first call runs `load`.

        Raises:
            PayloadError: The state or a registered compensation cannot be saved.
        """
        run = self._enter("checkpoint")
        if run.inbox.listens:
            await run.inbox.settle()
        if self._steps.abandoned.steps:
            await self._steps.compensate_unreceived(run)
        if run.link.losses is not None and run.can_checkpoint():
            run.link.report_losses()
        progress = run.progress
        if load is None and type(state) in (tuple, list) and len(state) == 2 and all(map(callable, state)):
            state, load = state
        is_new = progress.pass_checkpoint(state)
        upgrade.follow(run)
        if run.tasks.has_set_timer:
            timeouts.enlist(run, is_new_round=True)
        if load is not None and (restored := progress.take_unloaded_directory()) and not is_new:
            await hooks.call(load, restored.path)
        if not is_new:
            return
        checkpoint = run.checkpoint
        if self._checkpoint_every and progress.checkpoint_calls % self._checkpoint_every == 0:
            checkpoint.is_due = True
        if self._saves_every_round and real_time.monotonic() >= self._save_again_at:
            checkpoint.is_due = True
        if state is None and not progress.can_restore(state):
            state = NO_STATE
        if not checkpoint.is_due and load is None:
            is_stateless = state is None or state is NO_STATE
            if progress.calls >= self._local_calls or (is_stateless and real_time.monotonic() >= self._local_at):
                self._save_locally(state)
        if checkpoint.precedes_effects:
            await self._save_choice(state, load, real_time.monotonic())
        elif checkpoint.is_due and run.can_checkpoint():
            await self._save(state, load, real_time.monotonic())
        elif checkpoint.is_due and (run.children.awaited or run.inbox.listens):
            checkpoint.delays += 1
            if checkpoint.delays == _MAX_DELAYS:
                run.link.warn_once(
                    "`ctx.checkpoint` saves nothing while a child or a wait for a signal is pending, so the journal "
                    "grows: start children with `detach=True`, and let them signal their results"
                )

    async def _save_with_wait(self, state: Any) -> bool:
        """Saves without throttling. Returns whether the role's latest checkpoint is this one."""
        run = self._run
        is_restored = run.progress.is_restored_state(state)
        run.checkpoint.is_due |= not is_restored
        await self.checkpoint(state)
        return is_restored or not run.checkpoint.is_due

    async def _save_choice(self, state: Any, load: Callable[..., Any] | None, began: float) -> None:
        """Saves the checkpoint of a nondeterministic role, or notes the reason for a warning at its next effect."""
        run, checkpoint = self._run, self._run.checkpoint
        last = checkpoint.last_effect
        expects_effect = last is not None and run.progress.checkpoint_calls - last <= _ROUNDS_AFTER_EFFECT
        if self._has_saved and not (checkpoint.is_due or expects_effect):
            limit = "the state is large" if self._saves_every_round else "the role has `checkpoint_every`"
            checkpoint.skipped_because = f"{limit} and the last rounds had no effect"
            return
        checkpoint.skipped_because = "another call, a callback or a child was pending"
        if not run.can_checkpoint():
            return
        self._has_saved = True
        try:
            await self._save(state, load, began)
        except PayloadError as error:
            if checkpoint.is_due:
                raise
            checkpoint.skipped_because = f"it cannot be encoded ({error})"

    async def _save(self, state: Any, load: Callable[..., Any] | None, began: float) -> None:
        run, progress = self._run, self._run.progress
        directory = None
        if load is not None:
            from ..worker.replay.checkpoints import directories

            state, directory = None, await directories.pack(state)
            if not run.can_checkpoint():
                return
        compensations = readings.for_checkpoint(self._steps.compensations, state)
        if "clock" in progress.sources:
            run.clock.note_checkpoint()
        content_type, parts = progress.save(state, directory, compensations, run.now_ms)
        size = codecs.size((content_type, parts))
        self._postpone_local_save(size)
        if size > _SMALL_CHECKPOINT_BYTES:
            self._save_again_at = began + (real_time.monotonic() - began) / _MAX_SAVING_SHARE
        run.checkpoint.is_due = False
        run.checkpoint.delays = 0
        run.checkpoint.skipped_because = ""
        run.timers.clear()
        stopped = ',"stopped":true' if run.checkpoint.is_last else ""
        run.link.write(f'{{"type":"checkpoint","content_type":"{content_type}"{stopped}}}', parts)
        if stopped:
            await Answer(loop=run.loop)

    def _save_locally(self, state: Any) -> None:
        run = self._run
        # The copies of a voting role would each choose their own moments.
        if self._steps.compensations or run.timers or "replica" in run.start or not run.can_checkpoint():
            return
        self._local_at = real_time.monotonic() + _LOCAL_INTERVAL
        try:
            content_type, parts = run.progress.save(state, None, ([], {}), run.now_ms)
        except PayloadError:
            # The role gets this error when a checkpoint is due.
            self._local_calls = math.inf
            return
        size = codecs.size((content_type, parts))
        self._postpone_local_save(size)
        if size <= _SMALL_CHECKPOINT_BYTES or state is None or state is NO_STATE:
            run.link.write(f'{{"type":"checkpoint","content_type":"{content_type}","local":true}}', parts)

    def _postpone_local_save(self, size: int) -> None:
        calls = self._run.progress.calls + max(_LOCAL_CALLS, size // _LOCAL_BYTES_PER_CALL)
        self._local_calls = max(self._local_calls, calls)
