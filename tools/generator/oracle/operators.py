"""Plays the operator of a session, who responds to its pauses and performs the plan's operation."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import re
from dataclasses import replace
from random import Random
from typing import Any

import rekindle

from .evidence import Evidence, Report
from .outages import Outages
from .plans import FAILURES, Plan
from .repairs import Repairer
from .sessions import Session

_POLL_INTERVAL = 0.5
_EVICTION_WAIT = 1
_OWN_PAUSE = "the oracle's client"
_RESUME_WARNING = "may have taken effect, and a resume runs it again"
_FORK_PREFIX = "fork-"
_UNDECIDED_ANSWER = re.compile(r"`--keep ([^`]+)` if that answer")
_FIRST_CALL = re.compile(r"rolled back across step `([^`]*)`()")
_AFFECTED_CALL = re.compile(r"step `([^`]*)` \[(\S+)\]")


class Operator:
    """Knows the ledger, as a person with access to the external system would."""

    def __init__(self, session: Session, plan: Plan, outages: Outages, random: Random) -> None:
        self._session, self._plan, self._outages, self._random = session, plan, outages, random
        self._handle, self._evidence = session.handle, session.evidence

    async def respond(self, reason: str) -> None:
        """Ends a pause."""
        response: str = self._plan.response
        options: dict[str, Any] = {}
        if _OWN_PAUSE not in reason:
            self._evidence.pauses.append(reason)
            if self._plan.is_fragile:
                response = await self._follow_hint(reason)
            if response == "rewind":
                self._evidence.operations.append(response)
                return
            if response == "cancel" and "cancel" not in self._evidence.operations:
                await self.perform("cancel")
                return
            if response in ("repair", "tell") and (told := self._repair(reason)):
                options["undone"] = told
        self._session.note("resume")
        with contextlib.suppress(rekindle.NotPaused, rekindle.SessionEnded):
            await self._handle.resume(**options)

    async def _follow_hint(self, reason: str) -> str:
        """Another failure than that of the plan's step needs only a resume, unless its hint warns of that."""
        self._session.read()
        has_failed = any(event.id == self._plan.repaired for event in self._evidence.of(*FAILURES))
        is_stopping = self._evidence.of("cancel", "ending")
        if is_stopping or not has_failed or self._evidence.of("supplied"):
            return "cancel" if _RESUME_WARNING in reason and not is_stopping else "resume"
        await self._session.wait_for_late_steps(self._outages.killer)
        return await Repairer(self._session, self._plan, self._random).follow_hint(reason)

    def _repair(self, reason: str) -> list[str]:
        """Undoes each shown call that fits exactly one live effect. Returns the names to pass to `resume`."""
        evidence, told = self._evidence, []
        for call, name in _AFFECTED_CALL.findall(reason) or _FIRST_CALL.findall(reason):
            self._session.read()
            gone = evidence.receipts("undo") | evidence.receipts("repair")
            fitting = [it for it in evidence.receipts("effect") if it[:3] == Report("", "", call).shown and it not in gone]
            if len(fitting) != 1:
                continue
            self._session.note("repair", "|".join(fitting[0]))
            if name and self._plan.response == "tell":
                self._session.note("tell", "|".join(fitting[0]))
                told.append(name)
        return told

    async def perform(self, operation: str) -> Evidence | None:
        """Returns the fork, if it makes one. A session is judged as if a refused operation had not been requested."""
        if operation in ("halt", "abandon"):
            await self.perform("pause")
            await self._halt()
            return await self.perform("cancel") if operation == "abandon" else None
        self._session.note(operation)
        try:
            fork = await self._request(operation)
        except rekindle.ClientError as refusal:
            if not isinstance(refusal, rekindle.InvalidRequest | rekindle.SessionEnded) and refusal.code != "INCOMPATIBLE":
                raise
            self._session.refusals.append(f"{operation}: {refusal}")
            return None
        self._evidence.operations.append(operation)
        return fork

    async def _request(self, operation: str) -> Evidence | None:
        handle = self._handle
        match operation:
            case "cancel":
                await handle.cancel()
            case "terminate":
                await handle.terminate()
            case "pause":
                await handle.pause(_OWN_PAUSE)
            case "resize":
                await handle.resize(helper=2)
            case "evict":
                await asyncio.sleep(_EVICTION_WAIT)
            case "upgrade":
                await self._outages.request("deploy")
                if self._plan.shape in ("solo", "pool"):
                    await self._halt()
                await handle.upgrade()
            case "rewind" if self._plan.repaired:
                await Repairer(self._session, self._plan, self._random).supply()
            case "rewind":
                await self._session.rewind(**self._target())
            case "fork":
                return await self._fork()
            case _:
                await self._outages.request(operation)
        return None

    def _target(self) -> dict[str, Any]:
        """A step that has run, or else the checkpoint of `main`."""
        main, names = self._plan.main, {action.id: action.name for action in self._plan.actions()}
        steps = [it for it in self._evidence.of("effect") if not it.session]
        targets = [{"role": "helper[1]" if it.role == "helper" else main, "step": names[it.id]} for it in steps]
        return self._random.choice([*targets[-4:], {"role": main}])

    async def _halt(self) -> None:
        """Pauses the session unless it has finished, and waits until it has left its agent."""
        with contextlib.suppress(rekindle.SessionEnded):
            await self._handle.pause(_OWN_PAUSE)
        await self._session.wait()
        while (info := await self._session.status()).agent and not info.finished:
            await asyncio.sleep(_POLL_INTERVAL)

    async def _fork(self) -> Evidence:
        await self._halt()
        await self._session.wait_for_late_steps(self._outages.killer)
        original = replace(self._evidence, events=list(self._evidence.events))
        start = functools.partial(self._handle.fork, _FORK_PREFIX + self._handle.id, **self._target())
        try:
            fork = await start()
        except rekindle.InvalidRequest as refusal:
            if not (answers := _UNDECIDED_ANSWER.findall(str(refusal))):
                raise
            fork = await start(keep=answers)
        if not self._plan.trigger and self._random.random() < 0.3:
            await self._handle.delete()
        return Evidence(fork.id, original=original)
