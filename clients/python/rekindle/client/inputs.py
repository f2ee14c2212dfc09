"""Checks whether a request to start a session has the same input as an earlier one, where the cluster cannot compare them."""

from __future__ import annotations

from typing import Any

from .. import codecs
from ..codecs import plain
from ..errors import PayloadError
from . import apps_pb2 as pb


def is_same(request: pb.AppStartRequest, earlier: pb.AppSession | pb.AppStartRequest) -> bool:
    """JSON is compared by value, because another client may have written it."""
    given, known = ((it.input.content_type, it.input.data) for it in (request, earlier))
    try:
        is_json = plain.is_json(given[0]) and plain.is_json(known[0])
        return given == known or (is_json and codecs.decode(*given) == codecs.decode(*known))
    except PayloadError:
        return False


def varies(input: Any) -> bool:
    """Whether a codec encodes it differently each time, as one that encrypts does."""
    return type(plain.encode_message(input)[1]) is plain.VaryingParts


def decodes_to(session: pb.AppSession, input: Any) -> bool:
    """Whether the session's input is an equal value of the same type."""
    try:
        return bool(codecs.decode(session.input.content_type, session.input.data, type(input)) == input)
    except (PayloadError, ValueError):
        return False
