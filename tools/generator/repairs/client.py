"""Plays the client, the operator and the provider of one program."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import re
import time
from collections import Counter
from dataclasses import asdict
from pathlib import Path
from random import Random
from typing import Any
from urllib.parse import unquote

import rekindle
from rekindle.client import aio, apps_pb2
from rekindle.client.routing import Attempts

from ..history import Violation, note
from ..kills import Killer
from .judge import Ending, Judge, Link
from .programs import SUSPECT, Writer
from .provider import Provider, Request
from .reference import answer

_END = "end"
_FIRST_POLL_INTERVAL = 0.05
_MAX_POLL_INTERVAL = 1.0
_MAX_REFUSALS = 5
_CLICK_EFFECT_TIME = 0.3
"""Lets a child that wrongly runs act on a click, before the operator's next command cancels it."""


class Repair:
    """A program's session. The name of the file with its events is its id."""

    def __init__(self, client: rekindle.AsyncClient, killer: Killer, seed: int, path: Path) -> None:
        self._client, self._killer, self._path = client, killer, path
        self._program, self._provider = Writer(seed).program(), Provider()
        self._judge = Judge(self._program, self._provider)
        self._random = Random(seed)
        self._unclicked: list[str] = []
        self._origin: dict[str, Any] = {}
        self._answered: set[int] = set()
        self._late_answers: set[str] = set()
        self._counts: Counter[str] = Counter()
        self._violations: list[Violation] = []
        self._is_corrected = False
        self._requests_since_wrong = -1
        self._requests_since_repair = 0

    async def play(self, app: str, timeout: float) -> list[Violation]:
        """Runs the program until it has finished or broken a rule, or for `timeout` seconds. Returns the broken rules."""
        self._path.touch()
        async with await asyncio.start_server(self._serve, "127.0.0.1", 0) as server:
            self._origin = {"path": str(self._path), "port": server.sockets[0].getsockname()[1]}
            job = {"blocks": [asdict(it) for it in self._program.blocks], "size": self._program.size, "origin": self._origin}
            workflow = f"{app}-repairs.kept" if self._program.needs_more_checkpoints else f"{app}-repairs"
            handle = await self._client.start(workflow, job, id=self._path.stem)
            deadline, interval = time.monotonic() + timeout, _FIRST_POLL_INTERVAL
            while not (info := await handle.status()).finished and not self._violations and time.monotonic() < deadline:
                has_acted = await self._act(handle, info)
                interval = _FIRST_POLL_INTERVAL if has_acted else min(1.3 * interval, _MAX_POLL_INTERVAL)
                await asyncio.sleep(interval)
        violations = self._violations + self._judge.check_provider()
        if info.status != "completed":
            return violations or [Violation("status", f"the session is {info.status}: {info.reason}")]
        values = await handle.result()
        violations += self._judge.check_answers(values) + self._judge.check_repeats(values)
        if self._counts["paused"]:
            return violations
        self._counts["finished without a pause"] += 1
        listed = [f"{step.name}: {step.fate}" for step in info.orphaned_steps]
        return violations + self._judge.check_ending(Ending(values, dict(info.labels), listed))

    async def _act(self, handle: rekindle.AsyncHandle, info: rekindle.SessionInfo) -> bool:
        """Does the next thing that the session waits for. Returns whether there was one."""
        questions = [it for it in info.questions if it.number not in self._answered]
        is_at_end = any(it.label == _END for it in questions)
        if info.status == "paused":
            reason = info.reason or ""
            note(self._path, "resume", reason)
            violations = self._judge.check_pause(reason, bool(self._counts["crashes"] or self._killer.killed))
            self._violations += [Violation("second pause", reason)] if self._counts["paused"] else violations
            self._counts.update(["paused", *["of them for a UUID"] * ("`ctx.uuid()`" in reason)])
            if not self._violations:
                await self._click_some("during a pause")
                await self._resume(handle)
        elif not self._counts["repairs"] and (is_at_end or self._is_impatient(info)):
            await self._repair(handle, is_at_end)
        elif self._unclicked and (not self._counts["repairs"] or info.status == "waiting" or self._random.random() < 0.1):
            await self._click(self._unclicked.pop(0), "after the repair" if self._counts["repairs"] else "before the repair")
        elif questions:
            await self._answer(handle, questions[0])
        else:
            return False
        return True

    async def _resume(self, handle: rekindle.AsyncHandle) -> None:
        """Passes only the flags that a refusal asks for. The answers since the repair are those of the corrected program."""
        try:
            await handle.resume()
        except rekindle.InvalidRequest as refusal:
            confirm = re.findall(r"--confirm '?([^\s`']+)", str(refusal))
            keep = sorted(label for label in self._late_answers if f"`--keep {label}`" in str(refusal))
            note(self._path, "choices", {"confirm": confirm, "keep": keep})
            self._judge.confirmed.update(confirm)
            self._counts.update(["resumes that confirm"] * bool(confirm) + ["resumes that keep an answer"] * bool(keep))
            try:
                await handle.resume(confirm=confirm, keep=keep)
            except rekindle.InvalidRequest as second:
                self._violations.append(Violation("refusal", str(second)))

    def _is_impatient(self, info: rekindle.SessionInfo) -> bool:
        patience = self._program.patience
        is_stored = any(step.name == SUSPECT and step.succeeded for step in info.steps)
        if is_stored and self._unclicked and self._random.random() < 0.6:
            return True
        return patience is not None and self._requests_since_wrong >= patience and is_stored

    async def _repair(self, handle: rekindle.AsyncHandle, is_at_end: bool) -> None:
        """Keeps the approvals that the corrected program gets too."""
        program, judge, kills = self._program, self._judge, len(self._killer.killed)
        calls = [call for block in program.blocks for task in block.tasks for call in task if call.kind == "approve"]
        keep = [it.name for it in calls if judge.first.values[it.id] == judge.corrected.values[it.id]]
        ask_again = [it.name for it in calls if it.name not in keep]
        result = {"origin": self._origin, "value": judge.corrected.values[program.wrong]} if program.is_supplied else ...
        self._is_corrected, judge.is_late, judge.known_keys = True, is_at_end, len(self._provider.results)
        note(self._path, "repair", {"keep": keep, "ask_again": ask_again})
        try:
            await handle.repair(SUSPECT, result=result, keep=keep, ask_again=ask_again)
        except rekindle.InvalidRequest as refusal:
            note(self._path, "refusal", str(refusal))
            self._counts["refusals"] += 1
            # A running session may have moved on since the plan, and a kill may have hit the trial of the result.
            may_retry = not is_at_end or len(self._killer.killed) > kills
            if not may_retry or self._counts["refusals"] > _MAX_REFUSALS:
                self._violations.append(Violation("refusal", str(refusal)))
        else:
            self._counts.update(["repairs", *["of running sessions"] * (not is_at_end), *["with open links"] * bool(self._unclicked)])
            await self._click_some("right after the repair")

    async def _click_some(self, point: str) -> None:
        for url in [it for it in self._unclicked if self._random.random() < 0.5]:
            self._unclicked.remove(url)
            await self._click(url, point)
            await asyncio.sleep(_CLICK_EFFECT_TIME)

    async def _click(self, url: str, point: str) -> None:
        """Posts the value that the link's mail has shown. The link of a cancelled child is unknown."""
        link, (*_, id, token) = self._judge.links[url], map(unquote, url.split("/"))
        payload = apps_pb2.Payload(content_type="application/json", data=str(link.shown).encode())
        request = apps_pb2.AppCallbackRequest(request_id=os.urandom(16), id=id, token=token, payload=payload)
        note(self._path, "click", [point, url])
        try:
            # The SDK has no method that posts to a callback.
            await aio._call(Attempts(self._client._router), "Callback", request)
        except rekindle.ClientError as refusal:
            if refusal.code != "UNKNOWN_CALLBACK":
                raise
            self._counts["refused clicks"] += 1
        else:
            link.clicked = "after" if self._counts["repairs"] else "before"
            self._counts[f"clicks {point}"] += 1

    async def _answer(self, handle: rekindle.AsyncHandle, question: rekindle.Question) -> None:
        kind, _, id = question.label.partition("-")
        reference = self._judge.corrected if self._counts["repairs"] else self._judge.first
        value = answer(question.payload) if kind == "ask" else (reference.values[int(id)] or 0) if id else 0
        note(self._path, "answer", [question.label, question.payload, value])
        self._answered.add(question.number)
        if self._counts["repairs"]:
            self._late_answers.add(question.label)
        # An answer that the repair has kept may close the question first.
        with contextlib.suppress(rekindle.StaleQuestion) if self._counts["repairs"] else contextlib.nullcontext():
            await handle.send(question.label, value, question=question)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Answers a line of JSON with a number, or with `null` if the worker is to crash."""
        with contextlib.closing(writer), contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
            message = json.loads(await reader.readuntil())
            self._requests_since_repair += self._is_corrected
            at, is_effective = self._program.crash or (None, True)
            crashes = self._requests_since_repair == at
            result = self._perform(message) if is_effective or not crashes else None
            self._counts["crashes"] += crashes
            note(self._path, "crash" if crashes else "request", [message, result])
            writer.write(f"{json.dumps(None if crashes else result)}\n".encode())
            await writer.drain()

    def _perform(self, message: dict[str, Any]) -> int:
        if "undo" in message:
            self._provider.compensate(message["undo"])
            return 0
        is_suspect = message["name"] == SUSPECT
        self._requests_since_wrong += is_suspect or self._requests_since_wrong >= 0
        request = Request(message["kind"], message["account"], message["argument"])
        result = self._provider.perform(message["key"], request, is_wrong=is_suspect and not self._is_corrected)
        if request.kind == "offer" and message["url"] not in self._judge.links:
            self._judge.links[message["url"]] = Link(request.argument)
            self._unclicked.append(message["url"])
        elif request.kind == "payment":
            self._judge.links[message["url"]].payment = (result, request.argument, message["answer"])
        return result

    def counts(self) -> Counter[str]:
        """What has happened, for the summary."""
        passes = any(block.checkpoints for block in self._program.blocks[self._program.wrong_block :])
        return self._counts + Counter({"compensations": self._provider.compensations, "with later checkpoints": passes})

    async def report(self) -> dict[str, Any]:
        """The program, and what the cluster says of its session."""
        handle = self._client.session(self._path.stem)
        info, log = await handle.status(), [f"{line.role}: {line.text}" for line in await handle.logs()]
        return {"program": asdict(self._program), "status": [info.status, info.reason], "log": log}
