"""One run of a session: the roles on the real worker runtime in this process, and the cluster behind a pipe.

Roles take turns in a fixed order, and a turn lasts until its role is blocked. A step ends only when no role can move,
and time passes only when no step runs. A crash and its replay fit into one turn, so the other roles cannot observe
them, and every race resolves as in the run without a crash.
"""

from __future__ import annotations

import asyncio
import inspect
import json
import logging
import re
from collections.abc import Sequence
from functools import partial
from typing import Any

from .. import hooks
from ..app import App
from ..codecs.envelope import Part
from ..errors import SessionError, UsageError
from ..worker.host import Host
from ..worker.instance import Instance
from ..worker.replay.observation import FAILURE_LOGGER
from ..worker.loading import Loader
from ..worker.steps import stragglers
from ..worker.transport import Header, introspection, loops
from ..worker.transport.lease import Lease
from . import errors
from .attempts import Attempts
from .cluster import Cluster, Frame
from .plan import Crash, Outcome, Plan, family_of, step_loop
from .player import Player

_POLL_INTERVAL = 0.001
_SETTLE_ITERATIONS = 1000
# A role that waits for something other than the cluster gets this many polls before its turn ends, time is skipped, or
# a deadlock is reported.
_POLLS_PER_TURN = 200
_POLLS_BEFORE_SKIP = 500
_POLLS_BEFORE_DEADLOCK = 10_000

# A test provokes failures, and reports those that matter. Without a handler, Python would print each one.
logging.getLogger(FAILURE_LOGGER).addHandler(logging.NullHandler())


class Session:
    """With a `baseline`, steps return their recorded outcomes instead of running again."""

    def __init__(
        self,
        plan: Plan,
        cluster: Cluster,
        loop: asyncio.AbstractEventLoop,
        crash: Crash | None,
        baseline: Outcome | None,
    ) -> None:
        self._plan = plan
        self._cluster = cluster
        self._loop = loop
        self._crash = crash
        self._is_baseline = baseline is None
        self._outcome = Outcome(restless=baseline.restless if baseline else set())
        self._attempts = Attempts(baseline.steps if baseline and not plan.may_roll_back else {})
        self._interrupted: tuple[str, str] | None = None
        self._hosts = {app.name: self._create_host(app) for app in plan.deployed}
        self._players: dict[str, Player] = {}
        self._by_instance: dict[int, Player] = {}
        self._unnamed: dict[int, tuple[Host, list[Frame]]] = {}
        """Instances whose `start` frame has yet to arrive."""
        self._now_ms = plan.start_ms
        self._signals = list(plan.signals)
        self._spare_answers = [it for it in plan.signals if not it.role] if crash and plan.may_roll_back else []
        self._cancel_ms = None if plan.cancel_after_ms is None else plan.start_ms + plan.cancel_after_ms
        self._expected: dict[str, str] = {}
        self._waits_at_timeout = ""
        self._is_over = False
        self._woken: asyncio.Future[None] | None = None

    async def run(self) -> Outcome:
        """Runs the session to its end."""
        plan, outcome = self._plan, self._outcome
        try:
            plan.start(self._cluster)
            self._cluster.request("describe")
            self._send_signals()
            self._sync()
            for role in self._expected:
                if family_of(role) in plan.app.roles:
                    outcome.outputs.setdefault(role, [])
                    outcome.streams.setdefault(role, [])
                    outcome.events.setdefault(role, [])
            polls = 0
            while not self._is_over and plan.mocks.refusal is None:
                if await self._take_turns() or self._end_step() or self._report_idle() or self._skip_time(polls):
                    polls = 0
                else:
                    polls += 1
                    await self._pause()
        finally:
            for host in self._hosts.values():
                for id in list(host.instances):
                    await self._abort(host, id)
                host.resources.close()
        if plan.mocks.refusal is not None:
            raise plan.mocks.refusal
        outcome.steps, outcome.elapsed_ms = self._attempts.outcomes, self._now_ms - plan.start_ms
        return outcome

    # The workers

    def _create_host(self, app: App) -> Host:
        host = Host(app, self._loop, self._on_write)
        host.on_exception = self._on_exception
        host.resources.mocks = self._plan.mocks
        host.loader = Loader(app.load_hooks, self._loop, host.context, self._plan.state, self._load)
        if (loop := step_loop.get()) is not None:
            host.resources.lease = Lease(0, 0, loop)
        return host

    async def _load(self, function: hooks.Hook) -> Any:
        if (loop := step_loop.get()) is not None and inspect.iscoroutinefunction(function):
            return await loops.run_on(loop, partial(hooks.call, function))
        return await hooks.call(function)

    def _on_write(self, id: int, header: str, parts: Sequence[Part]) -> None:
        frame = Frame(id, json.loads(header), b"".join(parts))
        kind, player = frame.header["type"], self._by_instance.get(id)
        if frame.header.get("local"):
            # The real clock decides when a role saves locally, so that would make runs differ.
            return
        if kind == "complete":
            self._attempts.complete(frame)
        elif player is None and kind in ("late", "undid"):
            # The instance counts as crashed, so the step stays in doubt.
            self._loop.call_soon(stragglers.direct, {"id": frame.header["id"]})
        elif player is not None and kind not in ("idle", "log"):
            player.outbox.append(frame)
        self._wake()

    def _on_exception(self, instance: Instance, error: BaseException) -> None:
        if player := self._by_instance.get(instance.link.id):
            player.exception = error

    def _wake(self) -> None:
        if self._woken is not None and not self._woken.done():
            self._woken.set_result(None)

    async def _pause(self) -> None:
        """Lets real time pass, until the next frame at most."""
        self._woken = self._loop.create_future()
        timer = self._loop.call_later(_POLL_INTERVAL, self._wake)
        await self._woken
        timer.cancel()
        await self._settle()

    async def _settle(self) -> None:
        for _ in range(_SETTLE_ITERATIONS):
            await asyncio.sleep(0)
            if not introspection.has_ready_callbacks(self._loop):
                return

    async def _abort(self, host: Host, id: int) -> None:
        self._by_instance.pop(id, None)
        self._attempts.drop(id)
        host.receive(id, {"type": "abort"}, b"")
        await self._settle()
        while id in host.instances:
            await self._pause()

    # Turns

    async def _take_turns(self) -> bool:
        moved = False
        for player in list(self._players.values()):
            if (player.inbox or player.outbox) and not self._is_over:
                await self._take_turn(player)
                moved = True
        return moved

    async def _take_turn(self, player: Player) -> None:
        polls, restless = 0, self._outcome.restless
        while not self._is_over:
            if player.inbox or player.outbox:
                await self._exchange(player)
                polls = 0
            elif player.family in restless or player.is_blocked() or player in self._attempts:
                return
            elif polls < _POLLS_PER_TURN:
                polls += 1
                await self._pause()
            else:
                restless.add(player.family)

    async def _exchange(self, player: Player) -> None:
        """Passes the waiting frames in both directions, up to the crash."""
        while player.inbox and not self._is_doomed(player):
            self._deliver(player, player.inbox.popleft())
        await self._settle()
        while player.outbox and not self._is_doomed(player):
            self._forward(player, player.outbox.popleft())
        if self._is_doomed(player):
            await self._strike(player)
        self._sync()

    def _deliver(self, player: Player, frame: Frame) -> None:
        id, header, body = frame
        kind = header["type"]
        player.note_received(header)
        if kind == "start":
            # A child's generation is a position in the log, which a crash moves.
            header = header | {"seed": self._plan.seed + header["seed"], "generation": 1}
        elif kind == "abort":
            self._attempts.drop(id)
        elif kind == "run" and not self._begin_step(player, header["request"]):
            return
        player.host.receive(id, header, body)
        if kind == "start":
            self._request_checkpoint(player)

    def _forward(self, player: Player, frame: Frame) -> None:
        kind = frame.header["type"]
        errors.check_peer(player.name, frame.header, player.app)
        if kind == "call" and (app := frame.header["app"]) not in self._hosts and app.rpartition(".")[0] not in self._hosts:
            option = "`--app FILE`" if self._plan.command_line else "`apps=[...]`"
            raise UsageError(f"role `{player.name}` calls the app `{app}`, which the test does not have: pass {option}")
        player.note_sent(frame.header)
        self._cluster.send(frame)
        if kind == "checkpoint":
            self._request_checkpoint(player)

    def _request_checkpoint(self, player: Player) -> None:
        """Roles save at every opportunity, so that crashes exercise `ctx.restored`."""
        player.host.receive(player.instance, {"type": "due"}, b"")

    # Steps

    def _begin_step(self, player: Player, request: int) -> bool:
        """Returns whether the role has to run the attempt."""
        key = player.requests.get(request, {}).get("key", "")
        if self._crash == Crash(player.name, step=key):
            self._crash, self._interrupted = Crash(player.name), (player.name, key)
            return False
        return self._attempts.begin(player, request, key, reuse=self._interrupted != (player.name, key))

    def _end_step(self) -> bool:
        frame = self._attempts.release()
        if frame is None:
            return False
        self._by_instance[frame.instance].outbox.append(frame)
        # A lookup that failed leaves its exception, and may be retried.
        is_unknown = frame.header["outcome"] == "unknown" and not frame.body
        if is_unknown and not self._plan.strict and not self._is_baseline:
            self._outcome.inconclusive = self._is_over = True
        return True

    # Crashes

    def _is_doomed(self, player: Player) -> bool:
        crash = self._crash
        if crash is None or crash.role != player.name or crash.step is not None:
            return False
        return player.has_started and len(player.events) >= crash.event

    async def _strike(self, player: Player) -> None:
        crash, self._crash = self._crash, None
        assert crash is not None
        self._outcome.has_crashed = True
        others = [self._players[name] for name in crash.others if name in self._players]
        for victim in (player, *others):
            await self._abort(victim.host, victim.instance)
            victim.host.resources.has_injected_crash = True
            victim.inbox.clear()
            victim.outbox.clear()
            self._cluster.request("kill" if crash.is_failure else "restart", instance=victim.instance)

    # The cluster

    def _sync(self) -> None:
        for frame in self._cluster.sync():
            if not frame.instance:
                self._on_notice(frame.header, (frame.header.get("content_type", ""), frame.body))
            elif frame.instance in self._unnamed:
                self._introduce(frame)
            elif player := self._by_instance.get(frame.instance):
                player.seen += frame.instance == player.instance
                player.inbox.append(frame)

    def _introduce(self, frame: Frame) -> None:
        """Collects the first frames of an instance, until `start` names its role."""
        host, frames = self._unnamed[frame.instance]
        frames.append(frame)
        if frame.header["type"] != "start":
            return
        del self._unnamed[frame.instance]
        session, role = frame.header["session"], frame.header["role"]
        name = self._name(session, role)
        if name not in self._players:
            app = host.app.workflows.get(frame.header.get("workflow", ""), host.app)
            family = family_of(role) if name == role else f"{app.name}/{family_of(role)}"
            self._players[name] = Player(name, family, host)
            self._players[name].app = app
            self._outcome.events[name], self._outcome.families[name] = self._players[name].events, family
        player = self._by_instance[frame.instance] = self._players[name]
        player.begin(frame.instance)
        player.inbox.extend(frames)
        player.seen = len(frames)

    def _name(self, session: str, role: str) -> str:
        return role if session == self._plan.session else f"{session}/{role}"

    def _on_notice(self, notice: Header, payload: tuple[str, bytes]) -> None:
        kind, outcome = notice["type"], self._outcome
        is_own = notice.get("session") == self._plan.session
        if kind == "launched":
            self._unnamed[notice["instance"]] = (self._hosts[notice["app"]], [])
        elif kind == "undo":
            stragglers.direct(notice)
        elif kind == "sent" and is_own:
            outcome.messages.append((notice["from"], notice["to"], notice["label"]))
        elif kind in ("output", "stream"):
            values = outcome.outputs if kind == "output" else outcome.streams
            values.setdefault(self._name(notice["session"], notice["role"]), []).append(payload)
        elif kind in ("published", "replied") and is_own:
            (outcome.published if kind == "published" else outcome.replies).append(payload)
        elif kind == "labelled" and is_own:
            outcome.labels[notice["key"]] = notice["value"]
        elif kind == "retracted" and notice["outputs"]:
            del outcome.outputs[self._name(notice["session"], notice["role"])][-notice["outputs"] :]
        elif kind == "recovered" and not self._plan.may_roll_back and (fault := errors.violation(notice["cause"])):
            raise fault
        elif kind == "paused":
            self._on_pause(notice["session"], notice["reason"])
        elif kind == "finished":
            outcome.result, self._is_over = payload, True
            outcome.orphaned_steps = notice.get("orphaned", [])
            # A rollback takes labels back.
            final = notice.get("labels", outcome.labels)
            outcome.labels = {key: final[key] for key in outcome.labels if key in final}
            outcome.error = errors.ending(notice["status"], notice["reason"], self._waits_at_timeout)
            if outcome.error is not None:
                self._blame(outcome.error, self._plan.session, notice["reason"])
        elif kind == "expected":
            self._expected = dict(notice["roles"]) or self._expected
        elif kind == "refused":
            raise UsageError(notice["message"])

    def _on_pause(self, session: str, reason: str) -> None:
        fault = errors.violation(reason) or errors.pause(reason, None if session == self._plan.session else session)
        if isinstance(fault, SessionError):
            self._blame(fault, session, reason)
        raise fault

    def _blame(self, error: SessionError, session: str, reason: str) -> None:
        """Makes the exception of the role that `reason` names the cause of `error`."""
        role = re.match(r"role `(.+?)`", reason)
        player = self._players.get(self._name(session, role[1])) if role else None
        error.__cause__ = player.exception if player else None

    # Time

    def _report_idle(self) -> bool:
        """The cluster then finds the roles that wait in vain."""
        if self._attempts:
            return False
        idle = [it for it in self._players.values() if not it.has_reported_idle and it.is_alive() and it.is_blocked()]
        for player in idle:
            player.has_reported_idle = True
            self._cluster.send(Frame(player.instance, {"type": "idle", "seen": player.seen}))
        if idle:
            self._sync()
        return bool(idle)

    def _skip_time(self, polls: int) -> bool:
        """Skips to the next timer, signal or cancellation. Returns False if real work has to finish first."""
        if self._attempts:
            return False
        plan = self._plan
        times = [self._cluster.next_ms, *(plan.start_ms + signal.after_ms for signal in self._signals)]
        next_ms = min((time for time in times if time is not None), default=None)
        patience = _POLLS_BEFORE_DEADLOCK if next_ms is None and self._cancel_ms is None else _POLLS_BEFORE_SKIP
        if polls < patience and not all(player.is_blocked() for player in self._players.values()):
            return False
        if self._cancel_ms is not None and (next_ms is None or self._cancel_ms < next_ms):
            self._advance(self._cancel_ms)
            self._cancel_ms = None
            self._cluster.request("cancel", reason="`cancel_after` has passed")
        elif next_ms is not None:
            self._advance(next_ms)
            self._send_signals()
        elif not self._answer_again():
            raise errors.Deadlock(f"no role can continue:{self._describe_waits()}")
        self._sync()
        return True

    def _answer_again(self) -> bool:
        """Repeats a scripted answer, because the test's own crash may have withdrawn its question or callback."""
        requests = [request for player in self._players.values() for request in player.requests.values()]
        names = {request["name"] for request in requests if request.get("callback") or request.get("exclusive")}
        answer = next((it for it in reversed(self._spare_answers) if it.label in names), None)
        if answer is not None:
            self._spare_answers.remove(answer)
            answer.send(self._cluster)
        return answer is not None

    def _advance(self, to_ms: int) -> None:
        app = self._plan.app
        timeout_ms = ((app.parent or app).settings | app.settings).get("timeout_ms")
        if timeout_ms and self._now_ms < self._plan.start_ms + timeout_ms <= to_ms:
            self._waits_at_timeout = self._describe_waits()
        self._now_ms = max(self._now_ms, to_ms)
        self._cluster.request("advance", to=self._now_ms)
        self._sync()

    def _send_signals(self) -> None:
        """The cluster buffers a signal until the protocol allows it."""
        elapsed_ms = self._now_ms - self._plan.start_ms
        for signal in self._signals:
            if signal.after_ms <= elapsed_ms and not self._is_over:
                signal.send(self._cluster)
        self._signals = [signal for signal in self._signals if signal.after_ms > elapsed_ms]

    def _describe_waits(self) -> str:
        """One indented line for each role that has yet to act."""
        self._cluster.request("describe")
        self._sync()
        lines = []
        for role, expected in self._expected.items():
            player = self._players.get(role)
            if family_of(role) in self._plan.app.externals:
                if labels := re.findall(r"send `(.*?)`", expected):
                    lines.append(f"the external role `{role}` must {expected}: {self._hint(role, labels)}")
            elif player is not None and player.is_alive() and player.app.is_plain:
                names = [request["name"] for request in player.requests.values() if request["type"] == "listen"]
                flags = " or ".join(f"`--signal {name}=JSON`" for name in names)
                hint = f": pass {flags if self._plan.command_line else '`signals=`'}" if names else ""
                lines.append(f"workflow `{role}` waits for {player.describe_waits()}{hint}")
            elif player is not None and player.is_alive() and (player.requests or expected != "return"):
                lines.append(
                    f"role `{role}` waits for {player.describe_waits()}; the protocol expects it to {expected}"
                )
        return "".join(f"\n  {line}" for line in lines)

    def _hint(self, role: str, labels: list[str]) -> str:
        if any(signal.role == role and signal.label in labels for signal in self._signals):
            return "its signal is not due yet"
        if self._plan.command_line:
            return "pass " + " or ".join(f"`--signal {role}:{label}`" for label in labels)
        return "pass `signals=`"
