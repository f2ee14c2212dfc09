/** Implements the client's calls that manage schedules, which start sessions by the clock. */

import { randomBytes } from "node:crypto";

import type { App, Given, Workflow } from "../app.js";
import { type Duration, milliseconds } from "../durations.js";
import { Forbidden, InvalidRequest } from "../errors.js";
import { ScheduleAction } from "./apps_pb.js";
import { appName, date, fromPayload, labelTexts, toPayload } from "./messages.js";
import type { Router } from "./router.js";
import type { Decoded, ReplyOf } from "./schema.js";

const PAGE_SIZE = 500;

export interface SetScheduleOptions<Input = unknown> {
  /** The sessions' input, of at most 4 KiB. */
  input?: Input;
  /** An IANA name. Default: "UTC". */
  timezone?: string;
  /** Of the schedule and its sessions. `Client.erase` deletes the schedules that have its labels. */
  labels?: Readonly<Record<string, string>>;
  /** The sessions' key, as in `Client.start`. */
  key?: string | number;
  /** Whether to skip a tick while the previous session has not finished. Default: "skip". */
  overlap?: "skip" | "allow";
  /** Skips a tick that has not begun to run within this time, which is at least 1 s. A queued session then ends as `timed_out`. */
  maxLate?: Duration;
}

/** A schedule, which the app's code declares or a client has set. */
export interface ScheduleInfo {
  readonly app: string;
  readonly name: string;
  /** The name by which clients start it, such as "shop.etl". */
  readonly workflow: string;
  readonly owner: "code" | "client";
  readonly cron: string;
  readonly timezone: string;
  /** Undefined for a schedule of the code, and for a token that cannot read values. */
  readonly input: unknown;
  readonly labels: Readonly<Record<string, string>>;
  readonly key: string | undefined;
  readonly overlap: "skip" | "allow";
  readonly maxLateMs: number | undefined;
  readonly paused: boolean;
  /** The next tick; undefined while it is paused. */
  readonly next: Date | undefined;
  /** The ticks that had not begun to run within `maxLate`. */
  readonly skippedLate: number;
  /** The ticks at which the previous session was unfinished. */
  readonly skippedOverlap: number;
  /** The id of the paused or slow session because of which it skips its ticks. */
  readonly blockedBy: string | undefined;
  /** Why its ticks wait: a release has removed its workflow, or the app's queue is full. */
  readonly blockedReason: string | undefined;
}

/** The calls of `client.schedules`. Those that take an `app` also accept the schedule's workflow. */
export class Schedules {
  readonly #router: Router;

  /** @internal */
  constructor(router: Router) {
    this.#router = router;
  }

  /**
   * Creates a schedule, or replaces all settings of one that a client has set. A pause stays, and the same times lose no tick.
   * The schedule outlasts releases and this client's token. Its sessions get that token's scope.
   *
   * @param name Unique within the app: 1 to 64 letters, digits, `-`, `_` or `.`. The sessions' ids are `APP:NAME:TIME`.
   * @param cron Five fields, or six with seconds first.
   * @throws InvalidRequest if a setting is invalid, or the name belongs to a schedule of the code or of another workflow.
   */
  async set<Input = any>(
    workflow: Workflow<Input, unknown> | string,
    name: string,
    cron: string,
    options: SetScheduleOptions<Given<Input>> = {},
  ): Promise<ScheduleInfo> {
    const { input, timezone, labels, key = "", overlap = "skip", maxLate, ...rest } = options;
    const [misspelt] = Object.keys(rest);
    if (misspelt !== undefined) throw new InvalidRequest(`a schedule has no option \`${misspelt}\``);
    if (!["skip", "allow"].includes(overlap)) throw new InvalidRequest('`overlap` must be "skip" or "allow"');
    if (typeof cron !== "string") throw new InvalidRequest("the cron expression must be a string");
    const reply = await this.#router.unary("SetSchedule", {
      requestId: randomBytes(16),
      app: appName(workflow),
      name: checkName(name),
      cron,
      timezone,
      input: toPayload(input, "the input"),
      labels: labelTexts(labels),
      key: String(key),
      allowsOverlap: overlap === "allow",
      maxLateMs: maxLate === undefined ? undefined : Math.max(1, milliseconds(maxLate)),
    });
    for (const warning of reply.warnings) process.emitWarning(warning);
    return scheduleInfo(reply.schedule!);
  }

  async get(app: App | string, name: string): Promise<ScheduleInfo | undefined> {
    const page = await this.#router.unary("ListSchedules", { app: appName(app), name: checkName(name) });
    return page.schedules.map(scheduleInfo)[0];
  }

  /** Yields the schedules that have all the labels, by app and name. Pages are fetched on demand. */
  async *list(filter: { app?: App | string; labels?: Readonly<Record<string, string>> } = {}): AsyncGenerator<ScheduleInfo, void, undefined> {
    const request = { app: appName(filter.app ?? ""), labels: labelTexts(filter.labels), limit: PAGE_SIZE };
    let pageToken = "";
    do {
      const page = await this.#router.unary("ListSchedules", { ...request, pageToken });
      yield* page.schedules.map(scheduleInfo);
      pageToken = page.nextPageToken;
    } while (pageToken !== "");
  }

  /** Stops a schedule's ticks until `resume`. */
  async pause(app: App | string, name: string): Promise<void> {
    await this.#control("pause", app, name);
  }

  /** Ends a pause. The ticks that have passed meanwhile do not fire. */
  async resume(app: App | string, name: string): Promise<void> {
    await this.#control("resume", app, name);
  }

  /** Starts a session now, even if the schedule is paused or its last session is unfinished. Returns the session's id. */
  async trigger(app: App | string, name: string): Promise<string> {
    return (await this.#control("trigger", app, name)).sessions[0]!.id;
  }

  /** Deletes a schedule that a client has set, and returns whether it existed. Its sessions continue. */
  async delete(app: App | string, name: string): Promise<boolean> {
    return (await this.#control("delete", app, name)).deleted;
  }

  #control(action: keyof typeof ScheduleAction, app: App | string, name: string): Promise<ReplyOf<"ControlSchedule">> {
    const request = { requestId: randomBytes(16), app: appName(app), schedule: checkName(name), action: ScheduleAction[action] };
    return this.#router.unary("ControlSchedule", request);
  }
}

/** To the cluster, no name means any schedule, or the app's only one. */
function checkName(name: string): string {
  if (typeof name !== "string" || name === "") throw new InvalidRequest("a schedule needs a name");
  return name;
}

function scheduleInfo(schedule: Decoded<"AppSchedule">): ScheduleInfo {
  const { app, name, workflow, cron, timezone, labels, paused } = schedule;
  let input: unknown;
  try {
    input = schedule.input && fromPayload(schedule.input);
  } catch (error) {
    if (!(error instanceof Forbidden)) input = schedule.input?.data;
  }
  return {
    app,
    name,
    workflow,
    owner: schedule.fromClient ? "client" : "code",
    cron,
    timezone,
    input,
    labels,
    key: schedule.key || undefined,
    overlap: schedule.allowsOverlap ? "allow" : "skip",
    maxLateMs: Number(schedule.maxLateMs ?? 0) || undefined,
    paused,
    next: schedule.nextMs > 0n ? date(schedule.nextMs) : undefined,
    skippedLate: Number(schedule.skippedLate),
    skippedOverlap: Number(schedule.skippedOverlap),
    blockedBy: schedule.blockedBy?.id,
    blockedReason: schedule.blockedReason || undefined,
  };
}
