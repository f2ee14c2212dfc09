"""Finds the column of each field in a CSV file's header."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from .cells import bare_key, column_key
from .columns import Column
from .layout import Layout

_SHOWN_CHARACTERS = 500


def locate(
    layout: Layout, names: list[str], fields: list[Column], headers: Mapping[str, str | None]
) -> list[tuple[int, Column]]:
    """Returns the fields that the header's `names` fill, each after its position. `headers` is the option `columns`."""
    line = layout.header.line
    if unknown := headers.keys() - {field.name for field in fields}:
        raise layout.error(line, f"`columns` names `{min(map(str, unknown))}`, which is not a field of the rows")
    wanted = {field.name: header for field in fields if (header := headers.get(field.name, field.name)) is not None}
    places: dict[str, int] = {}

    def match(key: Callable[[str], str], candidates: dict[int, str]) -> None:
        keys = {at: key(name) for at, name in candidates.items()}
        for field, header in wanted.items():
            own = key(header)
            found = [at for at, other in keys.items() if other == own and field not in places]
            if len(found) == 1:
                places[field] = found[0]
            elif found and key is not bare_key:
                remedy = "rename them, or pass `skip=` if this line is not the header"
                raise layout.error(line, f"{len(found)} columns are named {header!r}: {remedy}")

    def unused() -> dict[int, str]:
        return {at: name for at, name in enumerate(names) if name and at not in places.values()}

    match(str, dict(enumerate(names)))
    match(column_key, dict(enumerate(names)))
    unmatched = [field for field in wanted if field not in places]
    match(bare_key, unused())

    absent = [field for field in fields if field.name not in places]
    missing = [field for field in absent if field.is_required or headers.get(field.name)]
    if missing or not places:
        listed = ", ".join(f"`{wanted.get(field.name, field.name)}`" for field in missing or fields)
        problem = f"the header has no column {listed}; it has {str(names)[:_SHOWN_CHARACTERS]}"
        raise layout.error(line, f"{problem}; `columns=` maps a field to another header")
    for name in unmatched:
        if name in places:
            remedy = f"pass `columns={ {name: names[places[name]]} }` to confirm that, or None there to ignore it"
            layout.warn(line, f"`{name}` is read from the column {names[places[name]]!r}: {remedy}")
        elif ignored := list(unused().values()):
            problem = f"`{name}` has no column and keeps its default, while {str(ignored)[:_SHOWN_CHARACTERS]} is ignored"
            layout.warn(line, f"{problem}: pass `columns={ {name: None} }` to confirm that, or name its header there")
    return [(places[field.name], field) for field in fields if field.name in places]
