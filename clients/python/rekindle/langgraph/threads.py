"""The checkpointer of a graph inside a session.

A replay runs the graph's loop again, and would add every message to a shared checkpointer a second time. So the loop
works on a private one in memory. A step loads a stored thread into it before a run, and another saves it afterwards.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from typing import Any
from weakref import WeakKeyDictionary

from langchain_core.runnables import RunnableConfig
from langgraph._internal._config import ensure_config
from langgraph._internal._constants import CONF, CONFIG_KEY_TASK_ID
from langgraph.checkpoint.base import BaseCheckpointSaver
from langgraph.checkpoint.memory import InMemorySaver

from ..ai import steps
from ..errors import UsageError
from ..worker.replay.run import RoleRun
from ..worker.replay.scope import current_run
from . import values

_savers: WeakKeyDictionary[RoleRun, dict[int, tuple[object, InMemorySaver]]] = WeakKeyDictionary()
_in_use: WeakKeyDictionary[InMemorySaver, set[Any]] = WeakKeyDictionary()
"""The threads that a run has loaded and not yet saved."""


def in_session(saver: Any) -> Any:
    """The checkpointer that stands for `saver` in the running role."""
    run = current_run.get()
    if run is None or not isinstance(saver, BaseCheckpointSaver):
        return saver
    own = _savers.setdefault(run, {})
    if id(saver) not in own:
        private = InMemorySaver(serde=saver.serde)
        vars(private)["get_next_version"] = saver.get_next_version
        own[id(saver)] = saver, private
        if isinstance(saver, InMemorySaver):
            # Only a replay from the start rebuilds its threads.
            run.checkpoint.holds += 1
    return own[id(saver)][1]


def is_stored(saver: Any) -> bool:
    """Whether the running role reaches the threads of `saver` through steps."""
    return in_session(saver) is not saver and not isinstance(saver, InMemorySaver)


@contextlib.asynccontextmanager
async def loaded(saver: Any, *configs: RunnableConfig | None, saves: bool = True) -> AsyncIterator[None]:
    """Surrounds a run of a graph, or an access to its state.

    Raises:
        UsageError: The configuration names a checkpoint that is not stored.
    """
    private, keys = in_session(saver), ensure_config(*configs).get(CONF, {})
    is_own = is_stored(saver) and "thread_id" in keys and CONFIG_KEY_TASK_ID not in keys
    if not is_own or keys["thread_id"] in _in_use.setdefault(private, set()):
        yield
        return
    _in_use[private].add(keys["thread_id"])
    try:
        async with _synchronized(saver, private, keys, saves):
            yield
    finally:
        _in_use[private].remove(keys["thread_id"])


@contextlib.asynccontextmanager
async def _synchronized(saver: Any, private: InMemorySaver, keys: dict[str, Any], saves: bool) -> AsyncIterator[None]:
    thread: RunnableConfig = {"configurable": {"thread_id": keys["thread_id"], "checkpoint_ns": ""}}

    async def load() -> Any:
        stored = await saver.aget_tuple({CONF: thread[CONF] | {"checkpoint_id": keys.get("checkpoint_id")}})
        return values.encode(stored and (stored.checkpoint, stored.metadata))

    async def save() -> None:
        if (last := await private.aget_tuple(thread)) is not None:
            await saver.aput(parent, last.checkpoint, last.metadata, last.checkpoint["channel_versions"])

    await private.adelete_thread(keys["thread_id"])
    parent = thread
    if stored := values.decode(await steps.run("thread.load", load, steps.READ, str(keys["thread_id"]))):
        checkpoint, metadata = stored
        parent = await private.aput(thread, checkpoint, metadata, checkpoint["channel_versions"])
    elif keys.get("checkpoint_id"):
        raise UsageError(
            f"thread `{keys['thread_id']}` has no stored checkpoint `{keys['checkpoint_id']}`; "
            "a session stores only the last checkpoint of each run"
        )
    yield
    if saves:
        await steps.run("thread.save", save, steps.REPEATABLE, str(keys["thread_id"]))
