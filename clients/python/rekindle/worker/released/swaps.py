"""Builds the fields of a `step` frame by which an agent detects that a replay has swapped two steps. Only journals from earlier releases
need them, mainly those without signatures (digests of each call's arguments).
"""

from __future__ import annotations

from types import MethodType

from ...codecs import exact
from ...errors import PayloadError
from ..replay.run import RoleRun
from ..steps.call import Call
from ..values.fingerprint import captured
from ..values.residents import Residents


def needs_digest(run: RoleRun) -> bool:
    """Whether a replay could give a call the key of another, and no signature would show it."""
    is_replay = bool(run.start.get("replay") or "recovery" in run.start)
    return run.has_unsigned and (run.tasks.is_unordered or (run.tasks.is_concurrent and is_replay))


def fields(call: Call) -> str:
    """Its part of the `call` object in a `step` frame."""
    run = call.run
    is_hashed = run.tasks.has_hash_order and run.start.get("replay") and not _takes_process_state(call)
    is_hashed = is_hashed and (run.has_unsigned or _is_digested(call))
    return ',"unordered":true' * run.tasks.is_unordered + ',"hashed":true' * bool(is_hashed)


def _is_digested(call: Call) -> bool:
    """Whether release 0.4 compared all that a signature does. It skipped receivers, and what it could not encode."""
    try:
        exact.encode((call.arguments, call.keywords, [it for it in captured(call.function) if it is not call.run.context]), is_as_digested=True)
    except PayloadError:
        return False
    return not isinstance(call.function, MethodType)


def _takes_process_state(call: Call) -> bool:
    """Whether an argument, such as `ctx.loaded` or a global cache, may rightly differ in another process."""
    known = Residents(call.run, call.function)
    values = (*call.arguments, *call.keywords.values(), *captured(call.function))
    return any(type(it).__hash__ is None and (it is call.run.loaded or known.path(it)) for it in values)
