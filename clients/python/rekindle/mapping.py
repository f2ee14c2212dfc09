"""`App.map`: a pool that applies one function to many items, as three roles of a generated protocol."""

from __future__ import annotations

import asyncio
import inspect
import itertools
import json
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from dataclasses import dataclass, field, replace
from functools import wraps
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, get_args, get_type_hints
from zlib import crc32

from . import codecs, flow, permits
from .codecs import zones
from .durations import Duration
from .errors import AppError, NotExecuted, OutcomeUnknown, TerminalError, summary
from .retry import Retry
from .tables import frames, output
from .tables.conversion import Table
from .tables.reading import CsvFile
from .worker.replay.scope import current_run
from .worker.steps import current_attempt

if TYPE_CHECKING:
    from .context import Context

Path = str | os.PathLike[str]

# Crashes that a single item survives, because a worker also dies for reasons other than its item.
_CRASHES_PER_ITEM = 2
# Without `max_dead_letters`, so many may wait for an operator's decision. They are part of each checkpoint.
_MAX_UNDECIDED = 1000
_STOP_SECONDS = 60
_WRITE_BYTES = 256 << 10
# Progress is published whenever it has grown by this fraction of the total or, without one, of itself.
_PROGRESS_STEP = 0.01

_PROTOCOL = """global protocol Map(role reader, role {worker}[K], role writer) {{
  total(int) from reader to writer;
  par i in {worker} {{
    rec Next {{
      choice at reader {{
        batch(Batch) from reader to {worker}[i];
        outcomes(Outcomes) from {worker}[i] to writer;
        ready() from {worker}[i] to reader;
        continue Next;
      }} or {{
        stop() from reader to {worker}[i];
        stop() from {worker}[i] to writer;
      }}
    }}
  }}
}}"""


@dataclass
class DeadLetter:
    """An item for which the function of an `App.map` has failed."""

    index: int
    """The item's position, from 0."""
    item: Any
    error: str


@dataclass
class MapResult:
    """The result of a session of an `App.map`."""

    succeeded: int = 0
    results: list[Any] = field(default_factory=list)
    """In the order of the items, without those of dead letters. Empty if they went to `output`."""
    dead_letters: list[DeadLetter] = field(default_factory=list)


@dataclass
class _Writer:
    """The writer's checkpoint."""

    total: int | None
    result: MapResult = field(default_factory=MapResult)
    early: dict[int, list[Any]] = field(default_factory=dict)
    """The outcomes of batches that have overtaken an earlier one, by their first index."""
    columns: list[str] | None = None
    unwritten: str = ""
    written_bytes: int = 0
    published: int = 0
    checksum: int = 0
    draft: str | None = None
    """Identifies the file that becomes the output. A session that version 0.3 began has none, and writes in place."""

    @property
    def done(self) -> int:
        return self.result.succeeded + len(self.result.dead_letters)


@dataclass(frozen=True)
class Map:
    """The arguments of `App.map`, and the code of its roles."""

    function: Callable[..., Any]
    name: str
    items: Callable[[Any], Iterable[Any]] | None
    total: Callable[[Any], int] | None
    has_model: bool
    batch: int | None
    output: Path | Callable[[Any], Path] | None
    retry: Retry | int | None
    timeout: Duration | None
    limit: permits.Limits | None
    max_dead_letters: int | None
    escape_formulas: bool = True

    def __post_init__(self) -> None:
        permits.named(self.limit)
        if not (self.name.isascii() and self.name.isidentifier()) or self.name in ("reader", "writer"):
            raise AppError(
                f"{self.name!r} cannot name a map: use letters, digits and `_`, but not `reader` or `writer`"
            )
        for option, value, least in (("batch", self.batch, 1), ("max_dead_letters", self.max_dead_letters, 0)):
            if value is not None and (type(value) is not int or value < least):
                raise AppError(
                    f"map `{self.name}`: `{option}` must be an integer of at least {least}, but is {value!r}"
                )
        if not all(function is None or callable(function) for function in (self.items, self.total)):
            raise AppError(f"map `{self.name}`: `items` and `total` must be functions of the session's input")
        parameters = ["items" if self.batch else "item", *(["model"] if self.has_model else [])]
        try:
            inspect.signature(self.function).bind(*parameters)
        except TypeError:
            raise AppError(
                f"map `{self.name}` must be declared as `def {self.name}({', '.join(parameters)})`"
            ) from None

    @property
    def protocol(self) -> str:
        """Its workers are the family that has its name."""
        return _PROTOCOL.format(worker=self.name)

    async def reader(self, ctx: Context, input: zones.Kept = None) -> None:
        """Cuts the items into batches, and hands each to a free worker."""
        items = frames.as_rows(input if self.items is None else self.items(input))
        if isinstance(items, CsvFile):
            items = Table(items.options, items.type or self._item_type())
        if not _is_sequence(items):
            source = "the input" if self.items is None else "the result of `items`"
            raise TerminalError(f"map `{self.name}`: {source} must be a list of items, but is `{type(items).__name__}`")
        if not ctx.restored:
            total = self.total(input) if self.total else len(items) if isinstance(items, Sized) else None
            await ctx.send("writer", "total", total)
        await ctx.dispatch(self.name, _batches(items, self.batch or 1), state=True)

    def _item_type(self) -> Any:
        annotation = _first_annotation(self.function)
        return next(iter(get_args(annotation)), None) if self.batch else annotation

    async def worker(self, ctx: Context) -> None:
        """Sends the writer one outcome for each item: `[result]`, or `[item, error]`."""
        while True:
            await ctx.checkpoint()
            message = await ctx.receive("reader")
            if message.label == "stop":
                return await ctx.send("writer", "stop")
            first, items, *rejected = message.decode(zones.Kept)
            outcomes = await self._outcomes(ctx, items, self.retry) if items else []
            for position, *outcome in rejected:
                outcomes.insert(position, outcome)
            await ctx.send("writer", "outcomes", [first, outcomes])
            await ctx.send("reader", "ready")

    async def _outcomes(self, ctx: Context, items: list[Any], retry: Retry | int | None) -> list[list[Any]]:
        """Halves a batch that fails, until the items that cause it stand alone.

        The step is not idempotent, so that an item which kills its process is found in the same way.
        """
        apply = self._apply_async if inspect.iscoroutinefunction(self.function) else self._apply
        limits = permits.with_argument(permits.named(self.limit), lambda: self._argument(items))
        options: dict[str, Any] = {"retry": retry, "timeout": self.timeout, flow.DECORATED: limits}
        # Each process loads its own.
        options[flow.VARIES] = ("model",)
        # A test's crash runs reuse outcomes by their keys, and so cannot follow a batch that is halved differently.
        if (run := current_run.get()) is not None and run.resources.mocks is None:
            options["unknown"] = _record_crash
        for _ in range(1 + _CRASHES_PER_ITEM):
            try:
                results: Any = await ctx.step(self.name, apply, items, ctx.loaded, **options)
                if results is not None:
                    return [[result] for result in results]
            except Exception as error:
                if len(items) == 1 and not isinstance(error, OutcomeUnknown):
                    return [[items[0], summary(error)]]
            if len(items) > 1:
                break
        else:
            return [[items[0], f"its worker crashed {1 + _CRASHES_PER_ITEM} times"]]
        outcomes = []
        for half in (items[: len(items) // 2], items[len(items) // 2 :]):
            outcomes += await self._outcomes(ctx, half, self.retry if len(half) == 1 else None)
        return outcomes

    def step_with(self, mock: Callable[..., Any]) -> Callable[..., Any]:
        """The function of the workers' step, with a test's mock in place of the app's function."""
        mocked = replace(self, function=wraps(self.function)(lambda *arguments: mock(*arguments)))
        return mocked._apply_async if inspect.iscoroutinefunction(mock) else mocked._apply

    def _apply(self, items: list[Any], model: Any) -> list[Any]:
        return self._results(self._call(items, model), len(items))

    async def _apply_async(self, items: list[Any], model: Any) -> list[Any]:
        return self._results(await self._call(items, model), len(items))

    def _argument(self, items: list[Any]) -> Any:
        """The function gets a copy, which it may change."""
        return _convert(items if self.batch else items[0], _first_annotation(self.function))

    def _call(self, items: list[Any], model: Any) -> Any:
        argument = self._argument(items)
        return self.function(argument, model) if self.has_model else self.function(argument)

    def _results(self, returned: Any, count: int) -> list[Any]:
        # Arrays and tensors, and their scalars, have `tolist`.
        returned = returned.tolist() if hasattr(returned, "tolist") else frames.as_rows(returned)
        if self.batch and not _is_sequence(returned):
            raise TypeError(f"`{self.name}` must return a list of results, but returned a `{type(returned).__name__}`")
        results = list(returned) if self.batch else [returned]
        if len(results) != count:
            raise ValueError(f"`{self.name}` returned {len(results)} results for {count} items")
        plain: list[Any] = _convert(results, None)
        return plain

    async def writer(self, ctx: Context, input: Any = None) -> MapResult:
        """Puts the outcomes back in the order of the items, and keeps them or writes them to the output."""
        path = self.output(input) if callable(self.output) else self.output
        state: _Writer = ctx.restored or _Writer((await ctx.receive("reader")).payload, draft=ctx.uuid().hex)
        try:
            await self._collect(ctx, state, path)
        except (TerminalError, asyncio.CancelledError):
            if path is not None and state.draft:
                await ctx.step("discard", output.discard, os.fspath(path), state.draft, idempotent=True)
            raise
        state.total = state.done
        await _publish(ctx, state)
        return state.result

    async def _collect(self, ctx: Context, state: _Writer, path: Path | None) -> None:
        async for message in ctx.collect(self.name):
            if message.label == "outcomes":
                state.early[message.payload[0]] = message.payload[1]
            while state.done in state.early:
                self._take(state, state.early.pop(state.done), path)
            if path is not None and len(state.unwritten) >= _WRITE_BYTES:
                await _flush(ctx, state, path)
            if state.done - state.published > _PROGRESS_STEP * (state.total or state.published):
                await _publish(ctx, state)
            await ctx.checkpoint(state)
        if state.done and not state.result.succeeded:
            error = state.result.dead_letters[0].error
            raise TerminalError(f"map `{self.name}`: all {state.done} items failed; item 0 failed with {error}")
        if state.result.dead_letters and self.max_dead_letters is None:
            await self._require_consent(ctx, state)
        if path is not None:
            await _flush(ctx, state, path)
        if path is not None and state.draft:
            draft = state.draft, state.written_bytes, state.checksum
            await ctx.step("replace", output.replace, os.fspath(path), *draft, idempotent=True)

    async def _require_consent(self, ctx: Context, state: _Writer) -> None:
        """Pauses rather than fails, so that the work on the other items is kept."""
        run, dead_letters = current_run.get(), state.result.dead_letters
        assert run is not None
        if run.memos.get(consent := f"dead-letters/{len(dead_letters)}") is not None:
            return
        problem = (
            f"map `{self.name}`: {len(dead_letters)} of {state.done} items are dead letters; "
            f"item {dead_letters[0].index} failed with {dead_letters[0].error}"
        )
        if run.start.get("stopping"):
            # The cancellation arrives here, and not at the step that discards the draft.
            await ctx.sleep(_STOP_SECONDS)
            raise TerminalError(problem)
        run.memos.dispute(consent)
        run.link.stop_replay(
            f"{problem}; cancel the session to discard its results, allow dead letters with `max_dead_letters=`, "
            "or complete without those items with `rekindle session resume --accept-changes`"
        )

    def _take(self, state: _Writer, outcomes: list[list[Any]], path: Path | None) -> None:
        results, dead_letters = [], state.result.dead_letters
        for index, (value, *error) in enumerate(outcomes, state.done):
            if error:
                dead_letters.append(DeadLetter(index, value, error[0]))
            else:
                results.append(value)
        state.result.succeeded += len(results)
        if len(results) < len(outcomes) and (run := current_run.get()) is not None:
            run.link.write(json.dumps({"type": "dead_letters", "total": len(dead_letters)}))
        most = _MAX_UNDECIDED if self.max_dead_letters is None else self.max_dead_letters
        if len(dead_letters) > most:
            raise TerminalError(
                f"map `{self.name}` has more than {most} dead letters (`max_dead_letters`); "
                f"item {dead_letters[-1].index} failed with {dead_letters[-1].error}"
            )
        if path is None:
            state.result.results += results
            return
        try:
            is_csv = os.fspath(path).lower().endswith(".csv")
            state.unwritten += _csv(state, results, self.escape_formulas) if is_csv else _json_lines(results)
        except (TypeError, ValueError) as error:
            raise TerminalError(f"map `{self.name}`: a result cannot be written to {path}: {error}") from None


async def _record_crash(items: list[Any], model: Any) -> None:
    """Makes None the result of a step that a crash interrupted.

    A result counts as progress, so the search for an item that kills its process does not use up `max_restarts`.
    """
    attempt = current_attempt.get()
    if attempt is not None and attempt.call.run.resources.lease is not None:
        # The items of an attached worker share its process, so a crash is evidence against none of them.
        raise NotExecuted
    if attempt is None or not attempt.call.was_interrupted:
        # The previous attempt has timed out.
        raise NotExecuted


def _is_sequence(value: object) -> bool:
    """Text, mappings and data frames iterate over something other than their rows, and a set has no order."""
    is_table = hasattr(type(value), "columns")
    return isinstance(value, Iterable) and not isinstance(value, str | bytes | Mapping | set | frozenset) and not is_table


def _batches(items: Iterable[Any], size: int) -> Iterator[list[Any]]:
    """Yields each batch after the index of its first item, and before the rows of a file that do not convert."""
    remaining = iter(items)
    for first in itertools.count(0, size):
        if not (batch := list(itertools.islice(remaining, size))):
            return
        if isinstance(items, Table):
            rejected = [[position, row.values, row.error] for position, row in enumerate(batch) if row.error]
            yield [first, [row.values for row in batch if not row.error], *rejected]
        else:
            yield [first, batch]


def _convert(value: Any, annotation: Any) -> Any:
    return codecs.decode(*codecs.join(codecs.encode(value)), annotation)


def _first_annotation(function: Callable[..., Any]) -> Any:
    """Only that one is resolved: the model's type may be imported for type checkers alone."""
    parameter = next(iter(inspect.signature(function).parameters.values()))
    if parameter.annotation is parameter.empty:
        return None
    holder = SimpleNamespace(__annotations__={"value": parameter.annotation})
    return get_type_hints(holder, getattr(inspect.unwrap(function), "__globals__", {}), include_extras=True)["value"]


def _csv(state: _Writer, results: list[Any], escapes_formulas: bool) -> str:
    """The keys of the first result, if it is a mapping, are the header."""
    rows = []
    for result in results:
        if not isinstance(result, Mapping):
            rows.append(result if isinstance(result, list) else [result])
            continue
        if state.columns is None:
            state.columns = list(result)
            rows.append(state.columns)
        if extra := result.keys() - state.columns:
            raise ValueError(f"the first result has no key `{min(extra)}`")
        rows.append([result.get(column) for column in state.columns])
    return "".join(output.csv_line(row, escapes_formulas) for row in rows)


def _json_lines(results: list[Any]) -> str:
    return "".join(json.dumps(result, ensure_ascii=False) + "\n" for result in results)


async def _publish(ctx: Context, state: _Writer) -> None:
    state.published = state.done
    await ctx.publish({"done": state.done, "total": state.total, "dead_letters": len(state.result.dead_letters)})


async def _flush(ctx: Context, state: _Writer, path: Path) -> None:
    data = state.unwritten.encode(errors="backslashreplace")
    place = os.fspath(path), state.draft, state.written_bytes
    state.draft = await ctx.step("write", output.write, *place, data, idempotent=True)
    state.unwritten, state.written_bytes = "", state.written_bytes + len(data)
    state.checksum = crc32(data, state.checksum)
