"""The check for renumbered enums accepts the members that no payload or name identifies."""

import dataclasses
import enum
import re

import pytest

import rekindle
from rekindle import codecs, testing
from rekindle.codecs import enums, exact


class State(str, enum.Enum):
    PAID = "paid"
    UNKNOWN = "unknown"

    @classmethod
    def _missing_(cls, value):
        member = str.__new__(cls, value)
        member._name_, member._value_ = "UNKNOWN", value
        return member


class Separator(enum.Enum):
    COMMA = re.compile(",")


@dataclasses.dataclass
class Job:
    separator: Separator = Separator.COMMA


def test_a_value_that_the_enum_does_not_list_is_recorded():
    assert exact.decode(*codecs.join(exact.encode(State("disputed")))).value == "disputed"


def test_such_a_value_is_read_from_a_record_with_a_name():
    enums.check(State("disputed"), ["UNKNOWN"])
    with pytest.raises(rekindle.PayloadError):
        enums.check(State("disputed"), ["PAID"])


def test_a_default_may_have_a_value_without_json():
    app = rekindle.App("split")

    @app.workflow
    async def split(ctx, job: Job):
        return job.separator.value.split("a,b")

    assert testing.run(split, {}) == ["a", "b"]
