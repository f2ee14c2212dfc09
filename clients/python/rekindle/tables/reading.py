"""Implements `rekindle.read_csv`, which reads the rows of a CSV file one at a time and converts their cells."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, Generic, Literal, TypeVar

from ..codecs import annotated
from ..errors import CsvError, PayloadError, UsageError
from .conversion import Table
from .layout import Options, OptionsWithQuotes

T = TypeVar("T")


@dataclass(frozen=True)
class CsvFile(Generic[T]):
    """The rows of a CSV file. Each iteration reads the file again, one row at a time."""

    options: Options
    type: Any

    def __iter__(self) -> Iterator[T]:
        table = Table(self.options, self.type)
        for row in table:
            if row.error:
                raise CsvError(row.error)
            try:
                value = annotated.convert(row.values, self.type or Any)
            except PayloadError as error:
                raise table.layout.error(row.line, str(error)) from None
            yield value


def read_csv(
    path: str | os.PathLike[str],
    type: type[T] | None = None,
    *,
    delimiter: str | None = None,
    encoding: str | None = None,
    decimal: Literal[".", ","] | None = None,
    date_format: str | None = None,
    skip: int = 0,
    footer: int | None = None,
    verbatim: bool = False,
    header: int | None = None,
    columns: Mapping[str, str | None] | None = None,
    allow_empty: bool | None = None,
    quotes: bool | None = None,
) -> CsvFile[T | Any]:
    """Reads a CSV file with a header, as spreadsheets save it. Iterate over the result, or give it to `App.map`.

    If the file has a second plausible reading, the logger `rekindle` warns, and names the option that settles it. In a role or a
    step, a doubt about the header's line or the decimal mark is an error instead.

    Args:
        path: The file.
        type: A dataclass, pydantic model, `TypedDict` or named tuple, whose annotations convert the cells. Default: in
            a map, the type of the function's items; otherwise a dict of strings.
        delimiter: Default: a comma, semicolon, tab or `|`, whichever fits the header.
        encoding: Of a file without a byte order mark. Default: UTF-8.
        decimal: The decimal mark. Default: the one that the file's numbers show.
        date_format: As for `strptime`. Default: the usual formats, with the order that the file's dates show.
        skip: Lines to ignore at the start. With a type, the header is also found below a title.
        footer: Rows to ignore at the end. Default: none, but a last row that begins with "Total" is an error.
        verbatim: Keeps surrounding and no-break spaces, decomposed accents, and the apostrophe before a formula.
        header: The number of the header's line, from 1. Default: the first row below any `#` comments.
        columns: The header of each field that the file names differently, or None for a field that keeps its default.
        allow_empty: Whether a file may have no rows. Default: not in a role or its steps; elsewhere it may, with a warning.
        quotes: Whether double quotes enclose values. Default: they do, but in a file with tabs or `|` it is an error if
            they join what could be whole rows.

    Raises:
        CsvError: During iteration, the file is missing, damaged or ambiguous, or a row does not fit. In a map, such a
            row becomes a dead letter.
    """
    if delimiter is not None and len(delimiter) != 1:
        raise UsageError(f"`delimiter` must be one character, but is {delimiter!r}")
    if decimal not in (None, ".", ","):
        raise UsageError(f'`decimal` must be "." or ",", but is {decimal!r}')
    if min(skip, footer or 0) < 0:
        raise UsageError("`skip` and `footer` must not be negative")
    if not isinstance(columns, Mapping | None) or not all(isinstance(it, str | None) for it in (columns or {}).values()):
        raise UsageError(f'`columns` must map fields to headers, such as {{"price": "Price (EUR)"}}, but is {columns!r}')
    if header is not None and header <= skip:
        raise UsageError(f"`header` counts all lines from 1, so it must be at least {skip + 1}, but is {header}")
    choices = header, tuple((columns or {}).items()), allow_empty
    options = Options(os.path.expanduser(path), delimiter, encoding, decimal, date_format, skip, footer, verbatim, *choices)
    return CsvFile(options if quotes is None else OptionsWithQuotes(**vars(options), quotes=quotes), type)
