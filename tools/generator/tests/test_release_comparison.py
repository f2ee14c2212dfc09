"""Compares this build with the recording of the previous release, and checks that the comparison excuses nothing else."""

import json
import lzma
from dataclasses import asdict, replace
from pathlib import Path
from uuid import uuid4

import pytest

from tools.cluster import binary
from tools.cluster.commands import ROOT
from tools.generator import programs
from tools.generator.__main__ import main
from tools.generator.history import Event, History
from tools.generator.programs import Booking, Program, Purchase, Round, Step, Tasks
from tools.generator.releases import cases, comparison, intended, scenarios
from tools.generator.releases.outcomes import observe
from tools.generator.releases.recordings import Recording

PREVIOUS = Path(__file__).parent / "previous"


def sample():
    """The recorded runs, without those in which one role's pause can stop another. Only `--previous` can judge these."""
    return [
        (case, outcome)
        for case, outcome in Recording.read(PREVIOUS / "python.json.xz").runs
        if "paused" not in outcome.statuses.values() or not any(isinstance(op, Round) for op in case.program.ops)
    ]


@pytest.mark.slow
@pytest.mark.independent
@pytest.mark.timeout(400)
def test_programs_behave_as_on_the_previous_release(capsys):
    seeds = [str(case.seed) for case, _ in sample()]
    status = main([str(binary()), "--compare", str(PREVIOUS / "python.json.xz"), "--seeds", *seeds])
    printed = capsys.readouterr().out
    assert status == 0, printed
    unused = [it.name for it in intended.DIFFERENCES if it.name not in printed]
    assert not unused


def test_the_upgrade_guide_has_each_intended_difference():
    guide = (ROOT / intended.GUIDE).read_text()
    for difference in intended.DIFFERENCES:
        section = guide.partition(f"\n## From {difference.release}\n")[2].partition("\n## ")[0]
        assert difference.line in " ".join(section.split())


def test_the_sample_refunds_or_pauses_for_each_kind_of_changed_object():
    refunded = {
        op.holder
        for case, outcome in sample()
        for op in programs.walk(case.program.ops)
        if isinstance(op, Purchase) and op.shipped
        if ["refund", op.id] in [it[:2] for it in sum(outcome.ledgers.values(), [])] or "compensate_with" in str(outcome.reasons)
    }
    assert refunded >= set(cases.HOLDERS["python"])


def test_the_sample_replays_each_kind_of_object_with_a_connection():
    booked = {
        op.memory
        for case, outcome in sample()
        for op in case.program.ops
        if isinstance(op, Booking) and [it[:2] for it in outcome.ledgers.get("main", [])].count(["book", op.id]) == 2
    }
    assert booked == set(cases.MEMORIES)


def test_a_stored_program_equals_the_generated_one():
    for seed in range(100):
        program = cases.generate(seed, "python").program
        assert programs.parse(json.loads(json.dumps(asdict(program)))) == program


@pytest.mark.parametrize("content", [b"text", *map(lzma.compress, (b"[]", b'{"format": 0}', b'{"format": 3}'))], ids=range(4))
def test_an_unusable_recording_is_refused(content, tmp_path, capsys):
    (tmp_path / "file").write_bytes(content)
    with pytest.raises(SystemExit):
        main(["rekindle", "--compare", str(tmp_path / "file")])
    assert "hint: write it with --record" in capsys.readouterr().err


def effects(order, keys):
    """Step 1 precedes the concurrent steps 2 and 3."""
    first, second, third = (Step("step", id, "a", "none") for id in (1, 2, 3))
    uuids = {key: str(uuid4()) for key in keys}
    events = [Event(at, "effect", id, "s", "main", uuids[keys[at]], "", 0) for at, id in enumerate(order)]
    return observe(Program([first, Tasks("gather", 4, [[second], [third]])]), History("s", events, {"s": "completed"}), {})


def test_an_outcome_keeps_the_order_within_a_task_and_the_equality_of_keys():
    usual = effects([1, 2, 3], "abc")
    assert effects([1, 3, 2], "abc") == usual
    assert effects([2, 1, 3], "abc") != usual
    assert effects([1, 2, 3], "abb") != usual


RIGHT = scenarios.right_outcome("locked_cart")
WRONG = replace(RIGHT, ledgers={"main": [["effect", 0, "charge 0"]]})


def is_intended(release="0.7.0", scenario="locked_cart", old=WRONG, new=RIGHT):
    return intended.find(Recording(release, "python", []), cases.Case(-1, Program([]), scenario), old, new) is not None


@pytest.mark.parametrize(
    "change",
    [
        {"release": "0.6.0"},
        {"scenario": None},
        {"scenario": "transaction", "new": scenarios.right_outcome("transaction")},
        {"old": RIGHT, "new": WRONG},
        {"new": replace(RIGHT, result=[10])},
        {"new": replace(RIGHT, statuses={"main": "paused"})},
    ],
)
def test_only_a_listed_correction_of_a_wrong_outcome_is_intended(change, monkeypatch):
    monkeypatch.setattr(intended, "DIFFERENCES", [intended.Difference("restored data", "0.7.0", ("locked_cart",), "")])
    assert is_intended()
    assert not is_intended(**change)


def test_only_a_generated_program_that_pauses_on_both_releases_may_vary():
    generated, paused = cases.generate(1, "python"), replace(RIGHT, statuses={"main": "paused"})
    assert comparison.may_vary(generated, paused, replace(paused, result=[10]))
    assert not comparison.may_vary(generated, RIGHT, WRONG)
    assert not comparison.may_vary(generated, RIGHT, paused)
    assert not comparison.may_vary(generated, paused, RIGHT)
    assert not comparison.may_vary(replace(generated, scenario="locked_cart"), paused, replace(paused, result=[10]))


def test_this_build_is_refused_as_the_previous_release(capsys):
    with pytest.raises(SystemExit):
        main([str(binary()), "--compare", str(PREVIOUS / "python.json.xz"), "--previous", str(binary()), str(ROOT / "clients/python")])
    assert "is not the binary of release" in capsys.readouterr().err


def test_the_sample_has_each_scenario():
    recorded = {case.scenario for case, _ in Recording.read(PREVIOUS / "python.json.xz").runs}
    assert recorded >= {case.scenario for case in cases.of_scenarios()}
