"""Builds the requests by which an operator repairs or resolves a session's steps, and adds a repair's options to a rewind."""

from __future__ import annotations

import os
from collections.abc import Sequence

from .. import codecs
from ..codecs import plain
from ..errors import InvalidRequest
from . import apps_pb2 as pb


def _names(option: str, names: Sequence[str]) -> Sequence[str]:
    listed = list(names)
    if isinstance(names, str) or not all(isinstance(name, str) for name in listed):
        raise InvalidRequest(f"`{option}` must be a list of names, but is {names!r}")
    return listed


def _answers(option: str, answers: Sequence[str | int]) -> Sequence[str]:
    """A signal may also be named by its number."""
    if isinstance(answers, str):
        return _names(option, answers)
    return _names(option, [str(it) if isinstance(it, int) else it for it in answers])


def repair(
    options: pb.AppRewindRequest, reason: str, keep: Sequence[str | int], ask_again: Sequence[str | int], new_uuids: bool
) -> pb.AppRepairRequest:
    """Builds the request of `repair`."""
    options.reason = reason
    kept, withdrawn = _answers("keep", keep), _answers("ask_again", ask_again)
    return pb.AppRepairRequest(options=options, keep=kept, ask_again=withdrawn, new_uuids=new_uuids)


def add_answers(
    request: pb.AppControlRequest | pb.AppRewindRequest, keep: Sequence[str | int], ask_again: Sequence[str | int]
) -> None:
    """Adds the decisions about answers."""
    request.keep.extend(_answers("keep", keep))
    request.ask_again.extend(_answers("ask_again", ask_again))


def add_choices(
    request: pb.AppControlRequest, confirm: Sequence[str], keep: Sequence[str | int], ask_again: Sequence[str | int], undo: Sequence[str]
) -> None:
    """Adds the decisions about effects and answers to the request of `resume`."""
    request.undo.extend(_names("undo", undo))
    request.confirm.extend(_names("confirm", confirm))
    add_answers(request, keep, ask_again)
    if request.confirm or request.keep or request.ask_again or request.undo:
        request.action = pb.APP_ACTION_RESUME_REPAIR


def resolution(id: str, step: str | None, reason: str) -> pb.AppResolveRequest:
    """Builds the request of `resolve`."""
    if step is not None and not (isinstance(step, str) and step):
        raise InvalidRequest(f"`step` must be a string that is not empty, but is {step!r}")
    return pb.AppResolveRequest(request_id=os.urandom(16), id=id, step=step, reason=reason)


def add_repair(request: pb.AppRewindRequest, force: bool, result: object, confirm: Sequence[str], undone: Sequence[str]) -> None:
    """Adds the options that `fork` lacks."""
    request.force = force
    request.confirm.extend(_names("confirm", confirm))
    request.undone.extend(_names("undone", undone))
    if result is not ...:
        content_type, body = plain.encode_text(result)
        if content_type not in ("", codecs.JSON):
            raise InvalidRequest(f"`result` must be JSON, but is {content_type}")
        request.result = bytes(body).decode() or "null"
