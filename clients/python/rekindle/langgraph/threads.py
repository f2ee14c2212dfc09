"""Gives a graph inside a session a private LangGraph checkpointer, and copies its thread (the saved conversation state) from and to the
user's checkpointer in steps.

A replay runs the graph's loop again, and would add every message to a shared checkpointer a second time. So the loop
works on a private one in memory. A step loads a stored thread into it before a run, and another saves it afterwards.
A step that fails saves the thread itself: after a further step, a restart of the role would not retry the failed one.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import AsyncIterator
from typing import Any
from weakref import WeakKeyDictionary

from langchain_core.runnables import RunnableConfig
from langgraph._internal._config import ensure_config
from langgraph._internal._constants import CONF, CONFIG_KEY_CHECKPOINTER, CONFIG_KEY_RUNTIME, CONFIG_KEY_TASK_ID, ERROR
from langgraph.checkpoint.base import BaseCheckpointSaver, CheckpointTuple
from langgraph.checkpoint.memory import InMemorySaver

from ..ai import steps
from ..errors import StepError, UsageError
from ..worker.replay.run import RoleRun
from ..worker.replay.scope import current_run
from . import policies, values

_SUBGRAPHS = "rekindle_subgraphs"
"""The key of a stored checkpoint's metadata that lists the checkpoints of its subgraphs."""

_savers: WeakKeyDictionary[RoleRun, dict[int, tuple[object, _Private]]] = WeakKeyDictionary()


class _Private(InMemorySaver):
    def __init__(self, saver: BaseCheckpointSaver[Any]) -> None:
        super().__init__(serde=saver.serde)
        vars(self)["get_next_version"] = saver.get_next_version
        self.threads: dict[str, Thread] = {}
        """The stored threads that a run has loaded and not yet saved."""


def in_session(saver: Any) -> Any:
    """The checkpointer that stands for `saver` in the running role."""
    run = current_run.get()
    if run is None or not isinstance(saver, BaseCheckpointSaver):
        return saver
    own = _savers.setdefault(run, {})
    if id(saver) not in own:
        own[id(saver)] = saver, _Private(saver)
        if isinstance(saver, InMemorySaver):
            # Only a replay from the start rebuilds its threads.
            run.checkpoint.holds += 1
    return own[id(saver)][1]


def is_stored(saver: Any) -> bool:
    """Whether the running role reaches the threads of `saver` through steps."""
    return in_session(saver) is not saver and not isinstance(saver, InMemorySaver)


@contextlib.asynccontextmanager
async def loaded(saver: Any, *configs: RunnableConfig | None, saves: bool = True) -> AsyncIterator[Thread | None]:
    """Surrounds a run of a graph, or an access to its state.

    Raises:
        UsageError: The configuration names a checkpoint that is not stored.
    """
    run, private, keys = current_run.get(), in_session(saver), ensure_config(*configs).get(CONF, {})
    if run is None or not is_stored(saver) or "thread_id" not in keys or CONFIG_KEY_TASK_ID in keys:
        yield None
        return
    id = str(keys["thread_id"])
    thread = private.threads.setdefault(id, Thread(saver, private, id))
    thread.users += 1
    saves_now = False
    try:
        if thread.users == 1:
            if thread.is_changed:
                await thread.save()
            await thread.load(None if keys.get("checkpoint_ns") else keys.get("checkpoint_id"))
        thread.is_changed |= saves
        yield thread
        saves_now = True
    except BaseException as error:
        if policies.IS_NOTED in vars(error) or thread.is_from_old_journal:
            thread.is_changed = False
        # Otherwise the role's next access to the thread saves it.
        saves_now = isinstance(error, Exception | GeneratorExit) and not isinstance(error, StepError)
        raise
    finally:
        try:
            may_request = current_run.get() is run and not run.link.is_closed
            if saves_now and may_request and thread.users == 1 and thread.is_changed:
                await thread.save()
        finally:
            thread.users -= 1
            if not thread.users and not thread.is_changed:
                del private.threads[id]


async def note_writes(config: RunnableConfig, writes: values.Writes) -> None:
    """Keeps the writes of a node's step for a parallel step that fails before they reach the role."""
    if (thread := _thread_of(config)) is not None:
        thread.note(config, writes)
        if thread.failed_at == _checkpoint_id(config):
            await thread.write_after_failure()


async def note_failure(config: RunnableConfig, error: Exception) -> None:
    """Saves the thread from the step that fails."""
    if (thread := _thread_of(config)) is not None:
        thread.note(config, [(ERROR, type(error).__name__)])
        thread.failed_at = _checkpoint_id(config)
        await thread.write_after_failure()


def _thread_of(config: RunnableConfig) -> Thread | None:
    private = config[CONF].get(CONFIG_KEY_CHECKPOINTER)
    return private.threads.get(str(config[CONF].get("thread_id"))) if isinstance(private, _Private) else None


def _checkpoint_id(config: RunnableConfig) -> str:
    return str(config[CONF][CONFIG_KEY_RUNTIME].execution_info.checkpoint_id)


class Thread:
    """Copies the last checkpoint of a graph, and those of its subgraphs, between the two checkpointers."""

    def __init__(self, saver: BaseCheckpointSaver[Any], private: InMemorySaver, id: str) -> None:
        self.users = 0
        self.is_changed = False
        self.is_from_old_journal = False
        """Release 0.3 recorded its load, and no step that saves a failed run."""
        self.failed_at: str | None = None
        self.saved_id: str | None = None
        """The id of the stored checkpoint. The private one has another after a replay."""
        self._saver = saver
        self._private = private
        self._id = id
        self._loaded: dict[str, tuple[str, str | None]] = {}
        """By namespace: the ids of the loaded checkpoint and of its parent."""
        self._writes: dict[str, dict[str, values.Writes]] = {}
        """By checkpoint and task."""

    def note(self, config: RunnableConfig, writes: values.Writes) -> None:
        """Adds the pending writes of a task."""
        self._writes.setdefault(_checkpoint_id(config), {})[config[CONF][CONFIG_KEY_TASK_ID]] = writes

    async def load(self, checkpoint_id: str | None) -> None:
        """Replaces the private copy, in a step."""
        self._private.delete_thread(self._id)
        record = values.decode(await steps.run("thread.load", lambda: self._read(checkpoint_id), steps.READ, self._id))
        self.is_from_old_journal = not isinstance(record, dict)
        if self.is_from_old_journal:
            record = {"": (*record, None, [])} if record else {}
        if checkpoint_id and not record:
            raise UsageError(
                f"thread `{self._id}` has no stored checkpoint `{checkpoint_id}`; "
                "a session stores only the last checkpoint of each run"
            )
        for namespace, (checkpoint, metadata, parent, writes) in record.items():
            self._loaded[namespace] = checkpoint["id"], parent
            await _put(self._private, self._address(namespace, parent), checkpoint, metadata, _by_task(writes))

    async def save(self) -> None:
        """Stores the private copy, in a step."""
        self.is_changed = False
        self.saved_id = await steps.run("thread.save", self._write, steps.REPEATABLE, self._id)

    async def write_after_failure(self) -> None:
        """An error of the checkpointer must not replace the outcome of the node."""
        try:
            await self._write()
        except Exception as error:
            steps.warn(f"thread `{self._id}` was not saved after its node failed: {type(error).__name__}")

    def _address(self, namespace: str, checkpoint_id: str | None = None) -> RunnableConfig:
        return {"configurable": {"thread_id": self._id, "checkpoint_ns": namespace, "checkpoint_id": checkpoint_id}}

    async def _read(self, checkpoint_id: str | None) -> Any:
        if (root := await self._saver.aget_tuple(self._address("", checkpoint_id))) is None:
            return {}
        found: dict[str, CheckpointTuple | None] = {"": root}
        listed: Any = root.metadata.get(_SUBGRAPHS)
        for namespace, id in (listed or {}).items():
            found[namespace] = await self._saver.aget_tuple(self._address(namespace, id))
        if listed is None:
            # A graph outside a session has written the thread. The newest checkpoints come first.
            with contextlib.suppress(NotImplementedError):
                async for saved in self._saver.alist({"configurable": {"thread_id": self._id}}):
                    if _is_needed(saved, root):
                        found.setdefault(saved.config[CONF]["checkpoint_ns"], saved)
        return values.encode({namespace: _describe(saved) for namespace, saved in found.items() if saved})

    async def _write(self) -> str | None:
        if (root := self._private.get_tuple(self._address(""))) is None:
            return None
        latest = {it: self._private.get_tuple(self._address(it)) for it in list(self._private.storage[self._id]) if it}
        subgraphs = {namespace: saved for namespace, saved in latest.items() if saved and _is_needed(saved, root)}
        listed = {_SUBGRAPHS: {namespace: saved.checkpoint["id"] for namespace, saved in subgraphs.items()}}
        for namespace, saved in (subgraphs | {"": root}).items():
            loaded, parent = self._loaded.get(namespace, (None, None))
            address = self._address(namespace, parent if loaded == saved.checkpoint["id"] else loaded)
            writes = _by_task(saved.pending_writes) | self._writes.get(saved.checkpoint["id"], {})
            metadata = saved.metadata if namespace else {**saved.metadata, **listed}
            await _put(self._saver, address, saved.checkpoint, metadata, writes)
        return root.checkpoint["id"]


def _is_needed(saved: CheckpointTuple, root: CheckpointTuple) -> bool:
    """Whether a subgraph is unfinished, or has `checkpointer=True` and so no task id in its namespace."""
    parent = saved.metadata.get("parents", {}).get("")
    return ":" not in saved.config[CONF]["checkpoint_ns"] or parent == root.checkpoint["id"]


def _describe(saved: CheckpointTuple) -> tuple[Any, ...]:
    metadata = {key: value for key, value in saved.metadata.items() if key != _SUBGRAPHS}
    parent = saved.parent_config and saved.parent_config[CONF]["checkpoint_id"]
    return saved.checkpoint, metadata, parent, saved.pending_writes


def _by_task(pending: Any) -> dict[str, values.Writes]:
    writes = defaultdict(list)
    for task, channel, value in pending or ():
        writes[task].append((channel, value))
    return writes


async def _put(saver: Any, parent: RunnableConfig, checkpoint: Any, metadata: Any, writes: dict[str, Any]) -> None:
    address = await saver.aput(parent, checkpoint, metadata, checkpoint["channel_versions"])
    for task, own in writes.items():
        await saver.aput_writes(address, own, task)
