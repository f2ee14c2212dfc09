"""Replaces steps and children in a test, and notices when real code runs by mistake."""

from __future__ import annotations

import difflib
import inspect
import warnings
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Any, NoReturn
from weakref import WeakSet

from .. import workflows
from ..app import App
from ..errors import RekindleError, UsageError
from ..mapping import Map
from ..steps import step_name
from ..worker.steps.call import Call

Function = Callable[..., Any]


class UnmockedStep(RekindleError, AssertionError):
    """With `strict_mocks=True`, a function that `steps=` does not name was about to run."""

    code = "UNMOCKED_STEP"


class MockWarning(UserWarning):
    """Real code ran where the test probably meant a mock to run."""


def REAL(*_args: Any, **_kwargs: Any) -> NoReturn:  # noqa: N802 - It is a constant, with the type of a mock.
    """In `steps=`, lets the real function run."""
    raise UsageError("`testing.REAL` is a value for `steps=`, and cannot be called")


class Mocks:
    """All runs of a test share it."""

    def __init__(self, steps: Mapping[Any, Function], is_strict: bool, apps: Iterable[App] = ()) -> None:
        for step, mock in steps.items():
            if not callable(mock) or not (isinstance(step, str | App) or callable(step)):
                raise UsageError(f"`steps` must map steps to functions, but maps {step!r} to {mock!r}")
        # The mock of a map replaces its function, and its session still runs.
        children = {step: app for step in steps if (app := workflows.definition(step)) is not None and not _is_map(step, app)}
        self._steps = {step: mock for step, mock in steps.items() if step not in children}
        self._children = {app.name: steps[step] for step, app in children.items()}
        known = [*children.values(), *(it for app in apps for it in (app, *app.workflows.values()))]
        self._definitions = {app.name: app for app in known}
        self._real_children: set[str] = set()
        self._is_strict = is_strict
        self._seen: set[object] = set()
        self._real: dict[str, None] = {}
        self._mistakes: dict[str, None] = {}
        self._mocked_steps: set[str] = set()
        self._mocked_calls: WeakSet[Call] = WeakSet()
        self.refusal: UnmockedStep | None = None
        """Ends the test, even if the role would catch it."""

    def replace(self, call: Call, function: Function) -> Function:
        """Returns what runs for a step's function, lookup or compensation."""
        inner = function.func if isinstance(function, partial) else function
        if call.is_marker or str(getattr(inner, "__module__", "")).startswith(("rekindle.tables.", "rekindle.testing.children")):
            return function
        step = call.name if call.compensates is None else call.name.removeprefix("compensate ")
        is_step = function is call.function and call.compensates is None
        kind = "lookup" if function is call.unknown else "compensation"
        # A mock for the failure path is no mistake in a run that does not fail.
        for companion, its_kind in ((call.unknown, "lookup"), (call.compensation and call.compensation.function, "")):
            if companion:
                self._find(companion, _names(companion, step, its_kind))
        names = [step] if is_step else _names(function, step, kind)
        mock = self._find(function, names)
        if isinstance(owner := getattr(function, "__self__", None), Map) and (own := self._find(owner.function, [])):
            mock = own if own is REAL else owner.step_with(own)
        if mock is REAL:
            return function
        if mock is not None:
            self._mocked_calls.add(call)
            self._mocked_steps.update([step] * is_step)
            return partial(mock, *function.args, **function.keywords) if isinstance(function, partial) else mock
        remedy = f'add "{names[0]}" to `steps=`, with a mock or `testing.REAL`'
        if self._is_strict:
            subject = f"step `{step}`" if is_step else f"the {kind} of step `{step}`"
            unused = difflib.get_close_matches(names[0], self._unused(), 1)
            hint = f"; is the mock `{unused[0]}` misspelt?" if unused else ""
            return partial(self._refuse, f"{subject} has no mock: {remedy}{hint}")
        self._real[names[0]] = None
        if not is_step and step in self._mocked_steps:
            self._mistakes[f"step `{step}` is mocked, but its real {kind} ran: {remedy}"] = None
        return function

    def has(self, name: str) -> bool:
        """Whether a mock replaces the step of this name, which the cluster would perform."""
        self._seen.add(name)
        return self._steps.get(name, REAL) is not REAL

    @property
    def may_replace_child(self) -> bool:
        """A name may be that of a step or of a child."""
        return bool(self._children) or any(isinstance(step, str) for step in self._steps)

    def of_child(self, name: str) -> Function | None:
        """The mock of the child `APP` or `APP.WORKFLOW`, if it has one."""
        app = self._definitions.get(name)
        only = [it.name for it in app.workflows.values()] if app is not None and not app.has_protocol and len(app.workflows) == 1 else []
        self._seen.add(name)
        mock = next((self._children[it] for it in (name, *only) if it in self._children), self._steps.get(name))
        if mock is None:
            self._real_children.add(name)
        return None if mock is REAL else mock

    def definition_of(self, name: str) -> App | None:
        """The code of a child, if the test has it."""
        return self._definitions.get(name)

    def check_children(self) -> None:
        """Follows a test. A short name is a step's, so the real child has run in spite of it."""
        for name in sorted(self._real_children):
            short = name.rpartition(".")[2]
            if self._steps.get(short, REAL) is not REAL and short not in self._seen:
                self.refusal = UnmockedStep(f'the mock "{short}" matched no step; to mock the child, name it "{name}", or pass its function')

    def check_nested(self, call: Call, function: Function, name: str) -> None:
        """A decorated step that another step calls is a plain call, to which no mock applies."""
        if call in self._mocked_calls or self._find(function, [name]) in (None, REAL):
            return
        mistake = f"step `{name}` is mocked, but `{call.name}` calls the real one directly: mock that too"
        if self._is_strict:
            self._refuse(mistake)
        self._mistakes[mistake] = None

    def warn(self) -> None:
        """Reports the mistakes of a test that has ended."""
        for name in self._unused() if self._real else ():
            real = ", ".join(f"`{step}`" for step in difflib.get_close_matches(name, self._real, 1) or self._real)
            self._mistakes[f"the mock `{name}` matched no step, and the real {real} ran"] = None
        for mistake in self._mistakes:
            warnings.warn(f"{mistake}; `strict_mocks=True` prevents that", MockWarning, stacklevel=4)

    def _find(self, function: Function, names: list[str]) -> Function | None:
        """A key that is the function takes precedence over one that only has its name."""
        candidates = [function, function.func if isinstance(function, partial) else function]
        namesakes = [step for step in self._steps if step_name(step) in names]
        steps = [step for step in self._steps if step in candidates]
        steps += [step for step in namesakes if inspect.unwrap(step) in map(inspect.unwrap, candidates)]
        steps += [step for step in self._steps if step in names]
        steps = steps or [step for step in namesakes if self._is_shared(step, candidates[-1])]
        self._seen.update(steps)
        return self._steps[steps[0]] if steps else None

    def _is_shared(self, step: Function, function: Function) -> bool:
        """Whether the entry of a decorated step applies to another function that runs under its name."""
        if self._steps[step] is REAL:
            return False
        own, other = (getattr(inspect.unwrap(it), "__code__", it) for it in (step, function))
        if own == other or getattr(function, "__name__", None) == "<lambda>":
            return True
        if not self._is_strict:
            self._mistakes[f"two functions are the step `{step_name(step)}`, and share the mock of one"] = None
        return not self._is_strict

    def _unused(self) -> list[str]:
        """A decorated function is certainly a step, on a path that this test does not take."""
        unused = (step for step in self._steps if step not in self._seen and step_name(step) is None)
        return [getattr(step, "__name__", str(step)) for step in unused]

    def _refuse(self, message: str, /, *_args: Any, **_kwargs: Any) -> NoReturn:
        self.refusal = self.refusal or UnmockedStep(message)
        raise UnmockedStep(message)


def _is_map(step: object, app: App) -> bool:
    owners = (getattr(role.function, "__self__", None) for role in app.roles.values())
    return not isinstance(step, App) and any(isinstance(owner, Map) for owner in owners)


def _names(function: Function, step: str, kind: str) -> list[str]:
    """The names of a lookup or compensation. A lambda has only the last."""
    inner = function.func if isinstance(function, partial) else function
    own = step_name(inner) or (inner.__name__ if inspect.isroutine(inner) else "<")
    return [own] * ("<" not in own and own != step) + [f"look up {step}" if kind == "lookup" else f"compensate {step}"]
