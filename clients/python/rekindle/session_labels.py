"""Checks the type, size and number of the labels (key-value tags) that a role gives its session or a child."""

from __future__ import annotations

from collections.abc import Mapping

from .errors import UsageError, printable

_LABELS = 32
_LABEL_BYTES = 256


def check_label(key: object, value: object) -> tuple[str, str]:
    """Returns the name and the text of a valid label, or raises `UsageError`."""
    if value is None:
        raise UsageError(f"the label `{key}` has the value None: give it a text, or leave it out")
    text = printable(str(value))
    if not isinstance(key, str) or max(len(printable(key).encode()), len(text.encode())) > _LABEL_BYTES:
        raise UsageError(f"a label's key must be a string, and it and the value at most {_LABEL_BYTES} bytes each")
    return printable(key), text


def check_labels(labels: Mapping[str, object] | None) -> dict[str, str]:
    """Returns valid labels as text, or raises `UsageError`."""
    if labels is None:
        return {}
    if not isinstance(labels, Mapping):
        raise UsageError(f'`labels` must map names to values, such as {{"tenant": "ada"}}, but is {labels!r}')
    if len(labels) > _LABELS:
        raise UsageError(f"a session has at most {_LABELS} labels, but `labels` has {len(labels)}")
    return dict(check_label(key, value) for key, value in labels.items())
