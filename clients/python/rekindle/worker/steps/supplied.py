"""Decodes the result that an operator gives a step with `repair --result`."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, get_type_hints

from ... import codecs
from ...errors import PayloadError, summary


def decode(function: Callable[..., Any], text: str) -> Any:
    """Converts JSON to the function's return type. Without an annotation, the value stays plain.

    Raises:
        PayloadError: It does not fit.
    """
    return codecs.decode(codecs.JSON, text.encode(), _return_type(function))


def _return_type(function: Any) -> Any:
    function = inspect.unwrap(function)
    if isinstance(function, partial):
        return _return_type(function.func)
    if inspect.isclass(function):
        return function
    if not inspect.isroutine(function):
        function = type(function).__call__
    try:
        annotations = getattr(function, "__annotations__", {})
        if "return" not in annotations:
            return None
        # The parameters' annotations may name types that exist only for a type checker.
        holder = SimpleNamespace(__annotations__={"value": annotations["return"]})
        return get_type_hints(holder, getattr(function, "__globals__", {}), include_extras=True)["value"]
    except Exception as error:
        raise PayloadError(f"its return type cannot be resolved: {summary(error)}") from error
