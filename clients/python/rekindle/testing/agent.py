"""An agent in memory: runs one session on the real worker runtime, with a protocol monitor and simulated time.

It acts only when every task is blocked, and then does one thing, so a run is reproducible.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import math
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import partial

from .. import codecs
from ..codecs.envelope import Part
from ..durations import milliseconds
from ..errors import SessionCancelled, SessionError, SessionFailed, SessionPaused, SessionTimedOut
from ..worker import introspection
from ..worker.connection import Header
from ..worker.host import Host
from ..worker.instance import Instance
from .errors import Deadlock, ProtocolViolation, unknown_role
from .journal import Answer, Emission, Journal, Request
from .plan import Crash, Outcome, Payload, Plan

Action = tuple[Hashable, Callable[[], None]]

_POLL_INTERVAL = 0.001
_SETTLE_ITERATIONS = 1000
# A role that waits for something other than the agent gets this many polls before time is skipped, or a deadlock is
# reported.
_POLLS_BEFORE_SKIP = 500
_POLLS_BEFORE_DEADLOCK = 10_000


class Agent:
    """One run. With a `baseline`, steps return their recorded outcomes instead of running again."""

    def __init__(
        self, plan: Plan, loop: asyncio.AbstractEventLoop, crash: Crash | None, baseline: Outcome | None
    ) -> None:
        self._plan = plan
        self._loop = loop
        self._crash = crash
        self._baseline = baseline or Outcome()
        self._host = Host(plan.app, loop, self._on_write)
        self._host.on_exception = self._on_exception
        self._now_ms = plan.start_ms
        self._journals = {name: Journal(name, machine, self._now_ms) for name, machine in plan.machines.items()}
        self._roles = [self._journals[name] for name in plan.app.roles]
        self._signals = list(plan.signals)
        self._frames: deque[tuple[int, Header, bytes]] = deque()
        self._completed: dict[tuple[str, int], tuple[Header, bytes]] = {}
        self._exceptions: dict[str, BaseException] = {}
        self._ids = itertools.count(1)
        self._orders = itertools.count(1)
        self._outcome = Outcome()
        for name in plan.app.roles:
            self._outcome.outputs[name], self._outcome.streams[name], self._outcome.events[name] = [], [], []

    async def run(self) -> Outcome:
        """Runs the session to its end."""
        try:
            for role in self._roles:
                self._start(role)
            polls = 0
            while not self._outcome.inconclusive:
                await self._settle()
                if self._read_frames() or await self._crash_if_due() or self._act():
                    polls = 0
                elif self._finished():
                    break
                elif self._advance(polls):
                    polls = 0
                else:
                    polls += 1
                    await asyncio.sleep(_POLL_INTERVAL)
        finally:
            for id in list(self._host.instances):
                await self._abort(id)
            self._host.close()
        self._outcome.elapsed_ms = self._now_ms - self._plan.start_ms
        return self._outcome

    # The worker

    def _on_write(self, id: int, header: str, parts: Sequence[Part]) -> None:
        self._frames.append((id, json.loads(header), b"".join(parts)))

    def _on_exception(self, instance: Instance, error: BaseException) -> None:
        self._exceptions[instance.start["role"]] = error

    async def _settle(self) -> None:
        for _ in range(_SETTLE_ITERATIONS):
            await asyncio.sleep(0)
            if not introspection.has_ready_callbacks(self._loop):
                return

    def _start(self, role: Journal) -> None:
        role.begin_incarnation(next(self._ids))
        role.incarnation += 1
        plan, send = self._plan, partial(self._host.receive, role.instance)
        if role.checkpoint is not None:
            send({"type": "restore", "content_type": role.checkpoint[0]}, role.checkpoint[1])
        start = {
            "type": "start",
            "session": plan.session,
            "generation": 1,
            "role": role.name,
            "incarnation": role.incarnation,
        }
        stopping = self._outcome.error is not None
        send(
            start | {"seed": plan.seed, "now": role.checkpoint_ms, "stopping": stopping, "content_type": plan.input[0]},
            plan.input[1],
        )
        send({"type": "due"}, b"")

    async def _abort(self, id: int) -> None:
        self._host.receive(id, {"type": "abort"}, b"")
        await self._settle()
        while id in self._host.instances:
            await asyncio.sleep(_POLL_INTERVAL)

    # Frames from the roles

    def _read_frames(self) -> bool:
        """Reads up to the next crash."""
        progressed = False
        while self._frames and self._due_crash() is None:
            id, header, body = self._frames.popleft()
            role = next((role for role in self._roles if role.instance == id), None)
            if role is not None and header["type"] not in ("idle", "log"):
                self._on_frame(role, header, (header.get("content_type", ""), body))
                progressed = True
        return progressed

    def _on_frame(self, role: Journal, header: Header, payload: Payload) -> None:
        kind = header["type"]
        peer = header.get("to" if kind == "send" else "from")
        if peer is not None and peer not in self._journals:
            raise ProtocolViolation(f"role `{role.name}` called `ctx.{kind}`, but {unknown_role(peer, self._journals)}")
        if kind in ("send", "output", "stream"):
            self._host.receive(role.instance, {"type": "credit", "bytes": len(payload[1]) + 64}, b"")
        if kind in ("receive", "step", "sleep"):
            role.pending[header["request"]] = Request(header, self._now_ms)
            if kind == "sleep":
                role.deadlines.setdefault(header["key"], self._now_ms + header["ms"])
        elif kind == "complete":
            self._completed[role.name, header["request"]] = (header, payload[1])
            self._outcome.inconclusive |= header["outcome"] == "unknown" and not self._plan.strict
        elif kind == "send":
            action = f"sent `{header['label']}` to `{header['to']}`"
            if role.is_new(Emission(action, payload)):
                self._transmit(role, header["to"], header["label"], payload)
                self._note(role, action)
        elif kind == "output" and role.is_new(Emission("emitted an output", payload)):
            self._outcome.outputs[role.name].append(payload)
            self._note(role, "emitted an output")
        elif kind == "stream" and not role.replaying:
            self._outcome.streams[role.name].append(payload)
        elif kind == "checkpoint":
            self._host.receive(role.instance, {"type": "due"}, b"")
            role.pending.clear()
            if not role.replaying:
                role.save(payload)
                self._note(role, "saved a checkpoint")
        elif kind == "cancelled":
            role.pending.clear()
            role.done = False
        elif kind == "done":
            self._on_done(role, header, payload)
        elif kind == "failed":
            self._on_failure(role, header["error"])

    def _transmit(self, role: Journal, to: str, label: str, payload: Payload) -> None:
        edge = role.machine.find(role.state, to, True, label)
        if edge is None:
            expected = role.machine.expected(role.state)
            raise ProtocolViolation(
                f"role `{role.name}` sent `{label}` to `{to}`, but the protocol expects it to {expected}"
            )
        role.state = edge.target
        self._journals[to].inbox.setdefault(role.name, deque()).append((label, payload, role.now_ms))
        self._outcome.messages.append((role.name, to, label))

    def _on_done(self, role: Journal, header: Header, payload: Payload) -> None:
        role.done, role.has_compensations = True, header["compensations"]
        role.pending.clear()
        if role.unrepeated or (role.unreplayed and role.unreplayed[0].request is not None):
            raise role.divergence()
        if "error" in header:
            self._stop(SessionFailed, "failed", header["error"], self._exceptions.get(role.name))
        elif self._outcome.error is None:
            if role.state in role.machine.edges:
                expected = role.machine.expected(role.state)
                raise ProtocolViolation(f"role `{role.name}` returned, but the protocol expects it to {expected}")
            if role is self._roles[0]:
                self._outcome.result = payload

    def _on_failure(self, role: Journal, error: str) -> None:
        role.restarts += 1
        if role.restarts > self._plan.app.settings.get("max_restarts", 7):
            reason = f"role `{role.name}` failed {role.restarts} times: {error}"
            raise SessionPaused(f"the session is paused: {reason}", reason) from self._exceptions.get(role.name)
        self._start(role)

    def _stop(self, kind: type[SessionError], ending: str, reason: str, cause: BaseException | None = None) -> None:
        if self._outcome.error is None:
            waits = self._describe_waits() if kind is SessionTimedOut else ""
            self._outcome.error = kind(f"the session {ending}: {reason}{waits}", reason)
            self._outcome.error.__cause__ = cause

    # Crashes

    def _note(self, role: Journal, event: str) -> None:
        self._outcome.events[role.name].append(event)

    def _due_crash(self) -> Journal | None:
        crash = self._crash
        if crash is None or crash.step is not None or len(self._outcome.events[crash.role]) < crash.event:
            return None
        role = self._journals[crash.role]
        return None if role.running else role

    async def _crash_if_due(self) -> bool:
        role = self._due_crash()
        if role is not None:
            self._crash = None
            await self._abort(role.instance)
            self._start(role)
        return role is not None

    # Answers

    def _act(self) -> bool:
        """Does the one thing that comes next without advancing time."""
        if any(self._replay(role) for role in self._roles):
            return True
        if any(role.replaying and self._is_idle(role) for role in self._roles):
            raise next(role for role in self._roles if role.replaying and self._is_idle(role)).divergence()
        if any(self._play_external(self._journals[name]) for name in self._plan.app.externals):
            return True
        if any(self._run_step(role) for role in self._roles):
            return True
        if self._baseline.schedule and any(role.replaying or self._is_executing(role) for role in self._roles):
            return False
        actions = [action for role in self._roles if not role.replaying for action in self._actions(role)]
        if not actions:
            return False
        identity, perform = min(actions, key=lambda action: self._baseline.schedule.get(action[0], math.inf))
        self._outcome.schedule[identity] = len(self._outcome.schedule)
        perform()
        return True

    def _replay(self, role: Journal) -> bool:
        if not role.unreplayed:
            return False
        request, header, body = role.unreplayed[0]
        if request is not None:
            number = role.find_replayed_request()
            if number is None:
                return False
            del role.pending[number]
            header = header | {"request": number}
        role.unreplayed.popleft()
        self._host.receive(role.instance, header, body)
        return True

    def _play_external(self, role: Journal) -> bool:
        for sender, queue in role.inbox.items():
            if queue and (edge := role.machine.find(role.state, sender, False, queue[0][0])):
                role.state = edge.target
                queue.popleft()
                return True
        for signal in self._signals:
            edge = next(
                (e for e in role.machine.edges.get(role.state, ()) if e.sends and e.label == signal.label), None
            )
            if (
                edge
                and signal.role == role.name
                and self._plan.start_ms + milliseconds(signal.after, "after") <= self._now_ms
            ):
                self._signals = [other for other in self._signals if other is not signal]
                role.now_ms = self._now_ms
                self._transmit(role, edge.peer, edge.label, codecs.join(codecs.encode(signal.payload)))
                return True
        return False

    def _run_step(self, role: Journal) -> bool:
        for number, (header, _) in role.pending.items():
            if role.unreplayed or header["type"] != "step" or number in role.running or not self._may_run(header):
                continue
            key = header["key"]
            if self._crash == Crash(role.name, step=key):
                role.interrupted.add(key)
                self._crash = Crash(role.name)
                return True
            if self._due_crash() is role:
                return False
            role.running.add(number)
            recorded = self._baseline.steps.get((role.name, key))
            if recorded is None or key in role.interrupted:
                unknown = header["begin"] and key in role.interrupted
                self._host.receive(role.instance, {"type": "run", "request": number, "unknown": unknown}, b"")
            else:
                self._completed[role.name, number] = recorded
            return True
        return False

    def _may_run(self, step: Header) -> bool:
        """Compensations run newest first across all roles."""
        if "compensates" not in step:
            return True
        orders = [step["compensates"]]
        for role in self._roles:
            waiting = [r.header["compensates"] for r in role.pending.values() if "compensates" in r.header]
            if not waiting and not (role.done and not role.has_compensations):
                return False
            orders += waiting
        return bool(step["compensates"] == max(orders))

    def _is_executing(self, role: Journal) -> bool:
        return any((role.name, number) not in self._completed for number in role.running)

    def _actions(self, role: Journal) -> Iterator[Action]:
        stopping = self._outcome.error is not None
        if stopping and not role.cancelled and not role.running and (not role.done or role.has_compensations):
            yield (role.name, "cancel"), partial(self._cancel, role)
            return
        for number, request in role.pending.items():
            header = request.header
            if (role.name, number) in self._completed:
                yield (role.name, header["key"]), partial(self._conclude_step, role, number)
            elif header["type"] == "sleep" and role.deadlines[header["key"]] <= self._now_ms:
                yield (role.name, header["key"]), partial(self._fire, role, number)
            elif header["type"] == "receive" and not stopping:
                for sender, queue in role.inbox.items():
                    if (
                        queue
                        and header.get("from", sender) == sender
                        and role.machine.find(role.state, sender, False, queue[0][0])
                    ):
                        yield (role.name, sender, role.received), partial(self._deliver, role, number, sender)

    def _answer(self, role: Journal, number: int | None, header: Header, body: bytes, event: str) -> None:
        request = None if number is None else role.pending.pop(number)
        role.answers.append(Answer(request, header, body))
        self._note(role, event)
        self._host.receive(role.instance, header | {"request": number}, body)

    def _cancel(self, role: Journal) -> None:
        assert self._outcome.error is not None
        role.cancelled = True
        self._answer(role, None, {"type": "cancel", "reason": self._outcome.error.reason}, b"", "was cancelled")

    def _conclude_step(self, role: Journal, number: int) -> None:
        step = role.pending[number].header
        complete, body = self._outcome.steps[role.name, step["key"]] = self._completed.pop((role.name, number))
        role.running.discard(number)
        role.now_ms = self._now_ms
        if complete["outcome"] == "ok":
            role.restarts = 0
        header = complete | {"type": "result", "order": next(self._orders), "now": role.now_ms}
        self._answer(role, number, header, body, f"finished step `{step['name']}`")

    def _fire(self, role: Journal, number: int) -> None:
        role.now_ms = self._now_ms
        self._answer(role, number, {"type": "fired", "now": role.now_ms}, b"", "woke from a sleep")

    def _deliver(self, role: Journal, number: int, sender: str) -> None:
        label, (content_type, body), sent_ms = role.inbox[sender].popleft()
        edge = role.machine.find(role.state, sender, False, label)
        assert edge is not None
        role.state, role.now_ms, role.received, role.restarts = (
            edge.target,
            max(role.now_ms, sent_ms),
            role.received + 1,
            0,
        )
        header = {"type": "message", "from": sender, "label": label, "content_type": content_type, "now": role.now_ms}
        self._answer(role, number, header, body, f"received `{label}` from `{sender}`")

    # Time

    def _finished(self) -> bool:
        if self._outcome.error is not None:
            return all(role.done and not role.has_compensations for role in self._roles)
        return all(role.done for role in self._roles)

    def _is_idle(self, role: Journal) -> bool:
        instance = self._host.instances.get(role.instance)
        if instance is None:
            return True
        return instance.is_blocked() and instance not in introspection.instances_with_timers(self._loop)

    def _advance(self, polls: int) -> bool:
        """Skips to the next timer, signal or cancellation. Returns False if real work has to finish first."""
        if any(map(self._is_executing, self._roles)):
            return False
        start_ms, plan = self._plan.start_ms, self._plan
        times = [
            r.deadlines[q.header["key"]] for r in self._roles for q in r.pending.values() if q.header["type"] == "sleep"
        ]
        times += [start_ms + milliseconds(signal.after, "after") for signal in self._signals]
        endings: list[tuple[int | None, type[SessionError], str, str]] = [
            (plan.cancel_after_ms, SessionCancelled, "was cancelled", "`cancel_after` has passed"),
            (plan.app.settings.get("timeout_ms"), SessionTimedOut, "timed out", "the app's timeout has passed"),
        ]
        stops = sorted(
            ((start_ms + e[0], e[1:]) for e in endings if e[0] is not None and not self._outcome.error),
            key=lambda s: s[0],
        )
        next_ms = min((time for time in times if time > self._now_ms), default=None)
        patience = _POLLS_BEFORE_DEADLOCK if next_ms is None and not stops else _POLLS_BEFORE_SKIP
        if polls < patience and not all(map(self._is_idle, self._roles)):
            return False
        if stops and (next_ms is None or stops[0][0] < next_ms):
            self._now_ms = max(self._now_ms, stops[0][0])
            self._stop(*stops[0][1])
        elif next_ms is not None:
            self._now_ms = next_ms
        else:
            raise self._deadlock()
        return True

    def _deadlock(self) -> Exception:
        for role in self._roles:
            if role.replaying:
                return role.divergence()
        return Deadlock(f"no role can continue:{self._describe_waits()}")

    def _describe_waits(self) -> str:
        """One indented line for each role that has yet to act."""
        lines = []
        for role in self._journals.values():
            expected = role.machine.expected(role.state)
            if role.name in self._plan.app.externals:
                if labels := [edge.label for edge in role.machine.edges.get(role.state, ()) if edge.sends]:
                    lines.append(f"the external role `{role.name}` must {expected}: {self._hint(role.name, labels)}")
            elif not role.done:
                waits = " and ".join(map(str, role.pending.values())) or "something outside the session"
                lines.append(f"role `{role.name}` waits for {waits}; the protocol expects it to {expected}")
        return "".join(f"\n  {line}" for line in lines)

    def _hint(self, role: str, labels: list[str]) -> str:
        if any(signal.role == role and signal.label in labels for signal in self._signals):
            return "its signal is not due yet"
        if self._plan.command_line:
            return "pass " + " or ".join(f"`--signal {role}:{label}`" for label in labels)
        return "pass `signals=`"
