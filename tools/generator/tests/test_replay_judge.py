"""Each rule of `--replays` rejects a history that breaks it."""

import pytest

from tools.generator.history import Event
from tools.generator.replays import judge, readings
from tools.generator.replays.programs import Op

PROGRAM = Op("program", 9, blocks=[[Op("group", 1, blocks=[[Op("step", 2)], [Op("step", 3)]]), Op("step", 4), Op("signal", 5)]])
RUN = "round 0, begin 1, begin 2, begin 3, effect 2, return 2, cancel 3, error 1, effect 3, begin 4, effect 4, return 4, begin 5"
REPLAY = ", ".join(event for event in RUN.split(", ") if not event.startswith("effect"))
RIGHT = f"{RUN}, sent 5, {REPLAY}, answered 5, return 5"
LISTED = {"step-2", "step-3"}


def broken_rules(history, status="completed", listed=LISTED, program=PROGRAM, varying=("effect",)):
    events, instance = [], 0
    for at, (kind, id) in enumerate(map(str.split, history.split(", "))):
        instance += kind == "round"
        events.append(Event(at, kind, int(id), "", "", at if kind in varying else None, str(instance), 0))
    return {violation.rule for violation in judge.check(program, events, status, listed)}


def test_a_right_history_passes():
    assert not broken_rules(RIGHT)


@pytest.mark.parametrize(
    ("rule", "history", "options"),
    [
        ("replay", f"{RUN}, sent 5, {REPLAY.replace('begin 2, begin 3', 'begin 3, begin 2')}", {}),
        ("reading", RIGHT, {"varying": ("begin",)}),
        ("unapproved", RIGHT.replace("sent 5, ", ""), {}),
        ("status", RIGHT, {"status": "paused"}),
        ("leftover", RIGHT, {"listed": {"step-3"}}),
        ("leftover", RIGHT, {"listed": {"step-2"}}),
        ("undone", f"{RIGHT}, undo 2", {}),
        ("twice", f"{RIGHT}, effect 4", {}),
        ("needless report", "round 0, begin 4, effect 4, return 4", {"listed": {"step-4"}}),
    ],
)
def test_a_wrong_history_breaks_its_rule(rule, history, options):
    assert broken_rules(history, **options) == {rule}


def test_a_replay_that_skips_its_wait_may_pause_but_not_act():
    program = Op("program", 9, blocks=[[Op("stopwatch", 1, blocks=[[Op("step", 2)], [Op("step", 3)]]), Op("signal", 5)]])
    history = "round 0, begin 1, begin 2, effect 2, return 2, return 1, begin 5, sent 5, round 0, begin 1, begin 2, return 2, stray 1, begin 3"
    assert not broken_rules(history, "paused", (), program)
    assert broken_rules(f"{history}, effect 3", "completed", (), program) == {"skipped wait"}
    assert broken_rules(history, "running", (), program) == {"status"}


def read(id, uuid, session="s"):
    return "read", id, session, {"uuids": [uuid]}


def effect(id, uuid, key):
    return "effect", id, "s", {"uuids": [uuid], "key": key}


REWIND, UNDO = ("operation", 0, "s", "rewind"), ("undo", 0, "s", "k1")


@pytest.mark.parametrize(
    ("rules", "history"),
    [
        ([], [read(1, "a"), read(3, "b"), effect(3, "b", "k1"), REWIND, UNDO, read(1, "a"), read(3, "c"), effect(3, "c", "k2")]),
        (["replay"], [read(1, "a"), REWIND, read(1, "b")]),
        (["replay"], [REWIND, read(3, "a"), read(3, "b")]),
        (["uuid"], [read(1, "a"), read(3, "a")]),
        (["draw"], [effect(3, "b", "k1"), REWIND, UNDO, effect(3, "b", "k2")]),
        (["twice"], [effect(3, "b", "k1"), REWIND, effect(3, "c", "k2")]),
    ],
)
def test_the_rules_for_readings(rules, history):
    events = [Event(at, kind, id, session, "", value, "", 0) for at, (kind, id, session, value) in enumerate(history)]
    assert [it.rule for it in readings.check(readings.Readings([], "none", "rewind", 2), events, ["completed"])] == rules
