"""Saves a call before it starts, so that another process can learn its outcome and compensate it without the role."""

from __future__ import annotations

import json
from functools import partial
from typing import NoReturn

from ... import codecs
from ...errors import PayloadError
from ..replay.run import RoleRun
from ..transport import Header
from .call import Call
from .compensations import Compensation
from .packing import Packed, pack

_MAX_BYTES = 768 << 10
_MAX_UNEXPOSED_BYTES = 16 << 10
"""In a role that only a rewind rolls back. The rewind's plan names an interrupted step that has no intent."""


def describe(call: Call) -> str | None:
    """Returns a JSON string, or None if the call needs no intent or cannot have one."""
    undo = call.compensation
    function = call.function if call.idempotent else call.unknown
    if undo is None or function is None:
        return None
    options = (call.idempotent, call.timeout, undo.function, undo.keywords)
    is_exposed = "exposed" in call.run.start
    limit = _MAX_BYTES if is_exposed else _MAX_UNEXPOSED_BYTES
    try:
        packed = pack(call.run, function, call.arguments, call.keywords, *options)
        codecs.check_size((packed.content_type, (packed.body,)), "it", limit)
        # Unlike Base64, Latin-1 lets the agent find a role's secrets in it.
        text = json.dumps(f"{packed.content_type} {packed.body.decode('latin-1')}")
        codecs.check_size((codecs.JSON, (text.encode(),)), "it", limit)
    except PayloadError as refusal:
        if not is_exposed:
            return None
        call.run.link.warn_once(
            f"{call.place}: step `{call.name}` cannot be compensated after a rollback that interrupts it, because "
            f"its call or its compensation cannot be saved: {refusal}"
        )
        return None
    return text


def restore(run: RoleRun, settle: Header) -> Call:
    """Returns the call that settles an interrupted step. If the intent does not decode, that call raises the error."""
    content_type, _, text = settle["intent"].partition(" ")
    key, name = settle["key"], settle["name"]
    try:
        fields = Packed(content_type, text.encode("latin-1"), has_residents=True).unpack()
    except PayloadError as error:
        call = Call(run, key, name, _refuse)
        call.unknown = partial(_refuse, error)
    else:
        function, arguments, keywords, idempotent, timeout, undo, undo_keywords = fields
        call = Call(run, key, name, function if idempotent else _refuse, arguments)
        call.keywords, call.idempotent, call.timeout = keywords, idempotent, timeout
        call.unknown = None if idempotent else function
        call.compensation = Compensation(key, name, undo, arguments, 0, "", b"", undo_keywords)
    call.settles = settle["attempt"]
    return call


def _refuse(error: Exception) -> NoReturn:
    """Also stands for the function of a step that is only looked up."""
    raise error
