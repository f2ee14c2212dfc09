"""Digests the arguments of steps, children and questions, so that the agent can match a replay's calls with its
records.

Besides the arguments, a replay compares:

* the private attributes of dataclasses, named tuples and pydantic models, and those set after construction. A
  difference there is only listed, and does not pause;
* a `Decimal`, a data frame and a type with a codec by value;
* the receiver of a method and captured variables by value, unless they are global containers or models;
* an object of a plain class that is global, comes from a global function with `functools.cache`, or holds a connection,
  by the constant attributes named like its constructor's parameters, without those that it fills in later. A difference
  in a parameter whose default is `None`, `False` or `""` is only listed;
* the constants in a step's lambda, and the globals that it reads and to which its module assigns a literal or a
  `Decimal`.
"""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, MutableMapping
from functools import lru_cache, partial
from hashlib import blake2b
from itertools import islice
from json.encoder import encode_basestring_ascii as quote
from types import BuiltinFunctionType, FunctionType, MethodType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from ...codecs.state import SCALARS, is_same
from ...errors import UsageError
from ..released import digests as released
from ..replay import places
from ..replay.run import RoleRun
from ..values import usage
from ..values.digests import Digests, digest, digest_literal, encoder, held, is_constant
from ..values.fingerprint import captured, fingerprint
from .call import Call

ALL = ("*",)
"""As `varies`, exempts all arguments."""

_MAX_ENTRIES = 255
_MAX_NAME_BYTES = 128
_MAX_EXAMINED_TASKS = 32
_MAX_COUNTER = 100
_ABSENT = object()
_DATE, _DURATION = "@date", "@duration"
_CONSTANTS = "constants of the lambda"
"""An optional entry, because the records of releases up to 0.8 lack it."""
_USUAL_KEYS = frozenset(("version", "arguments", "code", "pauses"))
_dump = encoder(sort_keys=False)

unknown_varies: MutableMapping[Callable[..., Any], tuple[list[str], list[str]]] = WeakKeyDictionary()
"""For `rekindle check`: the names in a step's `varies` that are not among its parameters, and those parameters."""


class _Parameters(NamedTuple):
    positional: tuple[str, ...]
    rest: str
    """The name of `*args`."""
    keyword_only: tuple[str, ...]
    defaults: dict[str, Any]


class _PlainForm(NamedTuple):
    names: tuple[str, ...]
    code: int


class OpaqueCall(NamedTuple):
    """The circumstances of a call whose signature is incomplete."""

    delivered: int
    racers: frozenset[object]
    """The tasks that were waiting for a thread, a timer or I/O."""
    is_alone: bool
    """The role had no other task."""
    is_ordered: bool
    """The previous call of its name was alone, so no replay makes this one before it."""


def check_varies(names: Any, function: Callable[..., Any]) -> tuple[str, ...]:
    """Returns the option `varies` of a step.

    A name may be the former one of a parameter, which earlier records have.

    Raises:
        UsageError: It is not a list of names.
    """
    is_list = isinstance(names, list | tuple | set | frozenset)
    if not is_list or not all(isinstance(name, str) and len(name.encode()) <= _MAX_NAME_BYTES for name in names):
        raise UsageError(f'`varies` must be a list of parameter names, such as ["body"], but is {names!r}')
    parameters = inspect.signature(function).parameters
    known = [*parameters, *(name for name, _ in held(function))]
    unknown = [name for name in sorted(names) if name.partition(".")[0] not in known]
    if unknown and inspect.isfunction(function) and all(it.kind is not it.VAR_KEYWORD for it in parameters.values()):
        unknown_varies[function] = unknown, known
    is_all_keywords = any(it.kind is it.VAR_KEYWORD and it.name in names for it in parameters.values())
    return tuple(sorted(names)) + ("**",) * is_all_keywords


def of_value(run: RoleRun, name: str, value: Any) -> dict[str, Any]:
    """The fields that a child's input or a question's subject adds to its frame."""
    if not run.signs:
        return {}
    digests = _walk(run)(run)
    digests.add(name, value)
    return {"signature": _signature(run, digests)}


def of_wait(run: RoleRun, fields: dict[str, Any], duration_ms: int | None, date_ms: int | None = None) -> dict[str, Any]:
    """Every wait and timer has a signature, so that edited code has to return to it.

    `fields` is the result of `of_value` for its subject.
    """
    if not (run.rules.signs_waits and run.signs):
        return fields
    signature = fields.get("signature") or _signature(run, Digests(run))
    name, value = (_DURATION, duration_ms) if date_ms is None else (_DATE, date_ms)
    arguments = [*signature["arguments"][:_MAX_ENTRIES], *([] if value is None else [[name, value, True]])]
    return {"signature": signature | {"arguments": arguments, "varies": [_DATE, _DURATION]}}


def place(run: RoleRun) -> dict[str, Any]:
    """The field that lets the agent name the line of a wait or a child whose replay differs."""
    return {"place": line} if run.signs and (line := places.caller()) else {}


def of_step(call: Call, opaque_calls: dict[str, OpaqueCall]) -> dict[str, Any]:
    """`opaque_calls` has the instance's last such call of each name."""
    function, arguments, run = call.function, call.arguments, call.run
    is_top_level = type(function) is FunctionType and "<" not in function.__qualname__
    form = _plain_form(function, len(arguments)) if is_top_level and not (call.keywords or call.varies or call.is_untracked) else None
    if form is not None and (signature := _of_literals(call, form)) is not None:
        return signature
    keywords = call.keywords
    while isinstance(function, partial):
        arguments, keywords = (*function.args, *arguments), function.keywords | keywords
        function = function.func
    digests = _walk(run)(run, function, call.varies)
    digests.skips_objects = call.is_untracked
    if form is None:
        _add_call(digests, function, arguments, keywords, "**" in call.varies)
    else:
        for name, value in zip(form.names, arguments):
            digests.add(name, value)
    if not call.is_declared:
        digests.add_code(function)
        if isinstance(function, FunctionType) and function.__name__ == "<lambda>" and (constants := usage.constants(function)):
            digests.columns[_CONSTANTS] = [constants]
    signature = _signature(run, digests)
    if call.varies or digests.skipped:
        signature["varies"] = [*call.varies, *map(_short, digests.skipped)][:_MAX_ENTRIES]
    if call.varies == ALL:
        signature.pop("opaque", None)
        signature.pop("code", None)
    elif digests.is_opaque and run.tasks.is_concurrent:
        signature |= _order(call, opaque_calls)
    return signature


def dump(signature: dict[str, Any]) -> str:
    """Returns its JSON. Formatting a usual one takes a third of the encoder's time."""
    if not _USUAL_KEYS.issuperset(signature):
        return _dump(signature)
    entries = [f"[{quote(name)},{value},{'true' if is_optional else 'false'}]" for name, value, is_optional in signature["arguments"]]
    rest = (f',"code":{signature["code"]}' if "code" in signature else "") + (',"pauses":true' if "pauses" in signature else "")
    return f'{{"version":"{signature["version"]}","arguments":[{",".join(entries)}]{rest}}}'


def identity(call: Call, signature: dict[str, Any] | None) -> str:
    """The digest by which the agent recognises a call after a rollback, if it has no `requests.Request`."""
    run = call.run
    if signature and run.rules.reads_whole_objects and ("exposed" in run.start or not ("varies" in signature or "opaque" in signature)):
        return f"{digest([entry[1] for entry in signature['arguments'] if entry[0] != _CONSTANTS]):x}"
    text = fingerprint(call.function, (*call.arguments, *captured(call.function)), call.keywords)
    return blake2b(text, digest_size=12).hexdigest()


def retry_identity(call: Call) -> str | None:
    """The digest by which the agent recognises the retry of a step in doubt whose signature omits something."""
    if call.readonly or call.is_untracked or call.varies == ALL:
        return None
    from .requests import Request

    request = Request(call)
    return None if request.is_opaque else request.digest


def adjacent_digests(call: Call) -> list[int]:
    """Those that the signature would have if a captured counter were one less or one more, as in the previous pass of a retry loop."""
    function = call.function
    if call.readonly or type(function) is not FunctionType or "<" not in function.__qualname__:
        return []
    values = (*(value for _, value in held(function)), *(function.__defaults__ or ()))
    counters = (value for value in values if type(value) is int and abs(value) <= _MAX_COUNTER)
    return [digest_literal(counter + change) for counter in counters for change in (-1, 1)]


def _walk(run: RoleRun) -> type[Digests]:
    """A role changes its rules at a checkpoint, after which no earlier record is compared."""
    return Digests if run.rules.reads_whole_objects else released.Digests


def _of_literals(call: Call, form: _PlainForm) -> dict[str, Any] | None:
    """A shortcut to the same signature, if the arguments are their own forms."""
    arguments, run, entries = call.arguments, call.run, []
    if run.loaded is not None and not SCALARS.issuperset(map(type, arguments)):
        return None
    try:
        if not (call.has_small_arguments if run.rules.reads_whole_objects else released.Digests.is_literal(arguments)):
            return None
        for at, name in enumerate(form.names):
            entries.append([name, digest_literal(arguments[at]), False])
    except RuntimeError:
        # It is nested too deeply, or another thread has changed it.
        return None
    signature: dict[str, Any] = {"version": _walk(run).VERSION, "arguments": entries}
    if not call.is_declared:
        signature["code"] = form.code
    if run.pauses_on_change:
        signature["pauses"] = True
    return signature


@lru_cache(maxsize=4096)
def _plain_form(function: FunctionType, count: int) -> _PlainForm | None:
    """None unless it has so many parameters, and no values of its own."""
    positional, _, _, defaults = _inspect(function)
    if defaults or function.__closure__ or function.__dict__ or len(positional) != count or count > _MAX_ENTRIES:
        return None
    return _PlainForm(positional, digest([function.__name__])) if positional == tuple(map(_short, positional)) else None


def _signature(run: RoleRun, digests: Digests) -> dict[str, Any]:
    entries = [[_short(name), digest(column), name not in digests.required] for name, column in digests.columns.items()]
    if len(entries) > _MAX_ENTRIES:
        entries[_MAX_ENTRIES:] = [["…", digest([entry for entry in entries[_MAX_ENTRIES:] if not entry[2]]), False]]
    signature: dict[str, Any] = {"version": digests.VERSION, "arguments": entries}
    if digests.code:
        signature["code"] = digest(digests.code)
    if digests.is_opaque:
        signature["opaque"] = True
    if run.pauses_on_change:
        signature["pauses"] = True
    return signature


@lru_cache(maxsize=4096)
def _short(name: str) -> str:
    if name.isascii() and len(name) <= _MAX_NAME_BYTES:
        return name
    encoded = name.encode(errors="backslashreplace")
    return encoded.decode() if len(encoded) <= _MAX_NAME_BYTES else f"{encoded[:100].decode(errors='ignore')}…{digest(name):x}"


def _add_call(digests: Digests, function: Any, arguments: tuple[Any, ...], keywords: dict[str, Any], omits_extra: bool) -> None:
    """Arguments go by parameter, so that it does not matter how they are passed, or whether a default is spelled out."""
    positional, rest, keyword_only, defaults = _parameters(function)
    given = dict(zip(positional, arguments)) | keywords
    for name in (*positional, *keyword_only):
        default = defaults.get(name, _ABSENT)
        if (value := given.pop(name, _ABSENT)) is not _ABSENT:
            digests.add(name, value, default is not _ABSENT and is_same(value, default))
        elif default is not _ABSENT and (is_constant(default) or "<" in getattr(function, "__qualname__", "")):
            # A nested function binds values through its defaults. Other mutable defaults are state of the process.
            digests.add_held(name, default)
    if len(arguments) > len(positional):
        digests.add(rest, arguments[len(positional) :])
    if omits_extra:
        digests.skipped += given
    for name in () if omits_extra else sorted(given):
        # The keyword is part of what the function gets.
        digests.add(name, [name, given[name]])
    for name, value in held(function):
        digests.add_held(name, value)
    if not isinstance(function, (FunctionType, MethodType, BuiltinFunctionType)):
        digests.add_held("self", function)


def _parameters(function: Any) -> _Parameters:
    if isinstance(function, MethodType):
        unbound = _parameters(function.__func__)
        return unbound._replace(positional=unbound.positional[1:])
    if not isinstance(function, FunctionType):
        return _inspect.__wrapped__(function)
    if "<" not in function.__qualname__:
        return _inspect(function)
    if function.__dict__:
        return _inspect.__wrapped__(function)
    # Each call makes a new closure, and `inspect.signature` would cost as much as the rest of the request.
    code, values = function.__code__, function.__defaults__ or ()
    positional, end = code.co_varnames[: code.co_argcount], code.co_argcount + code.co_kwonlyargcount
    rest = code.co_varnames[end] if code.co_flags & inspect.CO_VARARGS else "args"
    defaults = dict(zip(reversed(positional), reversed(values))) | (function.__kwdefaults__ or {})
    return _Parameters(positional, rest, code.co_varnames[code.co_argcount : end], defaults)


@lru_cache(maxsize=4096)
def _inspect(function: Callable[..., Any]) -> _Parameters:
    try:
        # What a built-in function declares differs between versions of Python.
        parameters = [] if isinstance(function, BuiltinFunctionType) else [*inspect.signature(function).parameters.values()]
    except (TypeError, ValueError):
        parameters = []
    return _Parameters(
        tuple(it.name for it in parameters if it.kind <= it.POSITIONAL_OR_KEYWORD),
        next((it.name for it in parameters if it.kind is it.VAR_POSITIONAL), "args"),
        tuple(it.name for it in parameters if it.kind is it.KEYWORD_ONLY),
        {it.name: it.default for it in parameters if it.default is not it.empty},
    )


def _order(call: Call, opaque_calls: dict[str, OpaqueCall]) -> dict[str, str]:
    """How the call relates to the last opaque one of its name."""
    run = call.run
    racers = frozenset(filter(run.tasks.waits_for_process, islice(run.tasks.running, _MAX_EXAMINED_TASKS)))
    last = opaque_calls.pop(call.name, None)
    # Calls are noted only once the role is concurrent, and dropped only from a full table.
    is_ordered = len(opaque_calls) < _MAX_ENTRIES if last is None else last.is_alone
    opaque_calls[call.name] = OpaqueCall(run.delivered, racers, not run.tasks.running, is_ordered)
    if len(opaque_calls) > _MAX_ENTRIES:
        del opaque_calls[next(iter(opaque_calls))]
    if last is not None and asyncio.current_task(run.loop) in last.racers:
        return {"order": "raced"}
    return {"order": "batch"} if last is not None and last.delivered == run.delivered else {}
