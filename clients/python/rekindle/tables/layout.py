"""Finds the encoding, delimiter, header and data rows of a CSV file."""

from __future__ import annotations

import contextlib
import csv
import json
import logging
import re
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice, takewhile
from typing import Any, NamedTuple

from ..codecs import MESSAGE_BYTES
from ..errors import CsvError
from ..text import detect_encoding
from ..worker.replay.scope import current_run
from ..worker.steps import current_attempt
from .cells import bare_key, column_key
from .columns import Column

_DELIMITERS = ",;\t|"
_UNQUOTED_DELIMITERS = "\t|"
"""Databases and shell tools write these without any quoting."""
_HEADER_SEARCH_ROWS = 50
_MARKED_ENCODINGS = ("utf-8-sig", "utf-16", "utf-32")
_WORKBOOKS = (b"PK\x03\x04", b"\xd0\xcf\x11\xe0")
_UNDECODED = re.compile("[\udc80-\udcff]")
_QUOTE_CHOICE = "pass `quotes=False` to read quotes as text, or `quotes=True` if they enclose values"
_FOOTER = re.compile(r"((grand |sub)?totals?|sum):?|```", re.IGNORECASE)


@dataclass(frozen=True)
class Options:
    """The arguments of `read_csv`."""

    path: str
    delimiter: str | None
    encoding: str | None
    decimal: str | None
    date_format: str | None
    skip: int
    footer: int | None
    verbatim: bool
    header: int | None = None
    columns: tuple[tuple[str, str | None], ...] = ()
    allow_empty: bool | None = None


@dataclass(frozen=True)
class OptionsWithQuotes(Options):
    """A class of its own, so that a file without `quotes=` keeps the signature with which waiting sessions have passed it to a step."""

    quotes: bool = True


class Record(NamedTuple):
    """A row that is not empty."""

    line: int
    cells: list[str]

    @property
    def width(self) -> int:
        """Without the empty cells at the end."""
        return max(at for at, cell in enumerate(self.cells, 1) if cell.strip())

    def is_header_for(self, rows: list[Record]) -> bool:
        """Whether it has the number of columns that one of the rows needs."""
        return any(row.width <= self.width <= len(row.cells) for row in rows)


def is_strict() -> bool:
    """A role and its steps refuse a reading that may lose data."""
    attempt = current_attempt.get()
    run = current_run.get() if attempt is None else attempt.call.run
    return run is not None and run.rules.refuses_lossy_tables


class Layout:
    """Reads the whole file once, so that a damaged one fails before any row is processed."""

    def __init__(self, options: Options, columns: list[Column] | None) -> None:
        self._options = options
        self._quotes = options.quotes if isinstance(options, OptionsWithQuotes) else None
        self._encoding = self._find_encoding()
        csv.field_size_limit(max(csv.field_size_limit(), MESSAGE_BYTES))
        self._skip = options.header - 1 if options.header else options.skip
        self._refuse_json()
        self.delimiter, self.header = self._find_header(columns)
        if not columns and not options.header:
            self._skip_comments()
            self._check_first_line()
        self.count = self._count_rows()

    def rows(self) -> Iterator[Record]:
        """The rows between the header and the footer."""
        return islice(self._after_header(), self.count)

    def error(self, line: int, problem: str) -> CsvError:
        """An error that names the file and the line."""
        return CsvError(f"{self._options.path}, line {line}: {problem}")

    def warn(self, line: int, ambiguity: str) -> None:
        """In a role, the warning goes to the session's log."""
        logging.getLogger("rekindle").warning("%s", self.error(line, ambiguity))

    def warn_of_loss(self, line: int, problem: str) -> None:
        """Like `warn`, for a reading that may lose data."""
        if is_strict():
            raise self.error(line, problem)
        self.warn(line, problem)

    def _find_encoding(self) -> str:
        path = self._options.path
        try:
            with open(path, "rb") as file:
                start = file.read(4)
        except (FileNotFoundError, IsADirectoryError) as error:
            raise CsvError(f"cannot read {path}: {error.strerror}") from None
        if start.startswith(_WORKBOOKS):
            raise CsvError(f"{path} is a workbook or an archive: save it as CSV")
        encoding = detect_encoding(start)
        return encoding if encoding in _MARKED_ENCODINGS else self._options.encoding or encoding

    def _refuse_json(self) -> None:
        with contextlib.suppress(json.JSONDecodeError, RecursionError):
            if isinstance(json.loads(next(self._lines(), "")), dict):
                raise self.error(1, "it is a JSON object, so this is no CSV file: read each line with `json.loads`")

    def _lines(self) -> Iterator[str]:
        number = 0
        with open(self._options.path, encoding=self._encoding, errors="surrogateescape", newline="") as file:
            try:
                for number, line in enumerate(file, 1):
                    if not line.isascii() and _UNDECODED.search(line):
                        raise UnicodeError
                    is_hint = number == 1 and re.match(r'"?sep=\W+$', line, re.IGNORECASE)
                    yield "\n" if is_hint or number <= self._skip else line
            except UnicodeError:
                remedy = 'save the file as UTF-8, or pass its encoding, such as `encoding="cp1252"`'
                raise self.error(max(number, 1), f"the text is not {self._encoding}: {remedy}") from None

    def _records(self, delimiter: str, is_strict: bool) -> Iterator[Record]:
        trims = not self._options.verbatim
        may_be_text = is_strict and self._quotes is None and delimiter in _UNQUOTED_DELIMITERS
        lines: list[str] = []

        def remember() -> Iterator[str]:
            for text in self._lines():
                lines.append(text)
                yield text

        options: dict[str, Any] = {"quoting": csv.QUOTE_NONE} if self._quotes is False else {}
        reader = csv.reader(remember(), delimiter=delimiter, skipinitialspace=trims, strict=is_strict, **options)
        line = 1
        try:
            for cells in reader:
                if may_be_text and self._has_other_reading(lines, cells):
                    raise self.error(line, f"a quote joins several rows or columns, but may be text: {_QUOTE_CHOICE}")
                if any(map(str.strip, cells)):
                    yield Record(line, cells)
                line = reader.line_num + 1
                lines.clear()
        except csv.Error as error:
            remedy = "close each quote, and double the quotes inside a value; pass `quotes=False` if they are plain text"
            raise self.error(line, f"{error}; {remedy}") from None

    def _has_other_reading(self, lines: list[str], cells: list[str]) -> bool:
        """Whether the lines of one record would be other whole rows if their quotes were text."""
        width = len(self.header.cells)
        is_joined = len(lines) > 1 or 0 < len(cells) <= lines[0].count(self.delimiter)
        return is_joined and all(text.count(self.delimiter) + 1 == width for text in lines if text.strip())

    def _sample(self, delimiter: str) -> list[Record]:
        return list(islice(self._records(delimiter, is_strict=False), _HEADER_SEARCH_ROWS))

    def _find_header(self, columns: list[Column] | None) -> tuple[str, Record]:
        """The first row with the most of the columns. Without columns, the first row, split most consistently."""
        headers = dict(self._options.columns)
        names = [headers.get(column.name) or column.name for column in columns or ()]
        candidates = []
        for delimiter in self._options.delimiter or _DELIMITERS:
            sample = self._sample(delimiter)
            for record in sample if columns and not self._options.header else sample[:1]:
                width = len(record.cells)
                found = [len({*map(key, names)} & {*map(key, record.cells)}) for key in (column_key, bare_key)]
                alike = sum(len(other.cells) == width for other in sample)
                candidates.append(((found, width > 1, -record.line, alike, width), delimiter, record))
        if not candidates:
            raise CsvError(f"{self._options.path} is empty: it needs at least a header")
        _, delimiter, header = max(candidates, key=lambda candidate: candidate[0])
        return delimiter, header

    def _skip_comments(self) -> None:
        """Moves the header below the `#` lines on top. One of those may be the header, if it fits the rows."""
        if not self.header.cells[0].startswith("#"):
            return
        top = list(takewhile(lambda line: line.lstrip('" ').startswith("#") or not line.strip(), self._lines()))
        self._skip = len(top)
        if not all(map(self._sample, self._options.delimiter or _DELIMITERS)):
            self._skip = self._options.skip
            return
        delimiter, header = self._find_header(None)
        rows = self._sample(delimiter)
        self._skip = self._options.skip
        comments = list(takewhile(lambda record: record.line <= len(top), self._records(delimiter, is_strict=False)))
        if not comments or comments[0].is_header_for(rows):
            if self.header.cells[0].strip() != "#":
                self.warn_of_loss(self.header.line, f"it may be the header or a comment: {_choice(self.header, header)}")
        elif comments[-1].is_header_for(rows):
            raise self.error(comments[-1].line, f"it may be the header or a comment: {_choice(comments[-1], header)}")
        else:
            self.delimiter, self.header, self._skip = delimiter, header, len(top)

    def _check_first_line(self) -> None:
        """A title makes a table look like one column."""
        if self.header.width > 1 or self._options.delimiter:
            return
        for delimiter in _DELIMITERS.replace(self.delimiter, ""):
            sample = self._sample(delimiter)
            split = [record for record in sample if record.width > 1]
            if 2 * len(split) > len(sample):
                problem = f"it may be the header of one column, or a title above {split[0].width} columns"
                return self.warn_of_loss(self.header.line, f"{problem}: {_choice(self.header, split[0])}")

    def _after_header(self) -> Iterator[Record]:
        return (record for record in self._records(self.delimiter, is_strict=True) if record.line > self.header.line)

    def _check_row(self, row: Record) -> Record:
        is_repeated = row.cells[1:] == self.header.cells[1:] and row.cells[0].strip('\ufeff"') == self.header.cells[0]
        if is_repeated and self.header.width > 1 and not self._options.footer:
            self.warn_of_loss(row.line, "it repeats the header, as in files that were joined: delete that line")
        return row

    def _count_rows(self) -> int:
        for count, last in deque(enumerate(map(self._check_row, self._after_header()), 1), maxlen=1):
            label = next(filter(None, map(str.strip, last.cells)))
            if self._options.footer is None and _FOOTER.fullmatch(label):
                remedy = "pass `footer=1` to skip it, or `footer=0` to read it"
                raise self.error(last.line, f"the last row begins with {label!r}, and may not be data: {remedy}")
            return max(0, count - (self._options.footer or 0))
        return 0


def _choice(first: Record, second: Record) -> str:
    return f"pass the header's line, `header={first.line}` or `header={second.line}`"
