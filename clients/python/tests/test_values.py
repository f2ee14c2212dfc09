"""A saved value comes back equal and of the same type, or is rejected when it is saved."""

import enum
import json
import random
import struct
import unittest
import warnings
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from typing import Any, NamedTuple

from rekindle_worker import DONE, ConversionWarning, NotSendable, Role, Worker, WorkerError
from rekindle_worker.testing import Supervisor

from .test_worker import connect, written


class Level(enum.IntEnum):
    HIGH = 3


class Colour(str, enum.Enum):
    RED = "red"


class Point(NamedTuple):
    x: int
    y: Any


class Metres(float):
    pass


class Labelled(list):
    label = None


def labelled() -> Labelled:
    value = Labelled([1])
    value.label = "set after construction"
    return value


def local_class() -> Any:
    class Local(dict):
        pass

    return Local()


def nested(depth: int) -> Any:
    return [nested(depth - 1)] if depth else 0


KEPT = [
    Counter("abracadabra"),
    OrderedDict(b=1, a=2),
    defaultdict(list, a=[1]),
    defaultdict(Counter, a=Counter("aa")),
    (1, (2, [3, ()])),
    {1: "int", "1": "str", None: 0, 2.5: 1, (1, 2): 2, False: 3},
    {Colour.RED: Level.HIGH},
    Point(1, Point(2, None)),
    Metres(1.5),
    {"rekindle:type": "builtins:tuple", "value": [1]},
    [2**200, -0.0, 1.0, 5e-324, True, "\u2028\x00é"],
    nested(140),
]
REJECTED = [
    (defaultdict(lambda: 1), "defaultdict, whose default_factory"),
    (local_class(), "Local, whose class"),
    (labelled(), "Labelled, which cannot be rebuilt"),
    ({1}, "builtins.set"),
    (deque(), "deque"),
    (Decimal(1), "Decimal"),
    (b"", "bytes"),
    (float("inf"), "inf is not valid JSON"),
    (Metres("nan"), "nan is not valid JSON"),
    ({float("nan"): 1}, "nan is not valid JSON"),
    ("\udce9", "not valid Unicode"),
    (nested(160), "nested too deeply"),
]


def through_checkpoint(value: Any) -> Any:
    worker, output = connect()
    worker.save_checkpoint(value)
    return connect(checkpoint=written(output)[-1]["data"])[0].checkpoint


def through_border(value: Any) -> Any:
    worker, output = connect({"type": "border", "save": True})
    worker.at_border(lambda: value)
    return connect(checkpoint=written(output)[-1]["data"])[0].checkpoint


def through_role(value: Any) -> Any:
    seen = []

    class Keeper(Role):
        def round(self) -> object:
            seen.append(self.state)
            self.state = value
            self.send("A", "tick")
            return DONE if self.worker.incarnation > 1 else None

    supervisor = Supervisor("B", crash_after=2)
    supervisor.play(Keeper)
    supervisor.restart().play(Keeper)
    return seen[-1]


def through_first_step(value: Any) -> Any:
    return Supervisor("B").worker().step("k", lambda: value)


def through_repeated_step(value: Any) -> Any:
    supervisor = Supervisor("B")
    supervisor.worker().input("k", lambda: value)
    return supervisor.restart().worker().input("k", lambda: "not stored")


PATHS = [through_checkpoint, through_border, through_role, through_first_step, through_repeated_step]


class SavedValues(unittest.TestCase):
    def test_values_keep_their_types_on_every_path(self) -> None:
        for path in PATHS:
            for value in KEPT:
                with self.subTest(path=path.__name__, value=value):
                    restored = path({"it": value})["it"]
                    self.assertEqual((restored, type(restored), repr(restored)), (value, type(value), repr(value)))

    def test_other_values_are_rejected_by_name_on_every_path(self) -> None:
        for path in PATHS:
            for value, reason in REJECTED:
                message = rf"cannot be saved as it is: at \['it'\].*{reason}"
                with self.subTest(path=path.__name__, reason=reason), self.assertRaisesRegex(NotSendable, message):
                    path({"it": value})

    def test_a_part_that_occurs_twice_stays_one_object(self) -> None:
        for path in PATHS:
            batch, counts = [1], Counter("a")
            restored = path({"all": [batch, [1], counts], "open": (batch, counts)})
            restored["open"][0].append(2)
            restored["open"][1].update("a")
            self.assertEqual(restored["all"], [[1, 2], [1], Counter("aa")])

    def test_a_value_that_contains_itself_is_rejected(self) -> None:
        circle: list[Any] = []
        circle.append({"next": circle})
        for path in PATHS:
            self.assertRaisesRegex(NotSendable, "contains itself", path, circle)

    def test_floats_keep_every_bit(self) -> None:
        generator = random.Random(1)
        floats = [struct.unpack("d", struct.pack("Q", generator.getrandbits(62)))[0] for _ in range(1000)]
        for path in PATHS:
            self.assertEqual(path(floats), floats)

    def test_plain_data_is_stored_as_plain_json(self) -> None:
        state = {"a": [1, 2.5, None, {"b": True}], "value": "x"}
        worker, output = connect()
        worker.save_checkpoint(state)
        self.assertEqual(written(output)[0]["data"], state)

    def test_stored_data_cannot_call_other_classes(self) -> None:
        for name in ("pathlib:Path", "builtins:print", "collections:Gone"):
            worker, _ = connect(checkpoint={"rekindle:type": name, "value": "x"})
            with self.assertRaisesRegex(WorkerError, f"`{name}` cannot be restored"):
                _ = worker.checkpoint


SENDERS = [lambda worker, value: worker.send("A", "price", value), Worker.output, Worker.publish]


class SentValues(unittest.TestCase):
    def test_a_conversion_is_reported_at_the_calling_line(self) -> None:
        for send in SENDERS:
            for value, change in [
                ([(1, 2)], "tuple arrives as list"),
                ({"a": Counter("a")}, "Counter arrives as dict"),
                ({1: 2}, "dict keys arrive as strings"),
                (Level.HIGH, "Level arrives as int"),
            ]:
                worker, output = connect()
                with self.assertWarnsRegex(ConversionWarning, change) as caught:
                    send(worker, value)
                self.assertEqual(caught.filename, __file__)
                self.assertIn(json.loads(json.dumps(value)), written(output)[0].values())

    def test_a_warning_filter_turns_conversions_into_rejections(self) -> None:
        for send in SENDERS:
            worker, output = connect()
            with warnings.catch_warnings():
                warnings.simplefilter("error", ConversionWarning)
                send(worker, {"plain": [1, 2.0, None]})
                self.assertRaises(ConversionWarning, send, worker, (1, 2))
            self.assertEqual(len(written(output)), 1)

    def test_keys_that_collide_are_rejected(self) -> None:
        for send in SENDERS:
            worker, output = connect()
            with self.assertRaisesRegex(NotSendable, "the keys 1 and '1' collide in JSON"):
                send(worker, [{1: "a", "1": "b"}])
            self.assertEqual(written(output), [])
