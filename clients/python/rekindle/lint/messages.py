"""Applies a role's sends and receives to one path of the lint. The rules are those of `agent/core/src/channels/`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from ..errors import PayloadError, Timeout
from .findings import Finding, Place, suggestion
from .frames import Body, Frame, Outcomes
from .machine import CRASH, Cursor, Move, family_of, listed
from .merging import repeat
from .paths import Branch, Path
from .scripts import Event
from .values import ENDLESS, NONE, UNKNOWN, Call, Choices, Known, Many, Prefixed, Received, Table, Value, text_of

_MAX_INTERLEAVED_MEMBERS = 4
"""The members of a larger family are tried in one order only."""


class Exchange:
    """One call of a method of the context."""

    def __init__(self, frame: Frame, place: Place, call: Call) -> None:
        self._frame = frame
        self._place = place
        self._call = call
        self._walk = frame.walk
        self._machine = frame.walk.machine
        self._walk.messages += 1

    def send(self, path: Path) -> Outcomes:
        """`ctx.send`"""
        to, label = self._call.argument(0, "to"), self._call.argument(1, "label")
        self._frame.may_raise(path, PayloadError)
        if not self._walk.is_ordered:
            self._check_names(True, to, label)
            return [(path, NONE)]
        if self._walk.is_in_task:
            return [(self._record(path, Event(self._finding(_sending(to, label), ""), to, label)), NONE)]
        cursors = self._after_send(path.cursor, to, label)
        if not cursors:
            self._violate(path, _sending(to, label))
            self._check_names(True, to, label)
        return [(self._walk.graph.advance(path, self._place, cursor), NONE) for cursor in dict.fromkeys(cursors)]

    def link(self, path: Path) -> Outcomes:
        """`ctx.link`"""
        return [(after, UNKNOWN) for after, _ in self.send(path)]

    def receive(self, path: Path) -> Outcomes:
        """`ctx.receive`"""
        # A timeout of asyncio may surround the call.
        self._frame.may_raise(path, Timeout, is_deliberate=self._call.argument(None, "timeout") != NONE)
        if (label := text_of(self._call.argument(1, "type"))) is not None:
            problem = f"`ctx.receive` cannot wait for the label `{label}`: its second argument is the payload's type"
            self._walk.mistakes.append(Finding(self._place, problem, "check the `label` of the message"))
        if self._walk.is_in_task:
            return self._record_receive(path, self._call.argument(0, "from_"))
        return [(after, message) for after, message, _ in self._next(path, self._call.argument(0, "from_"))]

    def gather(self, path: Path) -> Outcomes:
        """`ctx.gather`"""
        self._walk.require_no_tasks(path, self._place, "calls `ctx.gather`")
        self._frame.may_raise(path, Timeout)
        if (family := self._family()) is None:
            return [(path, UNKNOWN)]
        arrivals = self._arrivals(path, Known(family))
        if not arrivals:
            return [] if self._walk.is_ordered else [(path, UNKNOWN)]
        labels = {move.label for _, move in arrivals}
        ends = self._after_gather(path.cursor, family, labels) if self._walk.is_ordered else [path.cursor]
        choices = self._choices(labels)
        replies = Many(tuple(Received(Prefixed(f"{family}["), Known(it, choices=choices)) for it in sorted(labels)))
        path = path._replace(has_seen_crash=path.has_seen_crash or CRASH in labels)
        return [(self._walk.graph.advance(path, self._place, end), replies) for end in ends]

    def collect(self, path: Path, body: Body) -> list[Path]:
        """A loop over `ctx.collect`. Returns the paths on which the messages have run out."""
        if (family := self._family()) is None:
            return [path, *body([(path, UNKNOWN)])]
        finished = [] if self._walk.is_ordered else [path]

        def iteration(paths: list[Path]) -> list[Path]:
            last: Outcomes = []
            others: Outcomes = []
            for before in paths:
                self._walk.require_no_tasks(before, self._place, "reads `ctx.collect`")
                self._frame.may_raise(before, Timeout)
                for after, message, move in self._next(before, Known(family)):
                    (last if move and self._is_last(after.cursor, move) else others).append((after, message))
            finished.extend(body(last))
            continuing = body(others)
            finished.extend(it for it in continuing if it.has_seen_crash or not self._walk.is_ordered)
            return continuing

        repeat(self._walk, [path], iteration)
        return finished

    def dispatch(self, path: Path) -> Outcomes:
        """`ctx.dispatch`"""
        self._walk.require_no_tasks(path, self._place, "calls `ctx.dispatch`")
        self._frame.may_raise(path)
        family = self._family()
        if family is not None:
            self._check_names(True, Known(f"{family}[*]"), self._call.argument(None, "label", UNKNOWN))
        if family is None or not self._walk.is_ordered:
            return [(path, UNKNOWN)]
        if any(argument.can_talk() for argument in list(self._call.parts())[1:]):
            path = self._walk.doubt(path, self._place, "the items of `ctx.dispatch` may send or receive")
        ends = self._after_pool(path.cursor, family)
        if not ends:
            self._violate(path, f"dispatches to `{family}`")
        outcomes: Outcomes = [(self._walk.graph.advance(path, self._place, end), UNKNOWN) for end in ends]
        if self._call.argument(1, "items") is ENDLESS:
            for after, _ in outcomes:
                self._walk.graph.end(after)
            return []
        self._walk.sent.update(it.label for it in self._machine.all_moves if it.sends and family_of(it.peer) == family)
        for after, _ in outcomes:
            self._frame.may_raise(after)
        return outcomes

    def after_event(self, cursor: Cursor, event: Event) -> list[Cursor]:
        """The positions after a task's event. There are none if the protocol does not allow it here."""
        if event.sender is None:
            return self._after_send(cursor, event.peer, event.label)
        self._walk.spend(1)
        arrivals = [arrival for arrival in self._machine.receives(cursor) if _covers(event.peer, arrival[1].peer)]
        if self._walk.interleaving and arrivals:
            self._walk.interleaving.received.setdefault(self._place, set()).update(move.label for _, move in arrivals)
        if event.sender not in self._representatives(move.peer for _, move in arrivals):
            return []
        expected = event.sender, text_of(event.label)
        return [self._machine.take(start, move) for start, move in arrivals if (move.peer, move.label) == expected]

    def _record(self, path: Path, event: Event) -> Path:
        assert self._walk.interleaving and self._walk.interleaving.events is not None
        point = self._walk.graph.add([path.point])
        self._walk.interleaving.events[point] = event
        return path._replace(point=point)

    def _record_receive(self, path: Path, sender: Value) -> Outcomes:
        assert self._walk.interleaving
        action = self._finding(_waiting(sender), "")
        moves = [move for move in self._machine.all_moves if not move.sends and _covers(sender, move.peer)]
        moves = [move for move in moves if move.label in self._walk.interleaving.possible.get(self._place, ())] or moves
        labels = self._choices(move.label for move in moves)
        senders = Choices("sender", frozenset(move.peer for move in moves))
        outcomes: Outcomes = []
        for peer, label in dict.fromkeys((move.peer, move.label) for move in moves):
            message = Received(Known(peer, choices=senders), Known(label, choices=labels))
            outcomes.append((self._record(path, Event(action, sender, message.label, peer)), message))
        return outcomes or [(self._record(path, Event(action, sender, UNKNOWN, "")), UNKNOWN)]

    def _after_send(self, cursor: Cursor, to: Value, label: Value) -> list[Cursor]:
        moves = [move for move in self._moves(cursor) if move.sends and _fits(label, move.label)]
        if (name := text_of(to)) is not None:
            groups = [self._receivers(name)]
            if groups == [[]]:
                return [cursor]
        else:
            peers = list(dict.fromkeys(move.peer for move in moves if _fits(to, move.peer)))
            groups = [[peer] for peer in self._representatives(peers)]
            # An unknown name may also be a range.
            groups += [[peer for peer in peers if family_of(peer) == family] for family in self._machine.families]
            groups += [group for group in self._machine.families.values() if group[0] in peers]
        labels = dict.fromkeys(move.label for move in moves)
        ends = (self._multicast(cursor, group, text) for group in groups if group for text in labels)
        return [end for end in ends if end is not None]

    def _receivers(self, name: str) -> list[str]:
        family = family_of(name)
        if family in self._machine.families and name in (family, f"{family}[*]"):
            members = self._machine.families[family]
        elif bounds := re.fullmatch(r".*\[(\d{1,4})\.\.(\d{1,4})\]", name):
            members = [f"{family}[{index}]" for index in range(int(bounds[1]), int(bounds[2]) + 1)]
        else:
            return [name]
        return [member for member in members if member != self._machine.name]

    def _multicast(self, cursor: Cursor, peers: list[str], label: str) -> Cursor | None:
        for peer in peers:
            move = next((it for it in self._moves(cursor) if it[:3] == (peer, True, label)), None)
            if move is None:
                return None
            cursor = self._machine.take(cursor, move)
        self._walk.sent.add(label)
        return cursor

    def _next(self, path: Path, sender: Value) -> list[tuple[Path, Value, Move | None]]:
        """One outcome for each message that may arrive."""
        arrivals = self._arrivals(path, sender)
        if not arrivals:
            return [] if self._walk.is_ordered else [(path, UNKNOWN, None)]
        rivals = {event.sender for task in path.tasks for event, _ in task.options()}
        if any(move.peer in rivals for _, move in arrivals):
            self._walk.lose(self._place, "one of its tasks may be waiting for the same message")
        labels = self._choices(move.label for _, move in arrivals)
        senders = Choices("sender", frozenset(move.peer for _, move in arrivals))
        tried = self._representatives(move.peer for _, move in arrivals)
        outcomes: list[tuple[Path, Value, Move | None]] = []
        for cursor, move in (arrival for arrival in arrivals if arrival[1].peer in tried):
            message = Received(Known(move.peer, choices=senders), Known(move.label, choices=labels))
            if not self._walk.is_ordered:
                outcomes.append((path, message, None))
                continue
            # The walk, and not the protocol, chooses among the senders that an unknown name may stand for.
            is_branch = len(labels.names) > 1 and isinstance(sender, Known) and not path.tasks
            branch = Branch(self._machine.name, move) if is_branch else None
            after = self._walk.graph.advance(path, self._place, self._machine.take(cursor, move), branch)
            outcomes.append((after._replace(has_seen_crash=path.has_seen_crash or move.label == CRASH), message, move))
        return outcomes

    def _arrivals(self, path: Path, sender: Value) -> list[tuple[Cursor, Move]]:
        """The receives that the protocol allows from a sender. It is a violation if there are none."""
        if self._walk.is_ordered:
            possible = self._machine.receives(path.cursor)
        else:
            possible = list({it[:3]: (path.cursor, it) for it in self._machine.all_moves if not it.sends}.values())
        self._walk.spend(len(possible) // 8)
        arrivals = [arrival for arrival in possible if _covers(sender, arrival[1].peer)]
        may_rest = self._machine.may_rest(path.cursor) and (arrivals or not possible)
        if may_rest and not possible:
            self._walk.final_waits.append(self._place)
        if may_rest or (path.may_be_late and not arrivals):
            self._walk.graph.end(self._walk.graph.advance(path, self._place, path.cursor))
        elif not arrivals:
            self._violate(path, _waiting(sender))
            self._check_names(False, sender, UNKNOWN)
        return arrivals

    def _after_gather(self, start: Cursor, family: str, labels: set[str]) -> list[Cursor]:
        """Also adds the labels of later members to `labels`."""
        ends: dict[Cursor, None] = {}
        queue = [(start, frozenset(self._machine.families[family]), "")]
        seen = set(queue)
        for cursor, due, previous in queue:
            moves = [move for move in self._moves(cursor) if not move.sends and move.peer in due]
            if not moves or (previous not in ("", CRASH) and all(move.label != previous for move in moves)):
                ends[cursor] = None
                continue
            for move in (move for move in moves if move.peer == moves[0].peer):
                labels.add(move.label)
                after = self._machine.take(cursor, move)
                state = after, due - {move.peer}, move.label if after.fork is None else ""
                if move.fork is not None and after.fork is None:
                    ends[after] = None
                elif state not in seen:
                    seen.add(state)
                    queue.append(state)
        return list(ends)

    def _after_pool(self, start: Cursor, family: str) -> list[Cursor]:
        """A family of one has no fork that would mark the end of its pool, so any later position may be the end."""
        ends: dict[Cursor, None] = {}
        queue = [start]
        for cursor in queue:
            moves = [move for move in self._moves(cursor) if family_of(move.peer) == family]
            for fork in {move.fork for move in moves if move.fork is not None}:
                if (join := self._machine.skip_lanes(cursor, fork, family)) is None:
                    self._walk.lose(self._place, "its pool runs in a `par` with other messages")
                else:
                    ends[join] = None
            for after in (Cursor(move.target) for move in moves if move.fork is None):
                if after not in ends:
                    ends[after] = None
                    queue.append(after)
        return list(ends)

    def _is_last(self, after: Cursor, move: Move) -> bool:
        if after.fork is not None:
            return False
        return move.fork is not None or all(family_of(it.peer) != family_of(move.peer) for it in self._moves(after))

    def _moves(self, cursor: Cursor) -> list[Move]:
        moves = self._machine.moves(cursor)
        self._walk.spend(1 + len(moves) // 32)
        return moves

    def _representatives(self, peers: Iterable[str]) -> list[str]:
        chosen: dict[str, str] = {}
        for peer in peers:
            is_large = len(self._machine.families.get(family_of(peer), ())) > _MAX_INTERLEAVED_MEMBERS
            chosen.setdefault(family_of(peer) if is_large else peer, peer)
        return list(chosen.values())

    def _choices(self, labels: Iterable[str]) -> Choices:
        """Also checks the keys of a dictionary of payload types."""
        choices = Choices("label", frozenset(labels))
        if isinstance(types := self._call.argument(1, "type"), Table):
            subject = Known("", choices=choices)
            self._walk.comparisons.note(self._place, self._walk.role, subject, types.keys, is_shared=True)
        return choices

    def _family(self) -> str | None:
        name = text_of(self._call.argument(0, "family"))
        families = self._machine.families
        if name is None and len(families) == 1:
            return next(iter(families))
        if name is None:
            self._walk.lose(self._place, "the name of the family is computed")
        elif family_of(name) in families:
            return family_of(name)
        else:
            problem = f"`{name}` is not a family of the protocol"
            self._walk.mistakes.append(Finding(self._place, problem, suggestion(name, families)))
        return None

    def _check_names(self, sends: bool, peer: Value, label: Value) -> None:
        """Reports a peer or a label that is wrong in every state, even if other paths pass right ones to this call."""
        moves = [move for machine in self._walk.machines for move in machine.all_moves if move.sends == sends]
        peers = {family_of(move.peer) for move in moves}
        name = peer.prefix if isinstance(peer, Prefixed) and "[" in peer.prefix else text_of(peer)
        text = text_of(label)
        if name and not peer.has_message() and family_of(name) not in map(family_of, self._machine.roles):
            problem = f"the protocol has no role `{family_of(name)}`"
            hint = suggestion(family_of(name), peers)
        elif text and _is_literal(label) and all(move.label != text for move in moves):
            labels = {move.label for move in moves if not name or family_of(move.peer) == family_of(name)}
            problem = f"the protocol has only {listed(labels)} for that" if labels else "the protocol never allows that"
            hint = suggestion(text, labels)
        else:
            return
        self._walk.mistakes.append(self._finding(_sending(peer, label) if sends else _waiting(peer), problem, hint))

    def _violate(self, path: Path, action: str) -> None:
        problem = f"the protocol requires it to {self._machine.expected(path.cursor)}"
        self._walk.graph.violate(path, self._finding(action, problem))

    def _finding(self, action: str, problem: str, hint: str = "") -> Finding:
        callers = [it.seen_from(self._place) for it, _ in self._frame.callers if it[:2] != self._place[:2]]
        origin = f" (called from {', '.join(reversed(callers))})" if callers else ""
        return Finding(self._place, f"role `{self._walk.role}` {action}{origin}, but {problem}", hint)


def _is_literal(value: Value) -> bool:
    return isinstance(value, Known) and not value.is_computed and not value.choices


def _fits(value: Value, name: str) -> bool:
    if isinstance(value, Prefixed):
        return name.startswith(value.prefix) or (".." in value.prefix and family_of(name) == family_of(value.prefix))
    return text_of(value) == name if isinstance(value, Known) else True


def _covers(sender: Value, peer: str) -> bool:
    return sender == NONE or _fits(sender, peer) or text_of(sender) in (family_of(peer), f"{family_of(peer)}[*]")


def _shown(value: Value) -> str:
    text = f"{value.prefix}…" if isinstance(value, Prefixed) else text_of(value)
    return "" if text is None else f"`{text}`"


def _sending(to: Value, label: Value) -> str:
    return f"sends {_shown(label) or 'a message'} to {_shown(to) or 'a role'}"


def _waiting(sender: Value) -> str:
    return f"waits for a message from {_shown(sender) or 'any role'}"
