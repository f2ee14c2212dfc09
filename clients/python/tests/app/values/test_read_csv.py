"""`rekindle.read_csv` on files as people and spreadsheets save them."""

import enum
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from typing import NamedTuple, TypedDict

import pydantic
import pytest

import rekindle


@dataclass
class Order:
    order_id: str
    amount: Decimal
    day: date | None = None


CLEAN = "order_id,amount,day\n007,1234,2026-01-02\nZoë,-0.5,2026-03-25\n"
ORDERS = [Order("007", Decimal(1234), date(2026, 1, 2)), Order("Zoë", Decimal("-0.5"), date(2026, 3, 25))]


@pytest.fixture
def read(tmp_path):
    def read(content, type=Order, **options):
        (tmp_path / "in.csv").write_bytes(content.encode() if isinstance(content, str) else content)
        return list(rekindle.read_csv(tmp_path / "in.csv", type, **options))

    return read


@pytest.mark.parametrize(
    "content",
    [
        CLEAN.replace("\n", "\r\n").encode("utf-8-sig"),
        CLEAN.replace(",", "\t").encode("utf-16"),
        CLEAN.replace("\n", ",\r,,,\r"),
        CLEAN.replace(",", " , ").replace("ë", "e\u0308"),
        "# Orders\n# exported on 2 May, at noon\n\n" + CLEAN.replace(",", "\t"),
        "# Orders,,\n" + CLEAN,
        "sep=;\n" + CLEAN.replace(",", ";"),
    ],
)
def test_the_form_of_the_file_does_not_matter(read, content, caplog):
    assert read(content) == ORDERS
    assert read(content, None)[1] == {"order_id": "Zoë", "amount": "-0.5", "day": "2026-03-25"}
    assert not caplog.messages


@pytest.mark.parametrize(
    "content",
    [
        "Orders, 2026\n\nOrder ID;Amount;Day\n007;1.234;02/01/2026\nZoë;0,5-;25/03/2026",
        'day,note,amount,order_id\n1/2/2026,"a\nb","1,234",007\n3/25/2026,,(0.5),Zoë',
    ],
)
def test_other_cells_decide_what_an_ambiguous_one_means(read, content):
    assert read(content) == ORDERS


@pytest.mark.parametrize(
    ("content", "message", "remedy"),
    [
        ("order_id;amount;day\n007;1.234;2.1.2026", "line 2: '1.234' may be 1.234 or 1234", {"decimal": ","}),
        ("order_id,amount,day\n007,1234,2/1/2026", "line 2: .* day or the month", {"date_format": "%d/%m/%Y"}),
        (CLEAN.encode("cp1252"), "line 3: the text is not utf-8", {"encoding": "cp1252"}),
        (CLEAN + "Total,1233.5,", "line 4: the last row begins with 'Total'", {"footer": 1}),
    ],
)
def test_nothing_is_guessed(read, content, message, remedy):
    with pytest.raises(rekindle.CsvError, match=f"{message}.*{next(iter(remedy))}"):
        read(content)
    assert read(content, **remedy) in (ORDERS, ORDERS[:1])


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("", "is empty"),
        (b"PK\x03\x04", "save it as CSV"),
        ("order_id,price\n", "line 1: the header has no column `amount`"),
        ("order_id,amount,amount\n", "2 columns are named 'amount'"),
        ('order_id,amount\n"a,1\nb,2\n', "line 2: .*close each quote"),
        ("order_id,amount\na,1,5\n", "line 2: the row has 3 values"),
        ("order_id,amount\na,\n", "column `amount` is empty"),
        ("order_id,amount\na,NaN\n", "column `amount`: expected Decimal, got 'NaN'"),
    ],
)
def test_a_damaged_file_names_the_cause(read, content, message):
    with pytest.raises(rekindle.CsvError, match=message):
        read(content)


class Level(enum.Enum):
    HIGH = 2


class Model(pydantic.BaseModel):
    count: int = pydantic.Field(alias="n")
    level: Level
    note: str = "none"


class Pair(NamedTuple):
    paid: bool
    note: int | None


class Moment(TypedDict):
    at: datetime


def test_each_kind_of_record_converts_its_cells(read):
    content = "n,level,note,paid,at\n12.0,2,,FALSE,1/31/2026 2:30 PM\n"
    assert read(content, Model) == [Model(n=12, level=Level.HIGH)]
    assert read(content, Pair) == [(False, None)]
    assert read(content, Moment) == [{"at": datetime(2026, 1, 31, 14, 30)}]
    assert read("a\n1.234\n", dict[str, float]) == [{"a": 1.234}]
    assert read("a\n '=x \n", None, verbatim=True) == [{"a": " '=x "}]


class Sale(NamedTuple):
    units: int
    discount: float = 0


@pytest.mark.parametrize(
    ("content", "type", "rows", "confirmation", "alternative", "other_rows"),
    [
        ("units\tdiscount\n1\t1.200\n2\t1.300", Sale, [(1, 1.2), (2, 1.3)], {"decimal": "."}, ",", [(1, 1200), (2, 1300)]),
        ("units\tdiscount\n12.000\t1", Sale, [(12, 1)], {"decimal": "."}, ",", [(12000, 1)]),
        ("Units,Discount (%)\n1,5", Sale, [(1, 5)], {"columns": {"discount": "Discount (%)"}}, {"discount": None}, [(1, 0)]),
        ("units,Rabatt\n1,5", Sale, [(1, 0)], {"columns": {"discount": None}}, {"discount": "Rabatt"}, [(1, 5)]),
        ("#a\nb\nc", None, [{"#a": "b"}, {"#a": "c"}], {"header": 1}, 2, [{"b": "c"}]),
        ("Sales\na;b\n1;2", None, [{"Sales": "a;b"}, {"Sales": "1;2"}], {"header": 1}, 2, [{"a": "1", "b": "2"}]),
    ],
)
def test_a_plausible_reading_warns_once_until_an_option_settles_it(
    read, caplog, content, type, rows, confirmation, alternative, other_rows
):
    [option] = confirmation
    assert read(content, type) == rows
    [warning] = caplog.messages
    assert f"`{option}=" in warning and "in.csv, line " in warning
    assert read(content, type, **confirmation) == rows
    assert read(content, type, **{option: alternative}) == other_rows
    assert caplog.messages == [warning]


app = rekindle.App("tables")


@app.workflow
async def count_rows(ctx, job: tuple[str, bool]) -> int:
    path, is_typed = job
    return await ctx.step("count", lambda: len(list(rekindle.read_csv(path, Sale if is_typed else None))))


@pytest.mark.parametrize(
    ("content", "is_typed", "option"),
    [("units\tdiscount\n1\t1.200", True, "decimal"), ("#a\nb\nc", False, "header"), ("Sales\na;b\n1;2", False, "header")],
)
def test_a_step_refuses_a_doubtful_header_or_decimal_mark(tmp_path, content, is_typed, option):
    (tmp_path / "in.csv").write_text(content)
    with pytest.raises(rekindle.RekindleError, match=f"in.csv, line .*`{option}="):
        rekindle.testing.run(count_rows, (str(tmp_path / "in.csv"), is_typed))


@pytest.mark.parametrize("part", ["a,b\n1,2\n", "\ufeffa,b\r\n1,2\r\n", '\ufeff"a","b"\n1,2\n'])
def test_a_step_refuses_files_that_were_joined(tmp_path, part):
    (tmp_path / "in.csv").write_bytes(2 * part.encode())
    with pytest.raises(rekindle.RekindleError, match="in.csv, line 3: it repeats the header"):
        rekindle.testing.run(count_rows, (str(tmp_path / "in.csv"), False))


def test_a_footer_may_repeat_the_header(read, caplog):
    assert read("a,b\n1,2\na,b\n", None, footer=1) == [{"a": "1", "b": "2"}]
    assert not caplog.messages


@pytest.mark.parametrize(
    ("content", "type", "options", "message"),
    [
        ("units\tdiscount\n12.000\t1\n1.200\t1", Sale, {}, "line 3: column `units` holds integers.*`decimal="),
        ("# Sales\n# a,b\n1,2", None, {}, "line 2: .*`header=2` or `header=3`"),
        ("units\n1", Sale, {"columns": {"discount": "Rabatt"}}, "no column `Rabatt`"),
        ("units\n1", Sale, {"columns": {"rebate": None}}, "`rebate`, which is not a field"),
    ],
)
def test_a_file_without_a_plausible_reading_is_refused(read, content, type, options, message):
    with pytest.raises(rekindle.CsvError, match=message):
        read(content, type, **options)


def test_a_column_may_be_named_with_a_number_sign(read, caplog):
    assert read("#,colour\n1,#fff", None) == [{"#": "1", "colour": "#fff"}]
    assert read("colour\n#fff", None) == [{"colour": "#fff"}]
    assert not caplog.messages


@pytest.mark.parametrize("delimiter", "\t|")
@pytest.mark.parametrize("texts", [['"Best buy', "cable", 'screen 27"', "last"], ['"Hello" she said', "last"]])
def test_a_quote_that_may_be_text_never_swallows_rows(read, delimiter, texts):
    content = f"id{delimiter}text\n" + "".join(f"{at}{delimiter}{text}\n" for at, text in enumerate(texts))
    with pytest.raises(rekindle.CsvError, match=r"line 2: .*`quotes=False`"):
        read(content, None)
    assert [row["text"] for row in read(content, None, quotes=False)] == texts


def test_a_spreadsheet_may_quote_a_line_break_between_tabs(read):
    assert read('id\ttext\n1\t"two\nlines"\n', None) == [{"id": "1", "text": "two\nlines"}]
    assert read('id\ttext\n1\t"a\nb\tc"\n', None, quotes=True) == [{"id": "1", "text": "a\nb\tc"}]


def test_json_lines_are_named(read):
    with pytest.raises(rekindle.CsvError, match="JSON"):
        read('{"id": "0", "text": "a"}\n{"id": "1", "text": "b"}\n', None)
