"""Tells the caller of `start` that an existing session keeps its own input."""

from __future__ import annotations

import warnings

from .. import codecs
from ..errors import InputMismatchWarning, PayloadError
from . import apps_pb2 as pb


def is_same(request: pb.AppStartRequest, session: pb.AppSession) -> bool:
    """JSON is compared by value, because another client may have written it."""
    given, known = ((it.input.content_type, it.input.data) for it in (request, session))
    try:
        return given == known or (codecs.plain.is_json(given[0]) and codecs.plain.is_json(known[0]) and codecs.decode(*given) == codecs.decode(*known))
    except PayloadError:
        return False


def warn_if_other(request: pb.AppStartRequest, session: pb.AppSession) -> None:
    """Warns with `InputMismatchWarning`."""
    if not is_same(request, session):
        text = f"session `{request.id}` already exists with another input, which it keeps; use another id to run this one"
        warnings.warn(text, InputMismatchWarning, stacklevel=3)
