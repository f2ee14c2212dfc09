"""A time keeps its zone in the plain encoding, and other programs still read ordinary JSON."""

import json
from dataclasses import dataclass
from datetime import datetime, time, timedelta, timezone, tzinfo
from typing import Any
from zoneinfo import ZoneInfo, available_timezones

import pydantic
import pytest

import rekindle
from rekindle import codecs, testing
from rekindle.codecs import plain

NEW_YORK = ZoneInfo("America/New_York")
EVE = datetime(2027, 3, 13, 9, tzinfo=NEW_YORK)
"""The clocks change in the next night."""
FIXED = EVE.astimezone(timezone(timedelta(hours=-5)))


@dataclass
class Visit:
    note: str
    fixed: datetime
    at: datetime
    photo: bytes | None = None


class Meeting(pydantic.BaseModel):
    note: str
    at: pydantic.AwareDatetime
    extra: Any = None


class Seasonal(tzinfo):
    def utcoffset(self, moment):
        return moment and timedelta(hours=1 + (4 <= moment.month <= 10))


def carried(value, annotation):
    return codecs.decode(*codecs.join(codecs.encode(value)), annotation)


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (EVE, datetime),
        (datetime(2027, 11, 7, 1, 30, tzinfo=NEW_YORK, fold=1), datetime),
        (datetime(2027, 3, 14, 2, 30, tzinfo=NEW_YORK), datetime),
        (time(9, tzinfo=NEW_YORK), time),
        ([EVE, FIXED, EVE.astimezone(ZoneInfo("America/Toronto"))], list[datetime]),
        ({EVE: [None, EVE]}, dict[datetime, list[datetime | None]]),
        ([Visit(EVE.isoformat(), FIXED, EVE)] * 3000, list[Visit]),
        (Visit("", FIXED, EVE, b"jpeg"), Visit),
        (Meeting(note=EVE.isoformat(), at=EVE), Meeting),
        ([Meeting(note="", at=EVE.astimezone(ZoneInfo(name))) for name in sorted(available_timezones())[:60]], list[Meeting]),
    ],
    ids=range(10),
)
def test_a_time_keeps_its_zone(value, annotation):
    assert repr(carried(value, annotation)) == repr(value)


def test_other_programs_and_old_digests_see_the_same_json():
    content_type, body = codecs.join(codecs.encode([{"at": EVE}] * 3000))
    assert content_type.startswith("application/json;")
    assert body == codecs.join(codecs.encode([{"at": FIXED}] * 3000))[1]
    assert codecs.decode(content_type, body) == json.loads(body)
    assert plain.encode_question({"at": EVE}) == plain.encode_question({"at": FIXED})


def test_an_untyped_field_of_a_model_stays_text():
    meeting = carried(Meeting(note="", at=EVE, extra=EVE), Meeting)
    assert (meeting.at.tzinfo, meeting.extra) == (NEW_YORK, EVE.isoformat())


@pytest.mark.parametrize("annotation", [Visit, Meeting])
def test_any_program_can_name_a_zone(annotation):
    text = "2027-03-13T14:00:00Z[America/New_York]"
    decoded = codecs.decode(codecs.JSON, json.dumps({"note": text, "fixed": text, "at": text}).encode(), annotation)
    assert (decoded.note, repr(decoded.at)) == (text, repr(EVE))


def test_a_zone_survives_a_place_without_a_content_type():
    content_type, body = plain.encode_text([EVE])
    assert content_type == codecs.JSON and codecs.decode(content_type, body, list[datetime])[0].tzinfo is NEW_YORK


def test_a_zone_that_cannot_be_restored_is_refused():
    with pytest.raises(rekindle.PayloadError, match="use `zoneinfo.ZoneInfo`"):
        carried(EVE.replace(tzinfo=Seasonal()), datetime)
    with pytest.raises(rekindle.PayloadError, match="Mars/Olympus"):
        codecs.decode(codecs.JSON, b'"2027-03-13T09:00:00Z[Mars/Olympus]"', datetime)


app = rekindle.App("zones")


def next_day(moment):
    return (moment + timedelta(days=1)).astimezone(NEW_YORK).hour


@app.workflow
async def echo(ctx, at: datetime) -> datetime:
    return at


@app.map()
def hours(at: datetime) -> int:
    return next_day(at)


@app.workflow
async def plan(ctx, at: datetime) -> list[int]:
    times = [at, await ctx.signal("move", datetime), await ctx.call(echo, at)]
    return [*map(next_day, times), *(await ctx.call(hours, [at])).results]


def test_nine_plus_a_day_is_nine_in_an_input_a_signal_a_child_and_a_map():
    assert testing.run(plan, EVE, signals=[("move", EVE)]) == [9, 9, 9, 9]
