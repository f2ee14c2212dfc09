"""`App.map`."""

import json
from dataclasses import dataclass

import pytest

import rekindle
from rekindle import DeadLetter, MapResult, testing
from tools.cluster import TIMEOUT, cli, until

KILLER = """
import os

import rekindle

app = rekindle.App("killer", max_restarts=1)

@app.map(items=range, batch=3, workers=2, load=os.getpid, max_dead_letters=1)
def double(numbers, pid):
    assert pid == os.getpid()
    if 3 in numbers:
        os._exit(1)
    return [2 * number for number in numbers]
"""


@dataclass
class Row:
    name: str
    amount: int


def test_a_bad_item_becomes_a_dead_letter_and_the_rest_of_its_batch_is_kept():
    app, loads = rekindle.App("maps"), []

    @app.map(items=lambda count: iter(range(count)), load=lambda: loads.append(1) or 60, batch=4, workers=2, max_dead_letters=1)
    def divide(numbers, dividend):
        return [dividend // (number - 5) for number in numbers]

    result = testing.run(divide, 10)
    assert result.results == [60 // (number - 5) for number in range(10) if number != 5]
    assert [(it.index, it.item, it.error.partition(":")[0]) for it in result.dead_letters] == [
        (5, 5, "ZeroDivisionError")
    ]
    assert (result.succeeded, loads) == (9, [1])


def test_each_row_is_written_once_and_in_order_wherever_a_role_crashes(tmp_path):
    app, path = rekindle.App("maps"), tmp_path / "out.csv"
    path.write_text("an older and much longer file\n" * 10)

    @app.map(batch=2, workers=2, output=path)
    async def score(rows: list[Row]):
        return [{"name": row.name, "score": 2 * row.amount} for row in rows]

    rows = [{"name": name, "amount": amount} for amount, name in enumerate(["a", "b,c", "d"])]
    assert testing.simulate(score, rows, crash="everywhere").result == MapResult(3)
    assert path.read_text() == 'name,score\na,0\n"b,c",2\nd,4\n'


def test_single_items_are_retried_and_written_as_json_lines(tmp_path):
    app, path = rekindle.App("maps"), tmp_path / "out.jsonl"

    @app.map(retry=2, output=path, workers=1, max_dead_letters=1)
    def flaky(word):
        if rekindle.step_attempt() == 1 or word == "bad":
            raise ConnectionError("down")
        return [word]

    assert testing.run(flaky, ["é", "bad"]) == MapResult(1, [], [DeadLetter(1, "bad", "ConnectionError: down")])
    assert path.read_text(encoding="utf-8") == '["é"]\n'
    assert (testing.run(flaky, []), path.read_text()) == (MapResult(), "")


def test_mistakes_fail_the_declaration_or_the_session():
    app = rekindle.App("maps")
    with pytest.raises(rekindle.AppError, match=r"def count\(items, model\)"):
        app.map(name="count", batch=2, load=dict)(lambda items: items)

    @app.map(batch=2, max_dead_letters=1)
    def short(items):
        return []

    with pytest.raises(rekindle.SessionFailed, match=r"more than 1 dead letters.*returned 0 results for 1 items"):
        testing.run(short, [1, 2, 3])
    with pytest.raises(rekindle.SessionFailed, match="the input must be a list of items"):
        testing.run(short, "rows.csv")


def test_the_items_may_be_a_view_of_a_dict_but_not_a_set():
    def total(items):
        return rekindle.App("maps").map(name="total", items=items, workers=1)(lambda pair: pair[1])

    assert testing.run(total(lambda input: input.items()), {"b": 1, "a": 2}).results == [1, 2]
    with pytest.raises(rekindle.SessionFailed, match="must be a list of items, but is `set`"):
        testing.run(total(lambda input: set(input)), {"b": 1, "a": 2})


class Table:
    """Like a data frame, it iterates over the names of its columns."""

    columns = ("score",)

    def __iter__(self):
        return iter(self.columns)


@pytest.mark.parametrize("returned", [Table(), {"score": [1]}, "1"])
def test_a_batch_result_that_iterates_over_something_else_is_an_error(returned):
    score = rekindle.App("maps").map(name="score", batch=2, workers=1)(lambda rows: returned)
    with pytest.raises(rekindle.SessionFailed, match="must return a list of results"):
        testing.run(score, [7])


@pytest.mark.parametrize(("items", "reason"), [([0], "all 1 items failed"), ([1, 0, 0], "more than 1 dead letters")])
def test_a_map_that_fails_keeps_the_previous_output(tmp_path, items, reason):
    (path := tmp_path / "out.csv").write_text("previous")

    @rekindle.App("maps").map(output=path, workers=1, max_dead_letters=1)
    def long_line(divisor):
        return "x" * (300_000 // divisor)

    with pytest.raises(rekindle.SessionFailed, match=f"{reason}.*ZeroDivisionError"):
        testing.run(long_line, items)
    assert (path.read_text(), list(tmp_path.iterdir())) == ("previous", [path])


@pytest.mark.parametrize("accepts", [True, False])
def test_dead_letters_wait_for_an_operator_before_they_replace_the_output(cluster, tmp_path, accepts):
    app, calls = rekindle.App(f"outage-{accepts}"), tmp_path / "calls"
    (path := tmp_path / "out.jsonl").write_text("previous")

    @app.map(output=path, workers=1)
    def long_line(divisor):
        with calls.open("a") as file:
            file.write(str(divisor))
        return "x" * (300_000 // divisor)

    with app.serve(endpoints=cluster.endpoints) as client:
        handle = client.start(long_line, [1, 0, 0])
        for decide in (handle.resume, lambda: handle.resume(accept_changes=True) if accepts else handle.cancel()):
            with pytest.raises(rekindle.SessionPaused, match="2 of 3 items are dead letters; item 1 failed with ZeroDivisionError"):
                handle.result(TIMEOUT, or_paused=True)
            assert path.read_text() == "previous"
            decide()
        until(lambda: handle.status().finished)
        assert handle.status().status == ("completed" if accepts else "cancelled")
    assert path.read_text() == (f'"{"x" * 300_000}"\n' if accepts else "previous")
    assert (calls.read_text(), sorted(tmp_path.iterdir())) == ("100", [calls, path])


def test_dead_letters_need_consent_without_an_output_too():
    invert = rekindle.App("maps").map(name="invert", workers=1)(lambda number: 1 / number)
    with pytest.raises(testing.Nondeterminism, match="1 of 2 items are dead letters.*`max_dead_letters=`"):
        testing.run(invert, [1, 0])


def test_the_output_keeps_its_link_and_permissions(tmp_path):
    (target := tmp_path / "target").touch(0o600)
    (link := tmp_path / "out.csv").symlink_to(target)
    testing.run(rekindle.App("maps").map(name="copy", output=link, workers=1)(lambda item: item), [1])
    assert (link.is_symlink(), target.read_text(), target.stat().st_mode & 0o777) == (True, "1\n", 0o600)


def test_text_stays_text_in_a_spreadsheet(tmp_path):
    path, values = tmp_path / "out.csv", ["=1+1", "+49", "-a", "@b", "'=c", "d;=e", "f\rg", "-1.50", -2]
    testing.run(rekindle.App("maps").map(name="copy", output=path, workers=1)(lambda item: {"=": item}), values)
    lines = ["'=", "'=1+1", "'+49", "'-a", "'@b", "''=c", '"d;=e"', '"f\rg"', "-1.50", "-2", ""]
    assert path.read_bytes().decode().split("\n") == lines
    assert [row["="] for row in rekindle.read_csv(path)] == list(map(str, values))


def test_a_row_that_does_not_convert_is_a_dead_letter_with_its_line(tmp_path):
    (path := tmp_path / "in.csv").write_text("Name;Amount\na;1.5\nb;2\nc\nd;4\ne;x", encoding="utf-8-sig")

    @rekindle.App("maps").map(items=rekindle.read_csv, batch=4, workers=1, max_dead_letters=3)
    def double(rows: list[Row]):
        return [2 * row.amount for row in rows]

    result = testing.run(double, path, crash="reader")
    assert (result.results, [letter.index for letter in result.dead_letters]) == ([4, 8], [0, 2, 4])
    error = f"{path}, line 6: column `amount`: expected int, got 'x'"
    assert result.dead_letters[2] == DeadLetter(4, {"Name": "e", "Amount": "x"}, error)
    path.write_text("")
    with pytest.raises(rekindle.SessionFailed, match="is empty"):
        testing.run(double, path)


def test_a_file_without_rows_does_not_empty_the_output_silently(tmp_path):
    (source := tmp_path / "in.csv").write_text("name,amount\n")
    (output := tmp_path / "out.csv").write_text("earlier")

    @rekindle.App("maps").map(items=lambda options: rekindle.read_csv(source, **options), output=output, workers=1)
    def copy(row):
        return row

    with pytest.raises(rekindle.SessionFailed, match="a header but no rows"):
        testing.run(copy, {})
    assert output.read_text() == "earlier"
    testing.run(copy, {"allow_empty": True})
    assert output.read_text() == ""


def test_an_item_that_kills_its_process_becomes_a_dead_letter(tmp_path):
    (tmp_path / "killer.py").write_text(KILLER)
    process = cli("run", tmp_path / "killer.py", "--input", "6")
    dead_letter = {"index": 3, "item": 3, "error": "its worker crashed 3 times"}
    assert json.loads(process.stdout) == {"succeeded": 5, "results": [0, 2, 4, 8, 10], "dead_letters": [dead_letter]}
    assert "6/6 (100%), dead letters: 1" in process.stderr
