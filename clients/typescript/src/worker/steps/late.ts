/** Reports a step that succeeded after its role had stopped waiting, and compensates it if the agent asks for that. */

import { setTimeout as sleep } from "node:timers/promises";

import type { Payload } from "../../codecs/envelope.js";
import { after } from "../../durations.js";
import type { LateSuccess, UndoFrame } from "../transport/frames.js";
import type { Link } from "../transport/link.js";
import type { Environment } from "./environment.js";

/** An agent that takes longer is lost, and the session's next agent decides. */
const ANSWER_MS = 600_000;
/** Before each search for the session's agent. After the last, the step stays in doubt. */
const REROUTE_DELAYS_MS = [0, 100, 200, 500, ...Array<number>(60).fill(1000)];

const awaited = new Map<number, (answer?: UndoFrame) => void>();
let lastId = 0;

/** @param undo Calls the compensation on behalf of a connection, and returns its error. */
export async function reportLate(
  { link, environment: own }: { link: Link; environment: Environment },
  [success, result]: [LateSuccess, Payload],
  undo: (execution: string, environment: Environment) => Promise<string | undefined>,
): Promise<void> {
  /** Returns false if the agent cannot judge the success now. */
  async function offer(send: Link["writeAlways"], environment: Environment): Promise<boolean> {
    const id = ++lastId;
    send({ type: "late", id, rerouted: environment !== own, ...success }, result);
    for (;;) {
      const { after_ms: delayMs, execution = "", retry } = (await answer(id)) ?? {};
      if (delayMs === undefined) return retry !== true;
      await new Promise<void>((resolve) => after(delayMs, resolve));
      const error = await undo(execution, environment);
      send({ type: "undid", id, error });
      if (error === undefined) return true;
    }
  }

  // Another worker may have adopted the outcome of an abandoned round.
  if (success.abandoned || !own.isFenced?.()) {
    await offer(link.writeAlways.bind(link), own);
    return;
  }
  for (const delayMs of REROUTE_DELAYS_MS) {
    await sleep(delayMs, undefined, { ref: false });
    for (const { environment, write } of own.connections ?? []) {
      if (!environment.isFenced?.() && (await offer((...frame) => write(link.id, ...frame), environment))) return;
    }
  }
}

/** Handles `undo`. */
export function directLate(frame: UndoFrame): void {
  awaited.get(frame.id)?.(frame);
}

async function answer(id: number): Promise<UndoFrame | undefined> {
  const timer = setTimeout(() => awaited.get(id)?.(), ANSWER_MS).unref();
  const frame = await new Promise<UndoFrame | undefined>((resolve) => awaited.set(id, resolve));
  clearTimeout(timer);
  awaited.delete(id);
  return frame;
}
