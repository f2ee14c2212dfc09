"""Runs a LangGraph node, router or tool call as steps, and turns its `interrupt` into a question for which the session waits."""

from __future__ import annotations

import asyncio
import dataclasses
from collections import deque
from collections.abc import Mapping
from functools import partial
from typing import Any

from langchain_core.runnables import RunnableConfig
from langchain_core.runnables.config import get_async_callback_manager_for_config
from langgraph._internal import _constants as keys
from langgraph._internal._config import merge_configs, patch_configurable, recast_checkpoint_ns
from langgraph._internal._constants import CONF
from langgraph.errors import GraphInterrupt, ParentCommand, is_invalid_resume
from langgraph.pregel._algo import LazyAtomicCounter

from ..ai import questions, state, steps
from ..ai.failures import is_transient
from ..ai.steps import Options
from ..errors import OutcomeUnknown, UsageError
from ..retry import Retry
from ..worker.replay.scope import current_run
from ..worker.steps import current_attempt
from . import nested, policies, stores, streams, threads, values
from .functions import TaskResults
from .listener import Listener, StreamingListener, repeat_usage
from .policies import Body
from .timeline import TaskPreview

UNDECLARED = "undeclared"
"""The option of a node that records the checkpoints of the graphs that it invokes, but never runs again by itself."""


@dataclasses.dataclass(frozen=True)
class Settings:
    """See `durable`."""

    stream: bool | None
    question: str
    nodes: Mapping[str, Options]
    tool_step: Options
    tools: Mapping[str, Options]


class _Refusal(BaseException):
    """Keeps a tool from starting. LangChain's callbacks and a `ToolNode` would swallow an `Exception`."""


class _LatestAttempt:
    """Stands for the current attempt in code that spans several steps."""

    attempt: Any = None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.attempt, name)

    def __eq__(self, other: object) -> bool:
        return other is self or other is self.attempt

    def __hash__(self) -> int:
        return hash(self.attempt)


class Task(steps.Recorder):
    """The code runs again from its start after each answer, as in LangGraph.

    One run of idempotent code spans several steps if it invokes a graph: a step ends as "continued" at each checkpoint.
    """

    def __init__(
        self, name: str, body: Body, config: RunnableConfig, settings: Settings, options: Options, input: Any, tool: str = ""
    ) -> None:
        run, runtime = current_run.get(), config[CONF][keys.CONFIG_KEY_RUNTIME]
        assert run is not None
        self._name = name
        self._body = body
        self._config = config
        self._settings = settings
        self._options = {key: value for key, value in options.items() if key != UNDECLARED}
        self._is_undeclared = bool(options.get(UNDECLARED))
        self._tool = tool
        self._effect = _effect("tool", tool) if tool else _effect("node", name)
        self._handlers = get_async_callback_manager_for_config(config).handlers
        self._checkpoints = nested.Checkpoints(name, config, _own_namespace(name, config))
        self._store = stores.StoreWrites(run, runtime.store)
        self._events = streams.Events(config, self._handlers)
        self._functions = TaskResults()
        # A change inside a value of the state reaches its channel, even if the node does not return it.
        self._input = state.Tracker(dict(input if isinstance(input, dict) else getattr(input, "__dict__", {})))
        self._answers: list[tuple[nested.Place | None, Any]] = []
        self._notes: dict[str, Any] | None = None
        """Those of the last step."""
        self._is_replayed = False
        self._has_checkpoints = True
        self._is_idempotent = False
        self._origin: tuple[str, str] | None = None
        """The step from which the idempotency key derives, while the code spans steps."""
        self._ending: dict[str, Any] | None = None
        """Further notes of the running step. None if the code has returned."""
        self._listener = Listener(self._check_tool)
        self._preview = TaskPreview(input, lambda: self._listener)
        self._gate = nested.Gate(False)
        self._running: asyncio.Future[tuple[str, Any]] | None = None
        self._is_in_step = False
        self._is_over = False
        self._latest: Any = _LatestAttempt()

    # In the role

    async def run(self, argument: Any, lookup: Body) -> Any:
        """Returns the recorded result of the code."""
        question, place = None, None
        try:
            while True:
                outcome, value = await self._run_code(argument, lookup)
                if outcome == "returned":
                    return value
                if outcome == "parent":
                    raise ParentCommand(self._readdress(value))
                if outcome == "paused":
                    raise GraphInterrupt()
                if outcome == "invalid":
                    self._answers.pop()
                else:
                    # Release 0.3 took no notes. Its graphs start again, and take all answers in order.
                    self._has_checkpoints &= self._notes is not None
                    self._checkpoints.check_complete()
                    question, place = value, (self._notes or {}).get("place")
                self._answers.append((place, await self._ask(question)))
        finally:
            self._is_over = True
            if not self._is_in_step:
                self._stop()

    async def _run_code(self, argument: Any, lookup: Body) -> tuple[str, Any]:
        arguments, self._origin = [argument, *(answer for _, answer in self._answers)], None
        outcome, record = await self._request(arguments if self._answers else argument, lookup)
        count = 0
        while outcome == "continued":
            count, self._origin = count + 1, record
            outcome, record = await self._request([*arguments, f"checkpoint {count}"], lookup)
        return outcome, values.decode(record)

    async def _request(self, argument: Any, lookup: Body) -> Any:
        options = self._next_options()
        if self._is_undeclared:
            options = {**options, "idempotent": False}
        self._is_idempotent = bool(options.get("idempotent"))
        pending = [tool for tool in self._pending_tools() if not self._may_repeat(tool)]
        effect = _effect("tool", pending[0]) if pending and not self._is_undeclared else self._effect
        context, find = self._config[CONF][keys.CONFIG_KEY_RUNTIME].context, partial(self._look_up, lookup)
        self._notes = None
        try:
            result = await steps.run(
                self._name, self._step, options, argument, context, recorder=self, lookup=find, preview=self._preview, effect=effect
            )
        except Exception as error:
            if self._notes is not None:
                vars(error)[policies.IS_NOTED] = True
            await self._deliver_events()
            raise
        await self._deliver_events()
        return result

    async def _deliver_events(self) -> None:
        if self._notes and "events" in self._notes:
            await self._events.deliver(self._notes["events"], self._is_replayed)

    def _pending_tools(self) -> list[str]:
        """Those that an invoked graph runs next."""
        return [tool for tools in (self._notes or {}).get("graphs", {}).get("tools", {}).values() for tool in tools]

    def _next_options(self) -> Options:
        if not all(map(self._may_repeat, self._pending_tools())):
            return {**self._options, "idempotent": False}
        if self._options.get("idempotent"):
            return {"retry": Retry(on=self._is_transient_model_error, attempts=10, initial=1), **self._options}
        return self._options

    def _may_repeat(self, tool: str) -> bool:
        """Whether the app declares that for a tool of an invoked graph, or for the node."""
        settings = self._settings
        options = {**settings.tool_step, **settings.nodes.get(self._name, {}), **settings.tools.get(tool, {})}
        return bool(options.get("idempotent") or self._options.get("readonly"))

    async def _ask(self, question: Any) -> Any:
        answer = None
        # LangGraph takes None for the absence of an answer.
        while answer is None:
            label, answer = await questions.ask(self._settings.question, question)
            answer = label if answer is None and label != self._settings.question else answer
        return answer

    def _readdress(self, command: Any) -> Any:
        """A command of an invoked graph names this node with the task id of the run that was recorded."""
        namespace = self._config[CONF]["checkpoint_ns"]
        is_own = recast_checkpoint_ns(command.graph) == recast_checkpoint_ns(namespace)
        return dataclasses.replace(command, graph=namespace) if is_own else command

    def restore(self, notes: Any, is_replayed: bool) -> None:
        self._notes, self._is_replayed = notes, is_replayed
        self._store.restore(notes.get("store", []), is_replayed)
        if is_replayed:
            self._stop()
            self._input.repeat(notes.get("input", []))
            self._functions.results.update(notes.get("tasks", {}))
            repeat_usage(self._handlers, notes.get("usage", []))
            if "graphs" in notes:
                self._checkpoints.repeat(notes["graphs"])

    # In a step

    def take(self) -> Any:
        usage, self._listener.usage = self._listener.usage, []
        ending, self._ending = self._ending, None
        notes = {
            "graphs": self._checkpoints.take(),
            "store": self._store.take(),
            "events": self._events.take(),
            "input": self._input.take(),
            "tasks": ending is not None and dict(self._functions.results),
            "usage": usage,
            **(ending or {}),
        }
        taken = {kind: note for kind, note in notes.items() if note}
        return taken if taken or ending is not None else None

    async def _look_up(self, lookup: Body) -> tuple[str, Any]:
        return "returned", values.encode(await lookup(self._config))

    async def _step(self) -> tuple[str, Any]:
        attempt = current_attempt.get()
        assert attempt is not None
        call, publishing = attempt.call, None
        if self._origin is not None:
            call.origin, call.execution = self._origin
            if self._is_undeclared and self._is_replayed and self._running is None and attempt.true_number == 1:
                raise OutcomeUnknown(f"a crash interrupted node `{self._name}`, and its effect may have happened")
        self._input.begin()
        self._ending = {}
        running = self._running = self._running or self._start()
        self._latest.attempt = attempt
        listener, self._is_in_step, is_continued = self._listener, True, False
        if self._settings.stream is not False:
            publishing = asyncio.ensure_future(listener.publish())
        try:
            self._gate.begin_step()
            await asyncio.wait((running, self._gate.reached), return_when=asyncio.FIRST_COMPLETED)
            if not running.done():
                self._gate.end_step()
                is_continued = True
                return "continued", (call.origin or call.key, call.execution)
            outcome, record = running.result()
            if outcome == "interrupted":
                record, self._ending["place"] = record
            elif outcome == "returned":
                self._ending = None
            return outcome, record
        except Exception as error:
            await threads.note_failure(self._config, error)
            raise
        finally:
            self._is_in_step = False
            if self._is_over or not is_continued:
                self._stop()
            if publishing is not None:
                listener.end_step()
                await publishing
            if not is_continued:
                # The step lasts as long as code that handles its cancellation.
                await asyncio.wait([running])

    def _start(self) -> asyncio.Future[tuple[str, Any]]:
        if self._origin is not None:
            self._checkpoints.check_complete()
            self._events.resumed = set(self._checkpoints.pending_tools)
        self._listener = (StreamingListener if self._settings.stream else Listener)(self._check_tool)
        self._gate = nested.Gate(bool(self._options.get("idempotent")))
        self._latest = _LatestAttempt()
        return asyncio.ensure_future(self._execute())

    def _stop(self) -> None:
        self._gate.close()
        running, self._running = self._running, None
        if running is not None and not running.done():
            # Under `app.serve`, steps and roles have different loops.
            running.get_loop().call_soon_threadsafe(running.cancel)

    async def _execute(self) -> tuple[str, Any]:
        current_attempt.set(self._latest)
        stores.current.set(self._store)
        streams.current.set(self._events)
        try:
            return "returned", values.encode(await policies.within_timeouts(self._body, self._configure()))
        except GraphInterrupt as interrupt:
            if self._functions.was_interrupted:
                raise UsageError(f"a `@task` of `{self._name}` calls `interrupt`: call it in the node") from None
            if not interrupt.args[0]:
                return "paused", None
            first = interrupt.args[0][0]
            return "interrupted", (values.encode(first.value), self._checkpoints.places.get(first.id))
        except _Refusal as refusal:
            raise UsageError(str(refusal)) from None
        except ParentCommand as command:
            return "parent", values.encode(command.args[0])
        except Exception as error:
            if self._answers and is_invalid_resume(error):
                return "invalid", None
            raise

    def _configure(self) -> RunnableConfig:
        outer, checkpoints = self._config[CONF], self._checkpoints
        answers = deque(answer for place, answer in self._answers if place is None)
        for place in {place for place, _ in self._answers if place is not None}:
            checkpoints.answer(place, [answer for its, answer in self._answers if its == place])

        def next_answer(consume: bool = False) -> Any:
            return None if not answers else answers.popleft() if consume else answers[0]

        saver = nested.Saver(checkpoints, self._gate, bool(outer.get(keys.CONFIG_KEY_RESUMING)))
        own = self._events.configuration() | {
            keys.CONFIG_KEY_SCRATCHPAD: dataclasses.replace(
                outer[keys.CONFIG_KEY_SCRATCHPAD],
                resume=[],
                interrupt_counter=LazyAtomicCounter(),
                subgraph_counter=LazyAtomicCounter(),
                get_null_resume=next_answer,
            ),
            keys.CONFIG_KEY_CHECKPOINTER: saver if self._has_checkpoints else None,
            keys.CONFIG_KEY_CHECKPOINT_NS: checkpoints.namespace,
            keys.CONFIG_KEY_DURABILITY: "sync",
            keys.CONFIG_KEY_CALL: self._functions.wrap(outer[keys.CONFIG_KEY_CALL]),
        }
        if checkpoints.pending_tools:
            own |= {keys.CONFIG_KEY_RESUMING: True, keys.CONFIG_KEY_REPLAY_STATE: None}
        return merge_configs(patch_configurable(self._config, own), {"callbacks": [self._listener]})

    def _is_transient_model_error(self, error: Exception) -> bool:
        """Other errors are for the node's own `RetryPolicy`."""
        is_retried = any(error is it for it in self._listener.errors) and is_transient(error)
        if is_retried and self._is_undeclared:
            steps.warn(f"node `{self._name}` is not retried after its model's error: declare it `readonly` or `idempotent` in `durable`")
        return is_retried and not self._is_undeclared

    def _check_tool(self, tool: str, metadata: dict[str, Any]) -> bool:
        """Returns whether a model would see the error of a tool that must not run twice."""
        namespace = metadata.get("langgraph_checkpoint_ns", "")
        if namespace == self._config["metadata"].get("langgraph_checkpoint_ns"):
            return tool == self._tool and not self._is_idempotent
        if self._may_repeat(tool):
            return False
        if self._is_idempotent:
            self._check_repetition(tool, namespace)
        return True

    def _check_repetition(self, tool: str, namespace: str) -> None:
        own = self._config["metadata"]
        problem = f"a crash would repeat the tool `{tool}` of a graph that `{self._name}` invokes"
        remedy = "declare whether the node or the tool is `idempotent` in `durable`"
        is_recorded = self._gate.is_enabled and namespace.rpartition("|")[0] in self._checkpoints.pending_tools
        attempt = current_attempt.get()
        may_have_run = attempt is not None and ((attempt.call.follows_crash and attempt.call.idempotent) or attempt.number > 1)
        if may_have_run and not is_recorded and self._has_checkpoints and self._name == own.get("langgraph_node"):
            raise _Refusal(
                f"{problem}, because that graph has `checkpointer=False` or its own `thread_id`, or blocks an `async` "
                f"node with `invoke`: change that, or {remedy}"
            )
        steps.warn(f"{problem}: {remedy}")


def _effect(kind: str, name: str) -> steps.Effect:
    return steps.Effect(f"{kind} `{name}`", f'durable(..., {kind}s={{"{name}": OPTIONS}})')


def _own_namespace(name: str, config: RunnableConfig) -> str:
    """Keeps the graphs of parallel tool calls apart, and those of the attempts of a `RetryPolicy`."""
    namespace: str = config[CONF]["checkpoint_ns"]
    attempt = config[CONF][keys.CONFIG_KEY_RUNTIME].execution_info.node_attempt
    is_whole_task = name == config["metadata"].get("langgraph_node") and attempt == 1
    return namespace if is_whole_task else f"{namespace}-{steps.digest(name, attempt)}"
