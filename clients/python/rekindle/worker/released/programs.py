"""Gives the bundles that releases up to 0.9.0 stored the names and keywords that they were written for. A Python bundle contains no SDK.

Every later manifest sets `app.API_VARIABLE` for its workers, so only the hosted worker of such a bundle installs this, and then
its child processes when they import the package. A new program is described, tested and served without it.
"""

from __future__ import annotations

import functools
import inspect
import os
import sys
from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Any

from ... import flow, permits
from ...app import STORED_BUNDLE_VARIABLE, App
from ...client.models import SessionInfo
from ...context import Context


def install() -> None:
    """Must precede the import of the bundle."""
    os.environ[STORED_BUNDLE_VARIABLE] = "1"
    _replace_names()


@functools.cache
def _replace_names() -> None:
    replacements: list[tuple[object, str, object]] = [
        (App, "__init__", _accepting_edition(App.__init__)),
        (Context, "session_id", property(attrgetter("session"))),
        (SessionInfo, "state", property(attrgetter("status"))),
        (flow, "take_options", _take_options),
    ]
    for owner, name, value in replacements:
        setattr(owner, name, value)


def _accepting_edition(initialize: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(initialize)
    def accept(app: App, *args: Any, edition: int | None = None, **options: Any) -> None:
        # An app finds its file in the globals of the calling frame.
        names = {"call": functools.partial(initialize, app, *args, **options)}
        eval("call()", sys._getframe(1).f_globals, names)
        if edition is not None:
            app._stored_edition = None if edition == 3 else edition

    # The options of a workflow are those of this signature.
    signature = inspect.signature(initialize)
    option = inspect.Parameter("edition", inspect.Parameter.KEYWORD_ONLY, default=None)
    vars(accept)["__signature__"] = signature.replace(parameters=[*signature.parameters.values(), option])
    return accept


def _take_options(
    declared: Mapping[str, object], step: str, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> flow.Options:
    """A function that accepts the keyword of an option gets it, unless it names a declared limit."""
    is_decorated = flow.DECORATED in kwargs
    heartbeat_timeout, hedge = kwargs.pop(flow.HEARTBEAT_TIMEOUT, None), kwargs.pop(flow.HEDGE, False)
    if heartbeat_timeout is None and "heartbeat_timeout" in kwargs and _refuses(function, "heartbeat_timeout"):
        heartbeat_timeout = kwargs.pop("heartbeat_timeout")
    if not is_decorated and "hedge" in kwargs and _refuses(function, "hedge", follow_wrapped=False):
        hedge = flow.check_hedge(kwargs.pop("hedge"))
    limits = kwargs.pop(flow.DECORATED, ())
    if not is_decorated and _names_limit(declared, function, kwargs.get("limit")):
        limits = permits.named(kwargs.pop("limit"), kwargs.pop("limit_key", None))
    return permits.frame_field(limits, declared, step, args, kwargs), heartbeat_timeout, hedge


def _names_limit(declared: Mapping[str, object], function: Callable[..., Any], limit: object) -> bool:
    items = limit if isinstance(limit, list | tuple) else (limit,)
    if any(isinstance(item, permits.Permit) or (isinstance(item, str) and item in declared) for item in items):
        return True
    return isinstance(limit, str | list | tuple) and _refuses(function, "limit")


def _refuses(function: Callable[..., Any], keyword: str, follow_wrapped: bool = True) -> bool:
    try:
        inspect.signature(function, follow_wrapped=follow_wrapped).bind_partial(**{keyword: None})
    except TypeError:
        return True
    except ValueError:
        pass
    return False
