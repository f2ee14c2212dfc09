"""Warns of a role that decides by a clock of its process. A replay takes almost no time, and so decides otherwise.

A reading that only sets a timeout of asyncio or goes into a log is right, and so is a comparison of the time with a given date.
"""

from __future__ import annotations

import ast
import asyncio
from collections.abc import Iterator
from typing import NamedTuple

from ..app import App
from . import sources
from .findings import Finding, Place
from .reach import Code, Reach, is_step, qualified_name

_LOOP_TIME = "loop.time"
_STOPWATCHES = {
    *(f"time.{name}{unit}" for name in ("monotonic", "perf_counter") for unit in ("", "_ns")),
    "anyio.current_time",
}
_WALL_CLOCKS = {"time.time", "time.time_ns", "datetime.now", "datetime.utcnow"}
_LOOP_GETTERS = {f"{module}.{name}" for module in ("asyncio", "_asyncio") for name in ("get_running_loop", "get_event_loop")}
_TIME_LIMITS = {"tenacity.stop_after_delay", "tenacity.stop_before_delay"}
_RETRY_DECORATORS = {"backoff.on_exception", "backoff.on_predicate"}
_CONVERSIONS = {"min", "max", "round", "int", "float", "abs"}
_LOG_METHODS = {"debug", "info", "warning", "error", "exception", "critical", "log"}
_CLOCK_HINT = "measure the time with `ctx.now()`, or read the clock inside a step"
_LIMIT_HINT = "limit the number of attempts, keep a budget with `ctx.now()`, or retry inside a step"


class _Reading(NamedTuple):
    """A value that depends on a clock. `is_clamped` if it has passed through `max`."""

    clock: str
    source: ast.AST
    is_clamped: bool = False


def check(app: App) -> Iterator[tuple[str, Finding]]:
    """The findings with their roles. Each line is named once."""
    seen: set[tuple[str, int]] = set()
    reach = Reach(app.source or "")
    for workflow, own in {"": app, **app.workflows}.items():
        for role in (it for it in own.roles.values() if it.is_deterministic and not sources.is_sdk(it.source)):
            name = f"{workflow}.{role.name}" if workflow else role.name
            scans = (_Scan(reach, code, is_role=code is reach.code_of(role.function)) for code in reach.of(role.function))
            for finding in sorted(it for scan in scans for it in scan.findings()):
                if finding.place[:2] not in seen:
                    seen.add(finding.place[:2])
                    yield name, finding


class _Scan:
    """Follows the readings of clocks through the variables of one function, in no particular order."""

    def __init__(self, reach: Reach, code: Code, is_role: bool = False, callers: tuple[Code, ...] = ()) -> None:
        self._reach, self._code, self._is_role, self._callers = reach, code, is_role, callers
        self._variables: dict[str, set[_Reading]] = {}
        self._returns: dict[Code, set[_Reading]] = {}
        assignments = sorted(self._assignments(), key=lambda it: it[1].lineno)
        self._loops = {name for name, value in assignments if self._is_loop_getter(value)}
        # The second pass covers a variable that a loop assigns after its use.
        for name, value in assignments * 2:
            self._variables.setdefault(name, set()).update(self._readings(value))

    def findings(self) -> Iterator[Finding]:
        logged = {inner for node in self._code.nodes if _only_logs(node) for inner in ast.walk(getattr(node, "test", node))}
        for node in self._code.nodes:
            if not isinstance(node, ast.expr | ast.Return) or node in logged:
                continue
            place = Place(self._code.file, node.lineno, node.col_offset)
            if limit := self._time_limit(node):
                yield Finding(place, f"{limit} reads a clock outside a step, so a replay can make further attempts", _LIMIT_HINT)
            elif clocks := sorted(it.clock for it in self._deciding(node)):
                yield Finding(place, f"this depends on `{clocks[0]}()` outside a step, so a replay can decide otherwise", _CLOCK_HINT)

    def _time_limit(self, node: ast.AST) -> str | None:
        if isinstance(node, ast.Call):
            name = _short(self._code.name_of(node.func))
            limits = (it.value for it in node.keywords if it.arg == "max_time")
            if name in _RETRY_DECORATORS and any(ast.unparse(it) != "None" for it in limits):
                return "`max_time` of backoff"
        else:
            name = next(filter(_TIME_LIMITS.__contains__, _stop_conditions(self._code.value_of(node))), "")
        return f"`{name.partition('.')[2]}` of tenacity" if name in _TIME_LIMITS else None

    def _deciding(self, node: ast.AST) -> set[_Reading]:
        """The readings on which this node makes the role's course depend."""
        match node:
            case ast.Compare(left, ops, others) if not isinstance(ops[0], ast.Is | ast.IsNot):
                return _measurements(self._all([left, *others]))
            case ast.Call(function, [delay, *_]) if _short(self._code.name_of(function)) == "asyncio.sleep" and self._is_task(node):
                # Only a negative delay is recorded, so the end of a clamped one can win a race in one run and lose it in the next.
                return {it for it in _measurements(self._readings(delay)) if it.is_clamped}
            case ast.Return(ast.expr() as value) if self._is_role and node in self._code.definition.returns:
                return {it for it in self._readings(value) if it.clock == _LOOP_TIME}
            case ast.Call(function, arguments, keywords) if is_step(self._code.value_of(function)):
                readings = self._all([*arguments, *(it.value for it in keywords)])
                return {it for it in readings if it.clock == _LOOP_TIME and not self._has_varies(function)}
        return set()

    def _is_task(self, call: ast.Call) -> bool:
        return not any(isinstance(node, ast.Await) and node.value is call for node in self._code.nodes)

    def _has_varies(self, step: ast.expr) -> bool:
        code = self._reach.code_of(self._code.value_of(step))
        decorators = getattr(code.definition.node, "decorator_list", []) if code else []
        return not decorators or any(it.arg == "varies" for call in decorators for it in getattr(call, "keywords", ()))

    def _assignments(self) -> Iterator[tuple[str, ast.expr]]:
        for node in self._code.nodes:
            match node:
                case ast.Assign([ast.Tuple(names)], ast.Tuple(values)) if len(names) == len(values):
                    yield from zip(map(ast.unparse, names), values, strict=True)
                case ast.Assign(targets, value):
                    yield from ((ast.unparse(target), value) for target in targets)
                case ast.AugAssign(target, _, value) | ast.NamedExpr(target, value) | ast.AnnAssign(target, _, ast.expr() as value):
                    yield ast.unparse(target), value

    def _all(self, nodes: list[ast.expr]) -> set[_Reading]:
        return {reading for node in nodes for reading in self._readings(node)}

    def _readings(self, node: ast.expr) -> set[_Reading]:
        match node:
            case ast.Name() | ast.Attribute():
                return self._variables.get(ast.unparse(node), set())
            case ast.BinOp(left, _, right) | ast.IfExp(_, left, right):
                return self._all([left, right])
            case ast.UnaryOp(_, value) | ast.NamedExpr(_, value) | ast.Await(value) | ast.Call(ast.Attribute(value, "total_seconds")):
                return self._readings(value)
            case ast.Call(ast.Name(name), arguments) if name in _CONVERSIONS:
                return {it._replace(is_clamped=it.is_clamped or name == "max") for it in self._all(arguments)}
            case ast.Call(function):
                if clock := self._clock(function):
                    return {_Reading(clock, node)}
                return {it._replace(source=node) for it in self._returned_by(function)}
        return set()

    def _clock(self, function: ast.expr) -> str | None:
        match function:
            case ast.Attribute(owner, "time") if self._is_loop(owner):
                return _LOOP_TIME
        name = _short(self._code.name_of(function))
        return name if name in _STOPWATCHES | _WALL_CLOCKS else None

    def _is_loop(self, node: ast.expr) -> bool:
        parameters = (it.arg for it in ast.walk(self._code.definition.node) if isinstance(it, ast.arg))
        is_passed = ast.unparse(node) == "loop" and "loop" in parameters
        is_global = issubclass(type(self._code.value_of(node)), asyncio.AbstractEventLoop)
        return is_passed or is_global or ast.unparse(node) in self._loops or self._is_loop_getter(node)

    def _is_loop_getter(self, node: ast.expr) -> bool:
        return isinstance(node, ast.Call) and _short(self._code.name_of(node.func)) in _LOOP_GETTERS

    def _returned_by(self, function: ast.expr) -> set[_Reading]:
        """A helper such as `now()` stands for the clock that it reads."""
        code = self._reach.code_of(value) if not is_step(value := self._code.value_of(function)) else None
        if code is None or code is self._code or code in self._callers or len(self._callers) > 2:
            return set()
        if code not in self._returns:
            scan = _Scan(self._reach, code, callers=(*self._callers, self._code))
            self._returns[code] = scan._all([it.value for it in code.definition.returns if it.value and it in code.nodes])
        return self._returns[code]


def _short(name: str) -> str:
    """The package and the last part of a qualified name."""
    return f"{name.partition('.')[0]}.{name.rpartition('.')[2]}"


def _measurements(readings: set[_Reading]) -> set[_Reading]:
    """Those that measure a duration. One reading of a wall clock only tells the date."""
    return readings if len({it.source for it in readings}) > 1 else {it for it in readings if it.clock not in _WALL_CLOCKS}


def _stop_conditions(value: object) -> Iterator[str]:
    """The names of a policy of tenacity and of its parts."""
    if (name := _short(qualified_name(value))).startswith("tenacity.") and not isinstance(value, type):
        yield name
        fields = getattr(value, "__dict__", {})
        for part in (fields.get("stop"), *fields.get("stops", ())):
            yield from _stop_conditions(part)


def _only_logs(node: ast.AST) -> bool:
    match node:
        case ast.If(_, body, others):
            return all(map(_only_logs, (*body, *others)))
        case ast.Expr(ast.Call(ast.Attribute(_, name))):
            return name in _LOG_METHODS
        case ast.Expr(ast.Call(ast.Name(name))):
            return name == "print"
    return False
