"""Registered codecs, data frames and random generators."""

import array
from datetime import date
from decimal import Decimal

import numpy as np
import pandas as pd
import polars as pl
import pytest

import rekindle
from rekindle import codecs, testing
from rekindle.codecs import custom, exact


def through_exact(value):
    return exact.decode(*codecs.join(exact.encode(value)))


def through_plain(value):
    return codecs.decode(*codecs.join(codecs.encode(value)), type(value))


class Samples(array.array):
    pass


@pytest.fixture
def arrays(monkeypatch):
    monkeypatch.setattr(custom, "_registered", {})
    rekindle.register_codec(array.array, array.array.tolist, lambda items: array.array("i", items))
    yield
    for clear in custom.on_register:
        clear()


def test_a_registered_type_is_an_input_a_step_result_and_a_result(arrays):
    @rekindle.App("codecs").workflow
    async def twice(ctx, given: list[array.array]) -> array.array | None:
        return await ctx.step("twice", lambda: given[0] * 2, idempotent=True)

    assert testing.run(twice, [array.array("i", [7])], crash="everywhere") == array.array("i", [7, 7])


def test_mistakes_with_a_codec_are_named(arrays):
    with pytest.raises(rekindle.PayloadError, match=r"`\[0\]`: array rejects the value"):
        codecs.decode(codecs.JSON, b'[["x"]]', list[array.array])
    with pytest.raises(rekindle.PayloadError, match="does not restore `Samples`"):
        exact.encode(Samples("i"))
    with pytest.raises(rekindle.UsageError, match="built-in type"):
        rekindle.register_codec(dict, list, dict)
    recorded = codecs.join(exact.encode(array.array("i")))
    custom._registered.clear()
    with pytest.raises(rekindle.PayloadError, match="needs the codec of `array:array`"):
        exact.decode(*recorded)


def test_the_first_run_stops_if_a_step_changed_a_registered_value(arrays):
    @rekindle.App("codecs").workflow
    async def grow(ctx, given: array.array):
        await ctx.step("append", given.append, 1)

    with pytest.raises(testing.Nondeterminism, match="step `append` changed an object that it was given"):
        testing.run(grow, [], replay=False)


MOMENTS = pd.to_datetime(["2026-10-25T00:30:00.000000001Z", "2026-10-25T01:30Z", None], format="ISO8601")
TABLE = pd.DataFrame(
    {
        "small": np.array([1, 2, 3], "int8"),
        "float": [0.1 + 0.2, np.inf, np.nan],
        "text": ["007", "", None],
        "string": pd.array(["a", None, "c"], "string"),
        "nullable": pd.array([2**60 + 1, None, 3], "Int64"),
        "flag": pd.array([True, None, False], "boolean"),
        "grade": pd.Categorical(["b", None, "a"], ["c", "b", "a"], ordered=True),
        "naive": MOMENTS.tz_convert(None),
        "aware": MOMENTS.tz_convert("Europe/Berlin"),
        "took": MOMENTS - MOMENTS[0],
        "month": pd.PeriodIndex(["2026-01", None, "2026-03"], freq="M"),
        "lists": [[1], [2], None],
    }
)
FRAMES = [
    TABLE,
    TABLE.iloc[:0],
    TABLE.iloc[[2, 0, 0], [0, 0, 2]],
    TABLE.set_index("aware"),
    TABLE.set_index(["text", "small"]),
    pd.DataFrame({"bin": pd.cut([1, 5], 2)}, pd.date_range("2026-01-01", periods=2, freq="MS")),
    TABLE.groupby("text")[["small"]].agg(["min", "max"]),
    pd.DataFrame({"bin": pd.cut([1, 5, 99], [0, 2, 9])}),
    *(TABLE.pivot_table("small", "string", name, observed=True) for name in ("text", "grade", "month", "aware")),
]
RECORDED_FRAMES = [
    pd.DataFrame(),
    pd.DataFrame({"mixed": [Decimal("1.10"), date(2026, 1, 2), pd.NA, pd.NaT, MOMENTS[0]]}),
    TABLE.astype({"text": object}),
]


@pytest.mark.parametrize("frame", FRAMES + RECORDED_FRAMES)
def test_a_recorded_frame_is_identical(frame):
    pd.testing.assert_frame_equal(through_exact(frame), frame, check_exact=True, check_index_type=True)


@pytest.mark.parametrize("frame", FRAMES)
def test_a_frame_in_a_message_keeps_its_dtypes_and_index(frame):
    pd.testing.assert_frame_equal(through_plain(frame), frame, check_exact=True)


@pytest.mark.parametrize("through", [through_exact, through_plain])
def test_series_and_polars_frames(through):
    for series in (TABLE["aware"], pd.Series({"a": 1})):
        pd.testing.assert_series_equal(through(series), series)
    frame = pl.DataFrame({"day": [date(2026, 1, 2), None], "tags": [["a"], []]})
    assert through(frame).equals(frame) and through(frame["day"]).equals(frame["day"], check_names=True)


@pytest.mark.parametrize("through", [through_exact, through_plain])
@pytest.mark.parametrize("bits", [np.random.PCG64, np.random.MT19937, np.random.Philox, np.random.SFC64])
def test_a_generator_continues_with_the_same_numbers(through, bits):
    def draw(generator, legacy):
        return generator.random(dtype="float32"), generator.spawn(1)[0].random(), legacy.normal()

    generators = np.random.Generator(bits(7)), np.random.RandomState(bits(7))
    draw(*generators)
    assert draw(*map(through, generators)) == draw(*generators)


def test_a_replay_repeats_what_a_step_did_to_a_frame_and_a_generator():
    def add_noise(frame, generator):
        frame["noise"] = generator.random()

    @rekindle.App("codecs").workflow
    async def noisy(ctx, frame: pd.DataFrame):
        generator = np.random.default_rng(1)
        await ctx.step("noise", add_noise, frame, generator, idempotent=True)
        return [frame["noise"][0], generator.random()]

    assert testing.run(noisy, [{"a": 1}], crash="everywhere") == np.random.default_rng(1).random(2).tolist()


@pytest.mark.parametrize("cls", [pd.DataFrame, pl.DataFrame])
def test_a_map_takes_and_returns_frames(cls):
    @rekindle.App("codecs").map(items=cls, batch=2, workers=1)
    def double(frame: cls):
        return frame * 2

    assert testing.run(double, {"a": [1, 2, 3]}).results == [{"a": 2}, {"a": 4}, {"a": 6}]
