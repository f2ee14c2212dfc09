"""A file with programs, and their outcomes on one release. Later changes to the generator do not affect it."""

from __future__ import annotations

import json
import lzma
from dataclasses import asdict, dataclass
from pathlib import Path

from .. import programs
from .cases import Case
from .outcomes import Outcome

_FORMAT = 3
"""Increase it if the interpreters or `observe` make another outcome of the same program."""


class RecordingError(Exception):
    """A file cannot be used as a recording."""


@dataclass
class Recording:
    """`release` is the version that the binary reports."""

    release: str
    language: str
    runs: list[tuple[Case, Outcome]]

    def write(self, path: Path) -> None:
        """Writes compressed JSON."""
        path.write_bytes(lzma.compress(json.dumps({"format": _FORMAT, **asdict(self)}).encode()))

    @classmethod
    def read(cls, path: Path) -> Recording:
        """The inverse of `write`. Raises `RecordingError`."""
        try:
            data = json.loads(lzma.decompress(path.read_bytes()))
            if data["format"] != _FORMAT:
                raise ValueError(f"it has format {data['format']}, not {_FORMAT}")
            runs = [(Case(**case | {"program": programs.parse(case["program"])}), Outcome(**it)) for case, it in data["runs"]]
            return cls(data["release"], data["language"], runs)
        except (OSError, lzma.LZMAError, ValueError, KeyError, TypeError) as error:
            hint = "hint: write it with --record, using that release's binary and SDK"
            raise RecordingError(f"cannot read the recording {path}: {error}\n{hint}") from error
