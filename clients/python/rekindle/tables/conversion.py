"""Converts the cells of a CSV file to the types of their columns."""

from __future__ import annotations

import json
import re
import reprlib
import unicodedata
from collections.abc import Callable, Iterator, Mapping
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from typing import Any, Literal, NamedTuple, TypeVar, get_args, get_origin

from . import cells, columns
from .columns import Column
from .layout import Layout, Options, Record, is_strict
from .matching import locate
from .output import unescape

T = TypeVar("T")

_NUMBERS, _DATES = (int, float, Decimal), (date, datetime)
_PLAIN_CELLS: dict[Any, tuple[str, Callable[[str], Any]]] = {
    str: (r"[!-&(-~](?:[ -~]*[!-~])?", str),
    int: (r"-?[0-9]{1,18}", int),
    float: (r"-?[0-9]+(?:\.(?![0-9]{3}$)[0-9]+)?", float),
    Decimal: (r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]{1,2})?", str),
    bool: ("true|false", "true".__eq__),
    date: (r"[1-9][0-9]{3}-(?:0[1-9]|1[0-2])-(?:0[1-9]|1[0-9]|2[0-8])", str),
}
"""By a column's first type: the cells that need no cleaning and have one reading, and a faster way to their value."""


class Row(NamedTuple):
    """Values that the row's annotation can decode or, with an error, the text of the cells."""

    line: int
    values: dict[str, Any]
    error: str | None = None


class _Ambiguous(Exception):
    """A cell has two readings, and the file does not show which one it means."""


class Table:
    """The rows of a file, for one annotation."""

    def __init__(self, options: Options, annotation: Any) -> None:
        declared = columns.of(annotation)
        self._options = options
        self.layout = Layout(options, declared)
        self._names = [self._text(name) for name in self.layout.header.cells]
        while not self._names[-1]:
            self._names.pop()
        types = columns.value_types(annotation)
        fields = declared or [Column(name, types, True) for name in self._names]
        self._columns = locate(self.layout, self._names, fields, dict(options.columns))
        self._shortcuts = [self._shortcut(column.types[0]) for _, column in self._columns]
        self._conventions: dict[object, set[str]] = {}
        self._assumes_point = False
        if not self.layout.count:
            self._check_empty()

    def __len__(self) -> int:
        return self.layout.count

    def __iter__(self) -> Iterator[Row]:
        for record in self.layout.rows():
            try:
                row = Row(record.line, self._values(record))
            except _Ambiguous as error:
                raise self.layout.error(record.line, str(error)) from None
            except ValueError as error:
                names = [*self._names, *(f"column {at + 1}" for at in range(len(self._names), len(record.cells)))]
                texts = dict(zip(names, record.cells, strict=False))
                row = Row(record.line, texts, str(self.layout.error(record.line, str(error))))
            yield row

    def _shortcut(self, cls: Any) -> tuple[Callable[[str], object], Callable[[str], Any]]:
        is_usual = (cls in _NUMBERS and self._options.decimal != ",") or (cls is date and not self._options.date_format)
        has_shortcut = is_usual or cls in (str, int, bool)
        pattern, convert = _PLAIN_CELLS[cls] if has_shortcut else ("(?!)", str)
        return re.compile(pattern).fullmatch, convert

    def _check_empty(self) -> None:
        line, problem = self.layout.header.line, "the file has a header but no rows"
        if self._options.allow_empty is None:
            remedy = "pass `allow_empty=False` to refuse such a file, or `allow_empty=True` to accept it"
            self.layout.warn_of_loss(line, f"{problem}, so a map replaces its output with an empty one: {remedy}")
        elif not self._options.allow_empty:
            raise self.layout.error(line, f"{problem}, and `allow_empty` is False")

    def _values(self, record: Record) -> dict[str, Any]:
        width = len(self._names)
        if len(record.cells) != width and (len(record.cells) < width or any(map(str.strip, record.cells[width:]))):
            raise ValueError(
                f"the row has {len(record.cells)} values, but the header in line {self.layout.header.line} has {width}; "
                "quote values that contain the delimiter, or pass `skip=` if that line is not the header"
            )
        values: dict[str, Any] = {}
        for (at, column), (is_plain, convert) in zip(self._columns, self._shortcuts):
            if is_plain(cell := record.cells[at]):
                values[column.name] = convert(cell)
            elif cell and (text := self._text(cell)):
                values[column.name] = self._value(text, column)
            elif type(None) in column.types:
                values[column.name] = None
            elif column.is_required and str in column.types:
                values[column.name] = ""
            elif column.is_required:
                raise ValueError(f"column `{column.name}` is empty")
        return values

    def _text(self, cell: str) -> str:
        return cell if self._options.verbatim else unescape(unicodedata.normalize("NFC", cell.strip().replace("\xa0", " ")))

    def _value(self, text: str, column: Column) -> Any:
        types = [cls for cls in column.types if cls is not type(None)]
        for cls in types:
            try:
                return text if cls is str else self._convert(text.strip(), cls)
            except (ValueError, KeyError):
                continue
        expected = " or ".join(cls.__name__ if isinstance(cls, type) else str(cls) for cls in types)
        remedy = "; write it as 2024-01-31, or pass `date_format=`" if types[0] in _DATES else ""
        raise ValueError(f"column `{column.name}`: expected {expected}, got {reprlib.repr(text)}{remedy}")

    def _convert(self, text: str, cls: Any) -> Any:
        """Returns a JSON value."""
        if cls in _NUMBERS:
            number = self._number(text)
            if cls is int and number != number.to_integral_value():
                raise ValueError
            return str(number) if cls is Decimal else cls(number)
        if cls is bool:
            return cells.TRUTH[text.lower()]
        if cls in _DATES:
            moment = self._moment(text)
            if cls is date and moment.time() != time():
                raise ValueError
            return (moment.date() if cls is date else moment).isoformat()
        if cls is time:
            return cells.clock(text).isoformat()
        origin = get_origin(cls) or cls
        if origin is Literal or (isinstance(origin, type) and issubclass(origin, Enum)):
            choices = [getattr(choice, "value", choice) for choice in get_args(cls) or cls]
            return next((choice for choice in choices if str(choice) == text), text)
        return json.loads(text) if origin in (list, dict, tuple, set) or columns.of(origin) else text

    def _number(self, text: str) -> Decimal:
        if text.isdecimal():
            return Decimal(text)
        readings = cells.numbers(text)
        if self._options.decimal:
            return readings[self._options.decimal]
        if (number := self._choose(readings, cells.numbers, _NUMBERS)) is not None:
            return number
        # Spreadsheets that write a decimal comma separate with semicolons.
        if self._conventions[_NUMBERS] or "." not in text or self.layout.delimiter == ";":
            raise _Ambiguous(_two_numbers(text))
        if not self._assumes_point:
            self._assume_point()
        return readings["."]

    def _assume_point(self) -> None:
        """Warns once that no number shows the decimal mark. Refuses the file if its integers contradict a point."""
        for line, column, text in self._cells(_NUMBERS):
            readings = cells.numbers(text)
            if "." not in text or len(set(readings.values())) < 2:
                continue
            is_fraction = readings["."] != readings["."].to_integral_value()
            has_integers = all(cls in (int, type(None)) for cls in column.types)
            if is_fraction and has_integers and self.layout.delimiter != ",":
                raise self.layout.error(line, f"column `{column.name}` holds integers, and {_two_numbers(text)}")
            # A locale that groups thousands with points does not separate cells with commas.
            may_be_grouped = has_integers or self.layout.delimiter != ","
            if not self._assumes_point or (may_be_grouped and is_strict()):
                warn = self.layout.warn_of_loss if may_be_grouped else self.layout.warn
                warn(line, f"no number shows the decimal mark, and {_two_numbers(text)}")
                self._assumes_point = True

    def _cells(self, types: tuple[type, ...]) -> Iterator[tuple[int, Column, str]]:
        """The line, column and text of each cell that may have one of these types."""
        places = [(at, column) for at, column in self._columns if any(cls in types for cls in column.types)]
        for line, texts in self.layout.rows():
            yield from ((line, column, self._text(texts[at]).strip()) for at, column in places if at < len(texts))

    def _moment(self, text: str) -> datetime:
        if self._options.date_format:
            return cells.formatted_moment(text, self._options.date_format)
        if (moment := self._choose(cells.moments(text), cells.moments, _DATES)) is None:
            raise _Ambiguous(f'{text!r} may begin with the day or the month: pass a `date_format` such as "%d/%m/%Y"')
        return moment

    def _choose(
        self, readings: dict[str, T], read: Callable[[str], Mapping[str, T]], types: tuple[type, ...]
    ) -> T | None:
        """Decides between two readings by the other cells of these types, if those all follow one convention."""
        if not readings:
            raise ValueError
        if len(set(readings.values())) == 1:
            return next(iter(readings.values()))
        if types not in self._conventions:
            texts = (text for _, _, text in self._cells(types))
            self._conventions[types] = {name for other in map(read, texts) if len(other) == 1 for name in other}
        conventions = self._conventions[types]
        return readings[min(conventions)] if len(conventions) == 1 else None


def _two_numbers(text: str) -> str:
    readings = cells.numbers(text)
    return f'{text!r} may be {readings["."]} or {readings[","]}: pass `decimal="."` or `decimal=","`'
