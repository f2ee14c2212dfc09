"""Runs a program once, without an engine."""

from __future__ import annotations

from .programs import Call, Program, Values
from .provider import Provider, Request

STEPS = {"read": 1, "book": 1, "hold": 1, "mail": 1, "child": 1, "signoff": 2}
"""The kinds that reach the provider, with their numbers of requests."""


def answer(argument: int) -> int:
    """The right answer to a question about this value."""
    return argument * 3 % 5


class Reference:
    """The outcome of a program, with its wrong step or with the corrected one.

    Attributes:
        requests: Those of each block, with the ids of their calls.
    """

    def __init__(self, program: Program, is_corrected: bool) -> None:
        self.provider = Provider()
        self.values: Values = [None] * program.size
        self.labels: dict[str, str] = {}
        self.requests: list[list[tuple[int, Request]]] = []
        for block in program.blocks:
            self.requests.append([])
            order = -1 if self._is_odd(block.reversed_by) else 1
            for call in (call for task in block.tasks for call in task[::order]):
                if call.condition is None or self._is_odd(call.condition):
                    self.values[call.id] = self._make(call, is_wrong=call.id == program.wrong and not is_corrected)

    def _is_odd(self, id: int | None) -> bool:
        return id is not None and (self.values[id] or 0) % 2 == 1

    def _make(self, call: Call, is_wrong: bool) -> int:
        source = None if call.argument is None else self.values[call.argument]
        request = Request(call.kind, call.account, 0 if source is None else source + 1)
        self.requests[-1].append((call.id, request))
        if call.kind == "signoff":
            self.provider.perform(f"offer {call.id}", request._replace(kind="offer"), is_wrong)
            return self.provider.perform(str(call.id), request._replace(kind="payment"), is_wrong)
        if call.kind in STEPS:
            return self.provider.perform(str(call.id), request, is_wrong)
        if call.kind == "label":
            self.labels[f"account-{call.account}"] = str(request.argument)
        return answer(request.argument) if call.kind in ("ask", "approve") else 0
