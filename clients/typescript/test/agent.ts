/** Plays the agent's side of worker protocol 3 for one instance. */

import { setImmediate } from "node:timers/promises";

import { NO_VALUE, type Payload } from "../src/codecs/envelope.js";
import { decode, encode } from "../src/codecs/plain.js";
import { App, type RoleFunction, type RoleOptions } from "../src/index.js";
import type { FromWorker, Start, ToWorker } from "../src/worker/transport/frames.js";
import { Host } from "../src/worker/host.js";

export type Frame = FromWorker & { payload: Payload };

export const LEDGER: Start["ledger"] = { matching: {}, reference: 1, priority: 0 };

export type StartFields = Partial<Omit<Start, "ledger">> & { ledger?: Partial<Start["ledger"]>; payload?: Payload };

export function appOf(run: RoleFunction, options?: RoleOptions): App {
  return new App("test").role("a", run, options);
}

export class Agent {
  /** A timer sends `idle`, so on a slow machine it may appear between any two frames. */
  showsIdle = false;
  readonly #host: Host;
  #frames: Frame[] = [];
  #order = 0;
  /** The compensations that the instance has named and not begun, oldest first. */
  readonly #compensable: number[] = [];

  constructor(app: App) {
    this.#host = new Host(app, (_id, header, payload = NO_VALUE) => this.#frames.push({ ...header, payload }));
  }

  /** Sends frames as one read would, and returns what the instance wrote until it blocked. */
  async send(...frames: (ToWorker & { payload?: Payload })[]): Promise<Frame[]> {
    for (const frame of frames) this.#host.receive(frame.type === "stopping" || frame.type === "undo" ? 0n : 1n, frame, frame.payload ?? NO_VALUE);
    await setImmediate();
    // Requests are held back until the end of the iteration in which the role made them.
    await setImmediate();
    const written = this.#frames.splice(0).filter(({ type }) => type !== "idle" || this.showsIdle);
    const named = written.flatMap((frame) => (frame.type === "compensable" ? frame.orders : []));
    const hasCompensated = this.#compensable.length > 0 && frames.some(({ type }) => type === "result") && !types(written).includes("step");
    this.#compensable.push(...[...named].sort((one, other) => one - other));
    const order = named.length > 0 || hasCompensated ? this.#compensable.pop() : undefined;
    const shown = written.filter(({ type }) => type !== "compensable");
    return order === undefined ? shown : [...shown, ...(await this.send({ type: "compensate", order }))];
  }

  start({ ledger, ...fields }: StartFields = {}): Promise<Frame[]> {
    return this.send({
      type: "start",
      session: "s",
      generation: 1,
      role: "a",
      incarnation: 1,
      seed: "ab",
      now: 0,
      stable_keys: true,
      ledger: { ...LEDGER, ...ledger },
      ...fields,
    });
  }

  /** Starts a role that follows the rules of an earlier release's journals. */
  startInEdition(edition: number): Promise<Frame[]> {
    process.env["_REKINDLE_JOURNAL_EDITION"] = String(edition);
    return this.start().finally(() => delete process.env["_REKINDLE_JOURNAL_EDITION"]);
  }

  /** Runs a step and confirms its outcome. */
  async step(request: number, fields: { backoff_ms?: number } = {}): Promise<Frame[]> {
    const { outcome, payload } = only(await this.send({ type: "run", request }), "complete");
    return this.send({ type: "result", request, outcome, order: (this.#order += 1), now: 0, payload, ...fields });
  }
}

export function message(
  request: number,
  from: string,
  value?: unknown,
  flags: object = {},
): ToWorker & { payload: Payload } {
  return { type: "message", request, from, label: "m", now: 0, payload: encode(value), ...flags };
}

/** Leaves out the memos, which are no events. */
export function types(frames: readonly Frame[]): string[] {
  return frames.map(({ type }) => type).filter((type) => type !== "memo");
}

/** The one frame of a type. */
export function only<Type extends Frame["type"]>(frames: readonly Frame[], type: Type): Frame & { type: Type } {
  const [found, other] = frames.filter((frame): frame is Frame & { type: Type } => frame.type === type);
  if (found === undefined || other !== undefined) throw new Error(`expected one ${type} in ${JSON.stringify(frames)}`);
  return found;
}

export function resultOf(frames: readonly Frame[]): unknown {
  return decode(only(frames, "done").payload);
}

export function memosOf(frames: readonly Frame[]): Record<string, string> {
  return Object.fromEntries(frames.flatMap((frame) => (frame.type === "memo" ? [[frame.key, frame.value]] : [])));
}
