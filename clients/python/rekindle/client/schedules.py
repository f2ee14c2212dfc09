"""Implements `client.schedules`, which sets, lists, pauses and triggers schedules. The blocking and the asyncio API share it."""

from __future__ import annotations

import os
import warnings
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Literal

from ..app import App
from ..durations import Duration, milliseconds
from ..errors import InvalidRequest
from ..workflows import Workflow
from . import apps_pb2 as pb
from . import messages
from .items import Items
from .routing import Attempts, Router

_PAGE_SIZE = 500


@dataclass(frozen=True)
class ScheduleInfo:
    """A schedule, which the app's code declares or a client has set."""

    app: str
    name: str
    workflow: str
    """The name by which clients start it, such as "shop.etl"."""
    owner: Literal["code", "client"]
    cron: str
    timezone: str
    input: Any
    """None for a schedule of the code."""
    labels: dict[str, str]
    key: str | None
    overlap: Literal["skip", "allow"]
    max_late: timedelta | None
    paused: bool
    next: datetime | None
    """The next tick; None while it is paused."""
    skipped_late: int
    """The ticks that had not begun to run within `max_late`."""
    skipped_overlap: int
    """The ticks at which the previous session was unfinished."""
    blocked_by: str | None
    """The id of the paused or slow session because of which it skips its ticks."""
    blocked_reason: str | None
    """Why its ticks wait: a release has removed its workflow, or the app's queue is full."""


class BaseSchedules:
    """What the blocking and the asyncio form have in common."""

    _frames = 1
    """The stack frames that a method takes."""

    def __init__(self, router: Router, call: Callable[[Attempts, str, Any], Awaitable[Any]], pages: Callable[..., Any]) -> None:
        self._router = router
        self._call = call
        self._pages = pages

    async def _control(self, action: pb.ScheduleAction, app: App | Workflow | str, name: str) -> pb.AppScheduleReply:
        request = pb.AppScheduleRequest(request_id=os.urandom(16), app=messages._app_name(app), schedule=_name(name), action=action)
        reply: pb.AppScheduleReply = await self._call(Attempts(self._router), "ControlSchedule", request)
        return reply


class AsyncSchedules(BaseSchedules):
    """The calls of `client.schedules`. Those that take an `app` also accept the schedule's workflow."""

    async def set(
        self,
        workflow: App | Workflow | str,
        name: str,
        cron: str,
        *,
        input: Any = None,
        timezone: object = "UTC",
        labels: Mapping[str, object] | None = None,
        key: object = None,
        overlap: Literal["skip", "allow"] = "skip",
        max_late: Duration | None = None,
    ) -> ScheduleInfo:
        """Creates a schedule, or replaces all settings of one that a client has set. A pause stays.

        Setting the same times again loses no tick, so a service may call this at every start. The schedule outlasts releases and
        this client's token. Its sessions get that token's scope, which must cover the ids `APP:NAME:TIME`.

        Args:
            workflow: The workflow to start, as in `Client.start`.
            name: Unique within the app: 1 to 64 letters, digits, `-`, `_` or `.`. It is a part of each session's id, which
                outlasts an erasure.
            cron: Five fields, or six with seconds first.
            input: The sessions' input, of at most 4 KiB.
            timezone: An IANA name or a `ZoneInfo`.
            labels: Of the schedule and its sessions. `Client.erase` deletes the schedules that have its labels.
            key: The sessions' key, as in `Client.start`.
            overlap: Whether to skip a tick while the previous session has not finished.
            max_late: Skips a tick that has not begun to run within this time, which is at least 1 s. If its session was already
                queued, that ends as `timed_out`.

        Raises:
            InvalidRequest: A setting is invalid, the input lacks the workflow's type, or the name belongs to a schedule of the
                code or of another workflow.
            LimitExceeded: The input or the labels are too large.
            UnknownApp: The app is not deployed, or has no such workflow.
        """
        if overlap not in ("skip", "allow"):
            raise InvalidRequest(f'`overlap` must be "skip" or "allow", but is {overlap!r}')
        request = pb.SetScheduleRequest(
            request_id=os.urandom(16),
            app=messages._app_name(workflow),
            name=_name(name),
            cron=messages._text(cron, "the cron expression"),
            timezone=messages._text(str(timezone), "the time zone"),
            input=messages._payload(input, "the input"),
            labels=messages._labels(labels),
            key="" if key is None else messages._text(str(key), "the key"),
            allows_overlap=overlap == "allow",
            max_late_ms=None if max_late is None else milliseconds(max_late, "max_late"),
        )
        reply = await self._call(Attempts(self._router), "SetSchedule", request)
        for warning in reply.warnings:
            warnings.warn(warning, stacklevel=self._frames + 1)
        return info(reply.schedule)

    async def get(self, app: App | Workflow | str, name: str) -> ScheduleInfo | None:
        """Returns the schedule of an app or workflow that has this name, or None."""
        request = pb.ListSchedulesRequest(app=messages._app_name(app), name=_name(name))
        page = await self._call(Attempts(self._router), "ListSchedules", request)
        return info(page.schedules[0]) if page.schedules else None

    def list(self, app: App | Workflow | str | None = None, *, labels: Mapping[str, object] | None = None) -> Items[ScheduleInfo]:
        """Yields the schedules that have all the labels, by app and name. Pages are fetched on demand."""
        name = None if app is None else messages._app_name(app)
        request = pb.ListSchedulesRequest(app=name, labels=messages._labels(labels), limit=_PAGE_SIZE)
        items: Items[ScheduleInfo] = self._pages(self._router, "ListSchedules", request, lambda page: map(info, page.schedules))
        return items

    async def pause(self, app: App | Workflow | str, name: str) -> None:
        """Stops a schedule's ticks until `resume`. Raises `InvalidRequest` if it does not exist."""
        await self._control(pb.SCHEDULE_ACTION_PAUSE, app, name)

    async def resume(self, app: App | Workflow | str, name: str) -> None:
        """Ends a pause. The ticks that have passed meanwhile do not fire."""
        await self._control(pb.SCHEDULE_ACTION_RESUME, app, name)

    async def trigger(self, app: App | Workflow | str, name: str) -> str:
        """Starts a session now, even if the schedule is paused or its last session is unfinished. Returns the session's id."""
        return (await self._control(pb.SCHEDULE_ACTION_TRIGGER, app, name)).sessions[0].id

    async def delete(self, app: App | Workflow | str, name: str) -> bool:
        """Deletes a schedule that a client has set, and returns whether it existed. Its sessions continue."""
        return (await self._control(pb.SCHEDULE_ACTION_DELETE, app, name)).deleted


def info(schedule: pb.AppSchedule) -> ScheduleInfo:
    """Converts a schedule."""
    return ScheduleInfo(
        app=schedule.app,
        name=schedule.name,
        workflow=schedule.workflow,
        owner="client" if schedule.from_client else "code",
        cron=schedule.cron,
        timezone=schedule.timezone,
        input=messages._displayed(schedule.input),
        labels=dict(schedule.labels),
        key=schedule.key or None,
        overlap="allow" if schedule.allows_overlap else "skip",
        max_late=timedelta(milliseconds=schedule.max_late_ms) if schedule.max_late_ms else None,
        paused=schedule.paused,
        next=messages.moment(schedule.next_ms) if schedule.next_ms else None,
        skipped_late=schedule.skipped_late,
        skipped_overlap=schedule.skipped_overlap,
        blocked_by=schedule.blocked_by.id or None,
        blocked_reason=schedule.blocked_reason or None,
    )


def _name(name: str) -> str:
    """To the cluster, no name means any schedule, or the app's only one."""
    if not messages._text(name, "the schedule's name"):
        raise InvalidRequest("the schedule's name is empty")
    return name
