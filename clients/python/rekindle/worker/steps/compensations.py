"""Defines `Compensation`, a step's undo function with its arguments: how it is stored, restored, and called when the session stops.

If an `after` branch ends a round while a step with a compensation runs, a later success is compensated immediately.
"""

from __future__ import annotations

import contextlib
import inspect
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache, partial
from types import FunctionType
from typing import Any, NamedTuple

from ...codecs import Body, Encoded, exact
from ...codecs.fields import FieldLost
from ...errors import PayloadError, UsageError
from ...roles import Reading
from .. import undo
from ..replay import decoding
from ..replay.run import RoleRun
from ..transport import Header
from ..values import change_records
from . import snapshots
from .packing import OMITTED, Packed, fits, pack, pack_storable

_SAVED_FIELDS = 8
_MAX_SPARE_BYTES = 1024
"""An argument that the compensation does not take is stored up to this size, because a later release may take it."""

_decorated: dict[tuple[str, ...], Reading | None] = {}


class Compensation(NamedTuple):
    """The function that undoes a step, and that step's arguments and recorded result."""

    key: str
    name: str
    function: Any
    """Until `unpacked`, it may be a `Packed` function with its arguments and keywords."""
    arguments: tuple[Any, ...]
    order: int
    content_type: str
    body: bytes
    keywords: dict[str, Any] = {}
    step: Callable[..., Any] | None = None
    description: bytes = b""
    """From the step's outcome. While it is set, the function and the arguments are the live ones."""

    @classmethod
    def restore(cls, run: RoleRun, fields: tuple[Any, ...]) -> Compensation:
        """The inverse of `for_checkpoint`.

        Raises:
            PayloadError: It no longer decodes.
        """
        saved = cls(*fields)
        if saved.has_residents:
            return saved
        saved = saved.unpacked()
        is_blank = run.progress.has_blank_arguments and saved.arguments and all(it is None for it in saved.arguments)
        if is_blank and not (run.progress.is_source_unchanged and saved.parameters()[1]):
            saved = saved._replace(arguments=(OMITTED,) * len(saved.arguments))
        # A local function of release 0.3 has no signature under another version of Python, and may never be needed.
        if not isinstance(saved.function, undo.LocalFunction):
            saved.recorded_arguments(run)
        return saved

    @classmethod
    def adopt(cls, header: Header, outcome: Body) -> Compensation:
        """Returns the compensation that the outcome in an `adopt` frame describes."""
        content_type, body, description = undo.detach(header["content_type"], outcome)
        if content_type == change_records.CONTENT_TYPE:
            content_type, body, *_ = change_records.unwrap(body)
        function, arguments, keywords = undo.decode(description)
        key = header["key"].rpartition("/")[0]
        return cls(key, header["name"], function, arguments, header["order"], content_type, bytes(body), keywords)

    @property
    def has_residents(self) -> bool:
        """Whether `unpacked` needs the role's `on_load` function to have run."""
        return isinstance(self.function, Packed) and self.function.has_residents

    def packed(self, run: RoleRun, stores_secrets: bool = False) -> Packed:
        """Encodes the function with its arguments and keywords.

        Raises:
            PayloadError: Another process could not run it.
        """
        return pack(run, self.function, self._stored_arguments(run), self.keywords, stores_secrets=stores_secrets)

    def unpacked(self) -> Compensation:
        """Returns it in the form that can be called."""
        if not isinstance(self.function, Packed):
            return self
        function, arguments, keywords = self.function.unpack()
        return self._replace(function=function, arguments=arguments, keywords=keywords)

    def as_recorded(self, run: RoleRun) -> Compensation:
        """Returns it with the values that it had when its step ended, or stops the replay."""
        if not self.description:
            return self
        consent = f"live/{self.name}"
        names = snapshots.parameters(self.step, len(self.arguments))
        try:
            result = self.content_type, self.body
            snapshot = snapshots.Snapshot(run, self.description, result, is_strict=run.memos.get(consent) is None)
            function, keywords = snapshot.function(self.function), snapshot.keywords(self.keywords)
            read = snapshot.argument if self._replace(function=function).parameters()[1] else snapshot.spare_argument
            arguments = tuple(read(it, at, names) for at, it in enumerate(self.arguments))
        except PayloadError as error:
            if not isinstance(error, FieldLost):
                run.memos.dispute(consent)
            decoding.stop(run, f"the compensation of step `{self.name}`", error)
        return self._replace(function=function, arguments=arguments, keywords=keywords, description=b"")

    def describe(self, run: RoleRun, outcome: Encoded, reading: Reading | None) -> Encoded:
        """Returns the step's outcome in the form that `adopt` takes.

        Raises:
            PayloadError: Another process could not run the compensation.
        """
        trailer = snapshots.trailer(run, self.step, len(self.arguments), reading)
        packed = self.packed(run)
        content_type, parts = exact.encode((packed, (), {})) if packed.has_residents else (packed.content_type, [packed.body])
        return undo.attach_encoded(outcome, (content_type, [*parts, trailer]))

    def describe_storable(self, run: RoleRun, outcome: Encoded, reading: Reading | None) -> Encoded:
        """Adds the values that can be stored to the outcome, if `describe` has refused others."""
        with contextlib.suppress(PayloadError):
            content_type, parts = pack_storable(self.function, self._stored_arguments(run), self.keywords)
            parts = [*parts, snapshots.trailer(run, self.step, len(self.arguments), reading)]
            return undo.attach_encoded(outcome, (content_type, parts), undo.INCOMPLETE_MARK)
        return outcome

    def recorded_arguments(self, run: RoleRun) -> tuple[Any, ...]:
        """Returns the positional arguments that undo the recorded result. Stops the replay if one was not stored."""
        takes_result, takes_arguments = self.parameters()
        result = (exact.decode(self.content_type, self.body),) if takes_result else ()
        if not takes_arguments:
            return result
        if any(map(_is_omitted, self.arguments)) and run.memos.get(consent := f"omitted/{self.name}") is None:
            run.memos.dispute(consent)
            run.link.stop_replay(
                f"the compensation of step `{self.name}` now takes the step's arguments, which were not stored: give its "
                "new parameters defaults, or pass None for them with `rekindle session resume --accept-changes`"
            )
        return result + tuple(None if _is_omitted(it) else it for it in self.arguments)

    def bind(self, result: Any) -> Callable[[], Any]:
        """Returns the call that undoes the step, given its result."""
        takes_result, takes_arguments = self.parameters()
        arguments = ((result,) if takes_result else ()) + (self.arguments if takes_arguments else ())
        return partial(self.function, *arguments, **self.keywords)

    def for_checkpoint(self, run: RoleRun) -> tuple[Any, ...]:
        """Returns the fields to save.

        Raises:
            PayloadError: Another process could not run the compensation.
        """
        arguments = self._stored_arguments(run)
        try:
            # An attrs object or a secret may belong to the process, which only `packed` finds out.
            exact.encode((self.function, arguments, self.keywords), is_as_digested=True)
            return tuple(self._replace(arguments=arguments))[:_SAVED_FIELDS]
        except PayloadError:
            pass
        try:
            return tuple(self._replace(function=self.packed(run, stores_secrets=True), arguments=(), keywords={}))[:_SAVED_FIELDS]
        except PayloadError as error:
            raise PayloadError(
                f"the compensation of step `{self.name}` cannot be saved in a checkpoint: {error}; "
                "it may use encodable values, `ctx`, `ctx.loaded` and global variables"
            ) from None

    def _stored_arguments(self, run: RoleRun) -> tuple[Any, ...]:
        if not self.arguments or self.parameters()[1]:
            return self.arguments
        may_store = run.resources.settings.get("record_arguments", True)
        return tuple(it if may_store and fits(it, _MAX_SPARE_BYTES, lambda _: None) else OMITTED for it in self.arguments)

    def parameters(self) -> tuple[bool, bool]:
        """Whether the function takes the step's result, and whether it takes its arguments."""
        return _parameters(self.function, len(self.arguments), self.keywords) or (True, False)


def check_reading(step: str, function: object, reading: Reading | None) -> Reading | None:
    """Returns a step's `compensate_with`.

    Raises:
        UsageError: It is not valid.
    """
    if reading not in (None, "live", "recorded"):
        raise UsageError(f'step `{step}`: `compensate_with` must be "live" or "recorded", but is {reading!r}')
    if reading is not None and function is None:
        raise UsageError(f"step `{step}` has `compensate_with`, but no compensation: add `compensate=`")
    return reading


def declare_reading(step: str, function: object, reading: Reading | None) -> None:
    """Keeps a decorator's `compensate_with` for the steps that no replay reaches, such as those before a checkpoint."""
    key = _declaration_key(step, function)
    if check_reading(step, function, reading) is not None or key in _decorated:
        _decorated[key] = reading


def declared_reading(step: str, function: object) -> Reading | None:
    """The inverse of `declare_reading`."""
    return _decorated.get(_declaration_key(step, function))


def _declaration_key(step: str, function: object) -> tuple[str, ...]:
    function = function.func if isinstance(function, partial) else function
    return step, getattr(function, "__module__", ""), getattr(function, "__qualname__", "")


def needed_keywords(
    step: str, function: Callable[..., Any], arguments: tuple[Any, ...], keywords: Mapping[str, Any]
) -> dict[str, Any]:
    """Returns the step's keyword arguments without which `function` cannot be called.

    Raises:
        UsageError: It cannot undo the step. That would otherwise show only when the session is already failing.
    """
    name = getattr(function, "__name__", "compensate")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise UsageError(f"step `{step}`: `{name}` is a generator function, so calling it would undo nothing")
    if _parameters(function, len(arguments), ()) is not None:
        return {}
    signature = inspect.signature(function)
    needed = {key: value for key, value in keywords.items() if key in signature.parameters}
    if _parameters(function, len(arguments), needed) is not None:
        return needed
    # A decorator may supply the missing arguments.
    if inspect.signature(function, follow_wrapped=False) != signature:
        return {}
    raise UsageError(
        f"step `{step}`: the compensation `{name}{signature}` cannot be called as `{name}(result, *args)` with the "
        f"step's {len(arguments)} positional arguments; bind its other parameters with `functools.partial`"
    )


def _is_omitted(value: object) -> bool:
    return type(value) is str and value == OMITTED


def _parameters(function: Callable[..., Any], count: int, keywords: Iterable[str]) -> tuple[bool, bool] | None:
    """Whether the function takes the step's result, and whether it takes its `count` arguments. None if nothing fits."""
    # The cache must not keep a role's captured values alive.
    is_top_level = type(function) is FunctionType and "<" not in function.__qualname__
    fit = _fit if is_top_level and function.__closure__ is None else _fit.__wrapped__
    return fit(function, count, tuple(keywords))


@lru_cache(maxsize=1024)
def _fit(function: Callable[..., Any], count: int, keywords: tuple[str, ...]) -> tuple[bool, bool] | None:
    try:
        signature = inspect.signature(function)
    except (TypeError, ValueError):
        return True, False
    for takes_result, takes_arguments in ((True, False), (True, True), (False, False), (False, True)):
        try:
            signature.bind(*[None] * (takes_result + takes_arguments * count), **dict.fromkeys(keywords))
        except TypeError:
            continue
        return takes_result, takes_arguments
    return None
