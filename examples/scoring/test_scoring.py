from collections import Counter

from scoring import POISON, Job, Summary, app, score

from rekindle.testing import simulate


def expected_lines(items):
    return sorted(f"{item},{score(item)}" for item in range(items) if item != POISON)


def test_each_item_is_written_once_or_is_the_dead_letter(tmp_path):
    output = tmp_path / "scores.csv"
    report = simulate(app, Job(str(output), 5), sizes={"worker": 2}, crash="everywhere")
    assert report.result == Summary(4, output.stat().st_size, [POISON])
    assert sorted(output.read_text().split()) == expected_lines(5)


def test_the_slow_worker_does_not_hold_up_the_others(tmp_path):
    output = tmp_path / "scores.csv"
    report = simulate(app, Job(str(output)))
    assert report.result == Summary(99, 603, [POISON])
    assert sorted(output.read_text().split()) == expected_lines(100)
    items = Counter(receiver for _, receiver, label in report.messages if label == "item")
    assert items["worker[1]"] == 4
