"""Generates the outline of a plan: its rounds and their variants, with steps that fail only when they are killed."""

from __future__ import annotations

from copy import deepcopy

from ...dice import Dice
from . import CALLS, HOUR_MS, Action, Plan, Round

_NESTED = {"step": 10, "read": 2, "child": 1, "race": 2}
_TOP = _NESTED | {"gather": 2, "callback": 2, "question": 1, "approval": 1, "publish": 2, "label": 1, "output": 1}
_OPERATIONS = ("cancel", "rewind", "fork", "resize", "upgrade", "pause", "evict", "agent", "leader", "delete")


def outline(seed: int) -> Plan:
    """Returns the same plan for the same seed."""
    return _Generator(seed).plan()


class _Generator(Dice):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        mode = self._pick("replay", *["patient"] * 3, *["report"] * 3, "pause")
        shape, ending = self._pick("solo", "solo", "solo", "pair"), self._pick(*["return"] * 6, "fail")
        self._plan = Plan([], shape, mode, ending, seed=seed)
        # The reason why a patient plan needs no report.
        self._discipline = self._pick("reversible", "repeated", "saved") if mode == "patient" else None
        self._omit_some(_TOP)
        if self._discipline == "reversible":
            self._omitted.add("child")
        self._has_kills = self._chance(0.25)

    def plan(self) -> Plan:
        plan = self._plan
        if self._chance(0.9 if plan.mode == "replay" else 0.3):
            plan.operation = self._pick(*_OPERATIONS, "cancel", "rewind", "rewind", "fork", "fork")
            plan.trigger = self._pick("wait", "wait", "crash" if self._has_kills else "raise")
        if plan.operation == "delete" or (plan.operation == "fork" and self._chance(0.6)):
            plan.trigger, plan.ending = "", self._pick("return", "fail")
        if plan.operation == "resize":
            plan.shape = "pair"
        count = 2 if plan.operation in ("resize", "upgrade") or self._chance(0.12) else 1
        plan.rounds = [self._round(number == 0 and plan.trigger == "wait") for number in range(count)]
        return plan

    def _round(self, has_wait: bool) -> Round:
        first = self._actions(_TOP, 0, 2) if self._plan.shape == "pair" else self._actions(_TOP, 1, 3)
        if self._plan.shape == "pair":
            branches = [self._actions(_NESTED, 1, 2), self._actions(_NESTED, 0, 1)]
            self._insert(first, Action("exchange", self._id(), branches=branches))
        if has_wait:
            self._insert(first, self._action(self._pick("question", "approval")), late=True)
        variants, failures = [first], self._pick(0, 1, 1, 1, 2)
        if self._plan.mode != "replay" and self._discipline != "repeated":
            for _ in range(max(1, failures)):
                variants.append(deepcopy(self._pick(*variants)))
                for _ in range(self._pick(1, 1, 2)):
                    self._mutate(variants[-1])
        for number in range(failures):
            variant = variants[min(number, len(variants) - 1)]
            self._insert(self._sequence(variant), Action("raise", self._id()), late=True)
        saves = self._pick("nothing", "start", "start", "start", "start", "choice")
        return Round(variants, "choice" if self._discipline == "saved" else saves)

    def _mutate(self, variant: list[Action]) -> None:
        actions = self._sequence(variant)
        change = self._pick("order", "order", "add", "drop", "copy", "function", "argument", "argument")
        if change == "add" or not actions:
            self._insert(actions, self._actions(_TOP if actions is variant else _NESTED, 1, 1)[0])
            return
        at = self._random.randrange(len(actions))
        action = actions[at]
        if change == "order" or action.kind == "exchange":
            actions.insert(self._pick(0, len(actions)), actions.pop(at))
        elif change == "drop":
            del actions[at]
        elif action.kind == "gather":
            actions[at : at + 1] = [it for branch in reversed(action.branches) for it in branch]
        elif action.kind == "race":
            action.durations = self._durations()
        elif change == "copy":
            self._insert(actions, deepcopy(action))
        elif change == "function" and action.kind in CALLS:
            action.function = "sell" if action.function == "buy" else "buy"
        else:
            action.argument += 1

    def _sequence(self, variant: list[Action]) -> list[Action]:
        return self._random.choice([variant] * 3 + [branch for action in variant for branch in action.branches])

    def _insert(self, actions: list[Action], action: Action, late: bool = False) -> None:
        actions.insert(len(actions) if late and self._chance(0.6) else self._random.randint(0, len(actions)), action)

    def _actions(self, weights: dict[str, int], least: int, most: int) -> list[Action]:
        return [self._action(kind) for kind in self._kinds(weights, least, most)]

    def _action(self, kind: str) -> Action:
        action = Action(kind, self._id())
        if kind == "gather":
            action.branches = [self._actions(_NESTED, 1, 2) for _ in range(2)]
        elif kind == "race":
            action.durations = self._durations()
        elif kind in CALLS:
            action.name, action.function, action.recovery = self._pick("a", "a", "b"), "buy", "idempotent"
            action.dependent, action.bound = self._chance(0.3), self._chance(0.15)
            action.reversible = kind in ("step", "callback") and (self._discipline == "reversible" or self._chance(0.5))
            if kind == "step" and not self._discipline:
                action.recovery = self._pick("idempotent", "idempotent", "lookup", "none")
            if self._has_kills and self._chance(0.3):
                action.crash = self._pick("before", "after", "after", "undo")
        return action

    def _durations(self) -> list[int]:
        durations = [self._pick(1, 20, 400), *self._pick([], [HOUR_MS], [0])]
        self._random.shuffle(durations)
        return durations
