"""Seeded properties of the SDK's own parsers: what a standard writer produces is read back, or refused."""

import csv
import random
import time
from datetime import datetime, timezone
from email.utils import format_datetime
from pathlib import Path
from typing import NamedTuple

import pytest

import rekindle
from rekindle.durations import seconds

SEEDS = range(50)


class Row(NamedTuple):
    name: str
    note: str
    size: int


def test_a_duration_is_the_sum_of_its_parts() -> None:
    units = {"ms": 0.001, "Seconds": 1, "min": 60, "H": 3600, "days": 86400}
    for seed in SEEDS:
        draw = random.Random(seed)
        parts = [(draw.randrange(10_000) / 4, unit) for unit in draw.sample(sorted(units), draw.randint(1, 3))]
        gap = draw.choice(["", " "])
        text = gap.join(f"{count}{gap}{unit}" for count, unit in parts)
        assert seconds(text) == pytest.approx(sum(count * units[unit] for count, unit in parts)), seed
        with pytest.raises(ValueError, match="not a duration"):
            seconds(text + draw.choice([" 5", ",", " 5M", " ago"]))


def test_every_spelling_of_a_time_gives_the_same_retry_delay() -> None:
    for seed in SEEDS:
        end = int(time.time()) + random.Random(seed).randrange(86_400, 10**8)
        date = datetime.fromtimestamp(end, timezone.utc)
        for header in (str(end), format_datetime(date, usegmt=True), date.ctime()):
            before = time.time()
            delay = rekindle.RetryAfter(header).retry_after
            assert end - time.time() - 0.01 <= delay <= end - before + 0.01, (seed, header)


@pytest.mark.parametrize("delimiter", ",;\t|")
def test_a_table_is_read_as_it_was_written(tmp_path: Path, delimiter: str) -> None:
    path = tmp_path / "rows.csv"
    for seed in SEEDS:
        draw = random.Random(seed)
        texts = ["a" + "".join(draw.choices('é,;\t|"\n b', k=draw.randrange(6))) + "z" for _ in range(8)]
        rows = [Row(name, note, draw.randrange(1000)) for name, note in zip(texts[:4], texts[4:])]
        with path.open("w", encoding=draw.choice(["utf-8", "utf-8-sig", "utf-16"]), newline="") as file:
            writer = csv.writer(file, delimiter=delimiter, lineterminator=draw.choice(["\n", "\r\n"]))
            writer.writerows([Row._fields, *rows])
        assert list(rekindle.read_csv(path, Row, quotes=True)) == rows, seed
        try:
            assert list(rekindle.read_csv(path, Row)) == rows, seed
        except rekindle.CsvError as refusal:
            assert delimiter in "\t|" and "quotes=" in str(refusal), seed
