"""Derives a program, its stop and its edit from a seed."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random
from typing import TypeVar, get_args

from .cases import Case, Stop, requests, trace
from .syntax import CHANGED_OBJECTS, TIER, Call, Fetch, Group, Kind, Loop, Mode, Model, Note, Origin, Patch, Recovery, Source, Step, Style

HARMLESS = ("comments", "moved functions", "unused definitions", "step body", "default field", "parameter name")
CARELESS = ("insert", "delete", "swap", "argument", "about", "step name", "class name", "field name", "required field")
UNEDITED = ("threads", "sets", "timestamps")
WIDE = ("enum member", "moved step", "removed wait", "changed sleep", "changed object", "lazy client")
"""The kinds of a wide case. The last two have only harmless edits."""

_MODEL_EDITS = ("class name", "field name", "required field")
_ITEMS = ("goods", "fee", "tip")
_STYLES: dict[Style, int] = {"declared": 8, "model": 3, "method": 2, "closure": 3, "inline": 1, "opaque": 1}
_RECOVERIES: dict[Recovery, int] = {"idempotent": 5, "retried": 1, "lookup": 2, "none": 2, "readonly": 1}
_KINDS: dict[Kind, int] = {"step": 20, "child": 2, "question": 1, "sleep": 1, "output": 1}
_NOTES: dict[Note, int] = {"": 4, "session draw": 1, "round draw": 1}
_LOOPS: dict[Loop, int] = {"": 8, "head": 1, "tail": 1}
_MODES: dict[Mode, int] = {"gather": 8, "threads": 1, "gathered set": 1}
_SIGNAL = Call("signal", "", 0)

T = TypeVar("T")
Body = list[Group | Fetch]


def generate(seed: int, language: str, is_wide: bool = False) -> Case:
    """Half of the wide cases are of a kind in `WIDE`."""
    return _Generator(seed, language, is_wide).case()


class _Generator:
    def __init__(self, seed: int, language: str, is_wide: bool) -> None:
        self._seed, self._language = seed, language
        self._random = Random(seed)
        self._edit = self._random.choice([*HARMLESS, *CARELESS, *CARELESS[:4] * 3, *CARELESS[4:], *UNEDITED * 2])
        if is_wide and self._chance(0.5):
            self._edit = self._random.choice(WIDE if language == "python" else ("moved step", "removed wait"))
        self._is_patched = self._chance(0.35) and self._edit in CARELESS
        self._loop: Loop = "" if self._edit in ("moved step", "removed wait", "changed sleep") else self._weighted(_LOOPS)
        self._steps = [self._step("pay"), self._step("mail")]
        self._has_price = self._edit in (*_MODEL_EDITS, "default field", "enum member", "changed object") or self._chance(0.15)

    def case(self) -> Case:
        body = self._body()
        rounds = self._random.randint(2, 3) if self._loop else 1
        old = Source(f"flow_{self._seed}", tuple(body), self._loop, rounds, fails=self._chance(0.25))
        old = replace(old, reminder=3600 * (self._edit == "changed sleep"))
        stop = self._stop(old)
        # Hundreds of held steps would exhaust a pool of threads.
        old = replace(old, has_sync_steps=stop.point == "wait" and self._chance(0.5))
        new = old
        if self._edit not in UNEDITED:
            new = replace(old, cosmetics=frozenset(it for it in HARMLESS if it == self._edit or self._chance(0.1)))
        if self._edit in CARELESS:
            edited = self._edited(body)
            new = replace(new, body=_patch(body, edited) if self._is_patched else tuple(edited))
        elif self._edit in WIDE:
            new = replace(new, body=self._widely_edited(body, stop), reminder=2 * old.reminder)
        return Case(self._seed, f"patched {self._edit}" if self._is_patched else self._edit, old, new, stop)

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _weighted(self, weights: dict[T, int]) -> T:
        return self._random.choices(list(weights), list(weights.values()))[0]

    def _step(self, service: str) -> Step:
        style, recovery = self._weighted(_STYLES), self._weighted(_RECOVERIES)
        if self._edit == "lazy client":
            style, recovery = "client", "idempotent"
        elif recovery == "readonly":
            style = "declared"
        is_reversible = recovery != "readonly" and self._chance(0.4)
        varies = self._chance(0.5) and self._edit == "timestamps" and style == "declared"
        model = Model(f"{service.title()}{self._seed}", self._chance(0.3)) if style == "model" else None
        return Step(f"{service}_{self._seed}", service, style, recovery, is_reversible, varies, model)

    def _call(self, kind: Kind | None = None) -> Call:
        kind = kind or self._weighted(_KINDS)
        step = self._steps[self._chance(0.3)] if kind == "step" else None
        is_timed = self._edit == "timestamps" and step is not None and (step.varies or self._chance(0.6))
        note: Note = "time" if is_timed else self._weighted(_NOTES)
        is_priced = self._has_price and self._chance(0.6)
        return Call(kind, self._random.choice(_ITEMS), self._random.choice((10, 20)), step, is_priced, note)

    def _group(self, mode: Mode | None = None) -> Group:
        if mode is None and self._chance(0.7):
            return Group((self._call(),))
        mode = mode or self._weighted(_MODES)
        return Group(tuple(self._member(mode) for _ in range(self._random.randint(2, 3))), mode)

    def _member(self, mode: Mode) -> Call:
        return self._call(None if mode == "gather" else "child" if self._chance(0.1) else "step")

    def _body(self) -> Body:
        body: Body = [self._group() for _ in range(self._random.randint(0, 1 if self._loop else 2))]
        modes: dict[str, Mode] = {"threads": "threads", "sets": "set" if self._chance(0.6) else "gathered set"}
        body.append(self._group(modes[self._edit]) if self._edit in modes else Group((self._call("step"),)))
        if self._edit == "about":
            body.append(Group((self._call("question"),)))
        self._random.shuffle(body)
        # A wait after the stop makes the new code replay what it has recorded itself.
        body.append(Group((_SIGNAL,)))
        if self._chance(0.6):
            body.append(self._group())
            if not self._loop and self._chance(0.3):
                body.append(Group((_SIGNAL,)))
        return [self._fetch(), *body] if self._has_price else body

    def _fetch(self) -> Fetch:
        origins: list[Origin] = [it for it in get_args(Origin) if it not in CHANGED_OBJECTS and (it != "checkpoint" or self._loop)]
        if self._edit == "changed object":
            origins = ["private field", "holder"]
        if self._is_patched and self._edit in _MODEL_EDITS:
            # These are decoded before the workflow can ask for a patch.
            origins = [it for it in origins if it not in ("input", "checkpoint")]
        elif self._language == "typescript" and self._edit in ("field name", "required field"):
            # Nothing else has a parser, so nothing else has declared fields at run time.
            origins = ["input", "signal"]
        origin = "checkpoint" if "checkpoint" in origins and self._chance(0.4) else self._random.choice(origins)
        tiers = ("PLAIN", TIER, "STAFF") if self._edit == "enum member" else ()
        return Fetch(origin, Model(f"Price{self._seed}", self._chance(0.3), tiers=tiers), f"quote_{self._seed}")

    def _stop(self, source: Source) -> Stop:
        stages, waits, kills = trace(source, 1), [], []
        for index, stage in enumerate(stages):
            for call, request in stage.calls:
                can_recover = call.step.recovery != "none" if call.step else call.kind == "child"
                if call.is_wait:
                    waits.append(Stop(index, "wait", request))
                elif can_recover and request not in requests(stages[:index]):
                    kills.append(Stop(index, "after" if self._chance(0.7) else "before", request))
        if self._edit in ("removed wait", "changed sleep"):
            return self._random.choice([it for it in waits if stages[it.stage].statement == Group((_SIGNAL,))])
        return self._random.choice(kills if kills and self._chance(0.5) else waits)

    def _widely_edited(self, body: Body, stop: Stop) -> tuple[Group | Fetch | Patch, ...]:
        first, *rest = body
        if self._edit == "enum member":
            assert isinstance(first, Fetch)
            tiers = self._random.choice([("TRIAL", *first.model.tiers), first.model.tiers[1:], (TIER, "PLAIN", "STAFF")])
            return replace(first, model=replace(first.model, tiers=tiers)), *rest
        if self._edit == "removed wait":
            # A later wait for the same signal would rightly take its place.
            return *body[: stop.stage], *(it for it in body[stop.stage :] if it != Group((_SIGNAL,)))
        if self._edit == "moved step":
            at = next(at for at, it in enumerate(body) if isinstance(it, Group) and any(call.step for call in it.calls))
            return *body[:at], Patch((body[at],), ()), *body[at + 1 :], Patch((), (body[at],))
        return tuple(body)

    def _edited(self, body: Body) -> Body:
        if self._edit in _MODEL_EDITS:
            return self._with_other_model(body)
        groups = [group for group in body if isinstance(group, Group)]
        fetches = body[: len(body) - len(groups)]
        if self._edit == "step name":
            step = self._random.choice(Source("", tuple(body)).steps())
            return _with_step(body, step, replace(step, name=f"new_{step.name}"))
        if self._edit in ("argument", "about"):
            self._change_request(groups, ("question",) if self._edit == "about" else ("step", "child"))
        elif (several := [at for at, group in enumerate(groups) if len(group.calls) > 1]) and self._chance(0.6):
            at = self._random.choice(several)
            calls = self._rearranged(list(groups[at].calls), lambda: self._member(groups[at].mode))
            groups[at] = replace(groups[at], calls=tuple(calls))
        else:
            groups = self._rearranged(groups, lambda: Group((self._call(),)))
        return [*fetches, *groups]

    def _rearranged(self, items: list[T], new_item: Callable[[], T]) -> list[T]:
        first, second = self._random.sample(range(len(items)), 2)
        if self._edit == "insert":
            items.insert(first, new_item())
        elif self._edit == "delete":
            del items[first]
        else:
            items[first], items[second] = items[second], items[first]
        return items

    def _change_request(self, groups: list[Group], kinds: tuple[Kind, ...]) -> None:
        places = [(at, index) for at, group in enumerate(groups) for index, it in enumerate(group.calls) if it.kind in kinds]
        at, index = self._random.choice(places)
        calls = list(groups[at].calls)
        call = calls[index]
        if self._chance(0.6):
            calls[index] = replace(call, amount=call.amount + 5)
        else:
            calls[index] = replace(call, item=self._random.choice([item for item in _ITEMS if item != call.item]))
        groups[at] = replace(groups[at], calls=tuple(calls))

    def _with_other_model(self, body: Body) -> Body:
        """A patch keeps the old definitions, so the new ones need other names."""
        prefix = "new_" if self._is_patched else ""
        for step in Source("", tuple(body)).steps():
            if step.model and self._chance(0.5):
                return _with_step(body, step, replace(step, name=prefix + step.name, model=self._other_model(step.model)))
        fetch, *rest = body
        assert isinstance(fetch, Fetch)
        return [Fetch(fetch.origin, self._other_model(fetch.model), prefix + fetch.step), *rest]

    def _other_model(self, model: Model) -> Model:
        name = f"New{model.name}" if self._is_patched or self._edit == "class name" else model.name
        field = "total" if self._edit == "field name" else model.field
        return Model(name, model.is_pydantic, field, has_required_field=self._edit == "required field")


def _with_step(body: Body, old: Step, new: Step) -> Body:
    def edit(group: Group) -> Group:
        return replace(group, calls=tuple(replace(call, step=new) if call.step == old else call for call in group.calls))

    return [edit(statement) if isinstance(statement, Group) else statement for statement in body]


def _patch(old: Body, new: Body) -> tuple[Group | Fetch | Patch, ...]:
    """Puts the statements from the first difference to the last under one patch."""
    shortest = min(len(old), len(new))
    head = next((at for at in range(shortest) if old[at] != new[at]), shortest)
    tail = next((at for at in range(shortest - head) if old[-1 - at] != new[-1 - at]), shortest - head)
    patch = Patch(tuple(old[head : len(old) - tail]), tuple(new[head : len(new) - tail]))
    return (*old[:head], patch, *old[len(old) - tail :])
