"""Applies LangGraph's policies for retries, timeouts and caching durably. LangGraph's own loop would apply them again in each replay."""

from __future__ import annotations

import asyncio
import copy
import itertools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from types import SimpleNamespace
from typing import Any
from weakref import WeakKeyDictionary

from langchain_core.runnables import RunnableConfig
from langgraph._internal._config import patch_configurable
from langgraph._internal._constants import CONF, CONFIG_KEY_RESUMING, CONFIG_KEY_RUNTIME
from langgraph.cache.base import BaseCache
from langgraph.errors import GraphBubbleUp
from langgraph.pregel._retry import _arun_with_timeout, _resolve_timeout, _should_retry_on
from langgraph.types import RetryPolicy

from .. import flow
from ..ai import steps
from ..errors import OutcomeUnknown, UsageError, terminal_error
from ..worker.replay.scope import current_run
from ..worker.scope import role_context
from . import values

Body = Callable[[RunnableConfig], Awaitable[Any]]

TIMEOUT = "__rekindle_timeout"
STEP_TIMEOUT = "__rekindle_step_timeout"
"""The keys of the configuration that carry the timeouts of a node and of its graph to the steps."""

IS_NOTED = "_rekindle_noted"
"""Marks the exception of a step that has notes. Release 0.3 recorded none, and no timer before the next attempt."""


class OutsideRoles:
    """An attribute that LangGraph's loop does not see in a role."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return vars(instance).get(self._name) if instance is not None and role_context() is None else None

    def __set__(self, instance: object, value: Any) -> None:
        vars(instance)[self._name] = value


async def retry(policies: Sequence[RetryPolicy], body: Body, config: RunnableConfig) -> Any:
    """Waits on durable timers, and never repeats a call that may have taken effect."""
    run, ctx = current_run.get(), role_context()
    assert run is not None and ctx is not None
    for attempt in itertools.count(1):
        try:
            return await body(config)
        except (GraphBubbleUp, OutcomeUnknown):
            raise
        except Exception as error:
            policy = next((it for it in policies if _should_retry_on(it, error)), None)
            if policy is None or attempt >= policy.max_attempts or terminal_error(error) is not None:
                raise
            has_timer = IS_NOTED in vars(error)
        delay = min(policy.max_interval, policy.initial_interval * policy.backoff_factor ** (attempt - 1))
        if policy.jitter:
            delay += run.progress.derive_uuid(run.progress.key("jitter")).int % 1000 / 1000
        if has_timer:
            with steps.waiting():
                await ctx.sleep(delay)
        runtime = config[CONF][CONFIG_KEY_RUNTIME].patch_execution_info(node_attempt=attempt + 1)
        config = patch_configurable(config, {CONFIG_KEY_RESUMING: True, CONFIG_KEY_RUNTIME: runtime})


async def within_timeouts(body: Body, config: RunnableConfig) -> Any:
    """Runs inside a step, so that the timeout is recorded and a wait for an answer does not count."""
    if (timeout := config[CONF].get(TIMEOUT)) is None:
        running = body(config)
    else:
        node, policy = timeout
        runnable = SimpleNamespace(ainvoke=lambda _input, config: body(config))
        task: Any = SimpleNamespace(name=node, input=None, writes=[], proc=runnable)
        running = _arun_with_timeout(task, config, _resolve_timeout(policy), None, stream=False)
    return await asyncio.wait_for(running, config[CONF].get(STEP_TIMEOUT))


class _OldEntries:
    """What the nodes in a journal of release 0.3 have put into one cache. That release recorded no hits."""

    def __init__(self) -> None:
        self.writes: dict[Any, Any] = {}
        self.checkpoints: dict[Any, int] = {}
        """The role's count of checkpoints when each was written."""


_old_entries: WeakKeyDictionary[object, WeakKeyDictionary[object, _OldEntries]] = WeakKeyDictionary()
"""By the run of a role, and then by cache."""

_OPTIONAL: steps.Options = {**steps.READ, flow.OPTIONAL: True}


class RecordedCache(BaseCache[Any]):
    """Reaches a cache through steps, so that a replay has the same hits and misses."""

    def __init__(self, cache: BaseCache[Any], has_ttl: bool) -> None:
        super().__init__(serde=cache.serde)
        self._cache = cache
        self._has_ttl = has_ttl

    async def aget(self, keys: Sequence[Any]) -> dict[Any, Any]:
        if role_context() is None:
            return await self._cache.aget(keys)
        found = await asyncio.gather(*map(self._look_up, keys))
        return {key: writes for key, writes in zip(keys, found) if writes is not None}

    async def _look_up(self, key: Any) -> Any:
        async def get() -> tuple[str, Any]:
            writes = (await self._cache.aget([key])).get(key)
            return "cached", values.encode(None if writes is None else list(writes))

        run, old = current_run.get(), self._old()
        assert run is not None
        # The entry may have expired, and an instance that starts at a later checkpoint would not know it.
        if not self._has_ttl and old.checkpoints.get(key) == run.progress.checkpoint_calls:
            return copy.deepcopy(old.writes[key])
        # In this place, release 0.3 has nothing for a hit, and the node's own step for a miss.
        node = key[0][-1]
        result = await steps.run(node, get, _OPTIONAL, "cache lookup")
        if result is None:
            return copy.deepcopy(old.writes[key]) if key in old.writes else self.get([key]).get(key)
        outcome, writes = result[0], values.decode(result[1])
        if outcome == "cached":
            return writes
        # If the cache disagrees, this may have been a hit, and the record is that of a later call.
        if outcome != "returned" or steps.digest(list(self.get([key]).get(key, writes))) != steps.digest(writes):
            raise UsageError(f"node `{node}` has a `cache_policy`, but the session was recorded without its lookup")
        old.writes[key], old.checkpoints[key] = copy.deepcopy(writes), run.progress.checkpoint_calls
        return writes

    def _old(self) -> _OldEntries:
        return _old_entries.setdefault(current_run.get(), WeakKeyDictionary()).setdefault(self._cache, _OldEntries())

    async def aset(self, pairs: Mapping[Any, Any]) -> None:
        if not await self._write("cache.set", lambda: self._cache.aset(pairs)):
            self._old().writes.update((key, copy.deepcopy(list(writes))) for key, (writes, _) in pairs.items())

    async def aclear(self, namespaces: Sequence[Any] | None = None) -> None:
        await self._write("cache.clear", lambda: self._cache.aclear(namespaces))
        if role_context() is not None:
            old = self._old()
            for key in [key for key in old.writes if namespaces is None or key[0] in namespaces]:
                del old.writes[key]
                old.checkpoints.pop(key, None)

    async def _write(self, name: str, write: steps.Body) -> bool:
        """Returns False if a replay has skipped it."""

        async def confirm() -> bool:
            await write()
            return True

        # A rollback need not report a change to a cache.
        return bool(await (confirm() if role_context() is None else steps.run(name, confirm, _OPTIONAL)))

    def get(self, keys: Sequence[Any]) -> dict[Any, Any]:
        return self._cache.get(keys)

    def set(self, pairs: Mapping[Any, Any]) -> None:
        self._cache.set(pairs)

    def clear(self, namespaces: Sequence[Any] | None = None) -> None:
        self._cache.clear(namespaces)
