import { randomBytes, randomUUID } from "node:crypto";

import type { App, Given, Workflow } from "../app.js";
import { type Duration, milliseconds } from "../durations.js";
import { InputMismatch, InvalidRequest } from "../errors.js";
import { traceHeaders } from "../tracing.js";
import { type LimitOptions, checkPriority, checkSizes, isCount } from "../flow.js";
import { type EraseOptions, type Erasure, erase } from "./erasures.js";
import { Handle } from "./handle.js";
import { appName, labelTexts, sessionInfo, statusNumber, toPayload } from "./messages.js";
import type { SessionInfo, Status } from "./models.js";
import type { ClientOptions } from "./options.js";
import { Router } from "./router.js";
import { Schedules } from "./schedules.js";
import { resolveSettings } from "./settings.js";

declare module "../errors.js" {
  interface InputMismatch {
    /** The session that has the id. */
    readonly session: Handle;
  }
}

const PAGE_SIZE = 200;

export interface StartOptions {
  /** Up to 256 bytes. Default: a random UUID. */
  id?: string;
  /** Cancels the session if it has not finished in this time, counted from the end of `delay`. */
  timeout?: Duration;
  delay?: Duration;
  /** By family, where they differ from the app's `count`. */
  sizes?: Readonly<Record<string, number>>;
  /** Sessions of one key and priority start in order, and keys take turns. Up to 256 bytes. */
  key?: string | number;
  /** Among waiting sessions, a higher one comes first. Default: 0. */
  priority?: number;
  /** The version in which the session and its children in this app start, or one by role. Default: the current one, or a canary. */
  version?: string | Readonly<Record<string, string>>;
  /**
   * The session waits until this time has passed without another debounced start with its key or id. Such a start
   * replaces the input and options, and returns the waiting session.
   */
  debounce?: Duration;
  /** For `list`. */
  labels?: Readonly<Record<string, string>>;
  /** A signal for the new session, or for the unfinished one that has the id. */
  signal?: { name: string; payload?: unknown };
  /** "finished" deletes a finished session that has the id, and starts a new one. "existing" returns the session that has the id, whatever its input. */
  reuse?: "finished" | "existing";
}

export interface ListOptions {
  app?: App | string;
  /** Any of these. */
  status?: Status | readonly Status[];
  /** Only the sessions that are not children of another. */
  roots?: boolean;
  /** All of these, which a child may have inherited. */
  labels?: Readonly<Record<string, string>>;
  /** The earliest start, as a time or an age. */
  since?: Date | Duration;
  /** Only sessions that started before this time, or longer ago than this. */
  until?: Date | Duration;
  /** Only sessions that ended at or after this time, or within this duration. */
  endedSince?: Date | Duration;
  /** Only sessions that ended before this time, or longer ago than this. */
  endedUntil?: Date | Duration;
  /** Only the sessions with orphaned steps that are not resolved. */
  orphaned?: boolean;
}

/**
 * Starts and finds sessions. Calls move to another node when one fails, and a retry never has a second effect.
 *
 * ```ts
 * const handle = await new Client().start<Receipt>("checkout", order, { id: "order-17" });
 * const receipt = await handle.result({ timeout: "30s" });
 * ```
 *
 * Calls throw a subclass of `ClientError` if the cluster rejects them or cannot be reached.
 */
export class Client {
  /** Sets, lists, pauses and deletes schedules. */
  readonly schedules: Schedules;
  readonly #router: Router;
  /** @internal Pins the sessions that it starts to a call of `App.run`. */
  protected runRegistration = "";

  constructor(options: ClientOptions = {}) {
    this.#router = new Router(resolveSettings(options));
    this.schedules = new Schedules(this.#router);
  }

  /**
   * Starts a session, or returns the one that already has this id and input, running or finished.
   *
   * @throws InputMismatch if the session with this id has another input.
   */
  async start<Result = unknown, Input = any>(
    app: Workflow<Input, Result> | string,
    input?: Given<Input>,
    options: StartOptions = {},
  ): Promise<Handle<Result>> {
    const id = String(options.id ?? randomUUID());
    const { signal, reuse } = options;
    if (signal !== undefined && !signal.name) throw new InvalidRequest("`signal` must be `{ name, payload }`");
    if (reuse !== undefined && reuse !== "finished" && reuse !== "existing") {
      throw new InvalidRequest('`reuse` must be "finished" or "existing"');
    }
    const trace = traceHeaders();
    const key = String(options.key ?? "");
    if (options.debounce !== undefined && key === "" && options.id === undefined) {
      throw new InvalidRequest("`debounce` needs a `key` or an `id`, which the starts of one burst share");
    }
    const reply = await this.#router.unary("Start", {
      app: appName(app),
      id,
      input: toPayload(input, "the input"),
      timeoutMs: options.timeout === undefined ? 0 : Math.max(1, milliseconds(options.timeout)),
      delayMs: milliseconds(options.delay ?? 0),
      labels: labelTexts(options.labels),
      sizes: checkSizes(options.sizes, InvalidRequest),
      signal: signal?.name,
      signalPayload: signal && toPayload(signal.payload, "the signal"),
      reuseFinished: reuse === "finished",
      reuseExisting: reuse === "existing",
      requestId: randomBytes(16),
      traceparent: trace?.traceparent,
      tracestate: trace?.tracestate,
      key,
      priority: checkPriority(options.priority, InvalidRequest),
      versions: typeof options.version === "object" ? options.version : options.version === undefined ? {} : { "": String(options.version) },
      debounceMs: milliseconds(options.debounce ?? 0),
      runRegistration: this.runRegistration,
    }).catch((error: unknown) => {
      throw error instanceof InputMismatch ? Object.assign(error, { session: new Handle(this.#router, id, false) }) : error;
    });
    return new Handle(this.#router, reply.debouncedId || id, reply.created);
  }

  /** Returns the handle of a session without contacting the cluster. The workflow gives its result a type. */
  session<Result = unknown>(id: string, _workflow?: Workflow<never, Result>): Handle<Result> {
    return new Handle(this.#router, String(id), false);
  }

  /** Yields the sessions that match all filters, newest first. Pages are fetched on demand. */
  async *list(options: ListOptions = {}): AsyncGenerator<SessionInfo, void, undefined> {
    const { app = "", status = [], labels, since, until, endedSince, endedUntil, orphaned, roots, ...rest } = options;
    const [misspelt] = Object.keys(rest);
    if (misspelt !== undefined) throw new InvalidRequest(`\`list\` has no option \`${misspelt}\``);
    const limit = (time: Date | Duration | undefined): number => (time === undefined ? 0 : Math.max(1, pastMs(time)));
    const [untilMs, endedSinceMs, endedUntilMs] = [limit(until), limit(endedSince), limit(endedUntil)];
    const filters = {
      app: appName(app),
      status: [status].flat().map(statusNumber),
      labels: labelTexts(labels),
      sinceMs: since === undefined ? 0 : pastMs(since),
      untilMs,
      endedSinceMs,
      endedUntilMs,
      orphaned,
      roots,
    };
    let pageToken = "";
    do {
      const page = await this.#router.unary("List", { ...filters, limit: PAGE_SIZE, pageToken });
      // An older node ignores some limits of time.
      const started = page.sessions.filter(({ startedMs }) => untilMs === 0 || startedMs < untilMs);
      const isEarly = (endedMs: number): boolean => endedUntilMs === 0 || (endedMs > 0 && endedMs < endedUntilMs);
      yield* started.filter(({ finishedMs }) => finishedMs >= endedSinceMs && isEarly(Number(finishedMs))).map(sessionInfo);
      pageToken = page.nextPageToken;
    } while (pageToken !== "");
  }

  /**
   * Removes the values of sessions, with their children, forks and earlier runs, from every node and blob store. It needs the
   * permission `admin`. The ids stay in use, and reading such a session throws `SessionErased`.
   *
   * @throws InvalidRequest if there is no label and no id.
   * @throws SessionLives if a session is unfinished, and `terminate` is not set. Nothing has changed.
   */
  erase(options: EraseOptions): Promise<Erasure> {
    return erase(this.#router, options);
  }

  /**
   * Overrides the values that `app.limit` declares, for one key or for all. Without values, it removes the override.
   *
   * It replaces the earlier override of that key. An omitted value comes from the override of all keys, or else from the declaration. The
   * change applies to waiting steps at once, and grants no new burst. The override outlasts releases and erasures.
   *
   * @throws InvalidRequest if the app declares no such limit, the key is empty, or a value is invalid.
   */
  async setLimit(app: App | string, name: string, options: LimitOptions & { key?: string | number } = {}): Promise<void> {
    const { key, rate, concurrent, burst, ...rest } = options;
    const [misspelt] = Object.keys(rest);
    if (misspelt !== undefined) throw new InvalidRequest(`\`setLimit\` has no option \`${misspelt}\``);
    for (const [option, count] of Object.entries({ concurrent, burst })) {
      if (count === undefined || isCount(count)) continue;
      throw new InvalidRequest(`\`${option}\` must be an integer of at least 1, but is ${String(count)}`);
    }
    await this.#router.unary("SetLimit", { app: appName(app), name, key: key?.toString(), rate: rate?.toString(), concurrent, burst });
  }

  /** Closes the connections. Sessions continue. A client without pending calls does not keep the process alive. */
  close(): void {
    this.#router.close();
  }
}

/** The Unix time of a time or an age. */
function pastMs(time: Date | Duration): number {
  return milliseconds(Math.max(0, time instanceof Date ? time.getTime() : Date.now() - milliseconds(time)));
}
