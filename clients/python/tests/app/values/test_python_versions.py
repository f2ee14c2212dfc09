"""What differs between versions of Python. `make test-python-versions` runs these on the oldest and the newest."""

from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple, TypedDict

import pytest

from rekindle import codecs
from rekindle.codecs import exact
from rekindle.schemas import json_schema


@dataclass
class Order:
    item: str


class Pair(NamedTuple):
    item: str


class Row(TypedDict):
    item: str


@pytest.mark.parametrize("cls", [Order, Pair, Row])
def test_a_record_without_a_docstring_has_no_description(cls):
    assert json_schema(cls) == {"type": "object", "properties": {"item": {"type": "string"}}, "required": ["item"]}


def test_a_path_opens_whichever_version_recorded_it():
    content_type, body = codecs.join(exact.encode(Path("a/b")))
    assert b'"pathlib:PosixPath"' in body
    from_python_3_13 = b'\x00\x00\x003{"$rk":["call","pathlib._local:PosixPath",["a/b"]]}\x00\x00\x00\x00\x00\x00\x00\x00\x00'
    assert exact.decode(content_type, from_python_3_13) == Path("a/b")
