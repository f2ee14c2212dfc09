/** Reports a success that its role does not get, and compensates it if the agent asks for that. */

import type { Payload } from "../../codecs/envelope.js";
import { after } from "../../durations.js";
import type { LateSuccess, UndoFrame } from "../transport/frames.js";
import type { Link } from "../transport/link.js";

/** An agent that takes longer is lost, and the session's next agent decides. */
const ANSWER_MS = 600_000;

const awaited = new Map<number, (answer?: UndoFrame) => void>();
let lastId = 0;

/** @param undo Calls the compensation, and returns its error. */
export async function reportLate(
  link: Link,
  [success, result]: [LateSuccess, Payload],
  undo: (execution: string) => Promise<string | undefined>,
): Promise<void> {
  const id = ++lastId;
  link.writeAlways({ type: "late", id, ...success }, result);
  for (;;) {
    const { after_ms: delayMs, execution = "" } = (await answer(id)) ?? {};
    if (delayMs === undefined) return;
    await new Promise<void>((resolve) => after(delayMs, resolve));
    const error = await undo(execution);
    link.writeAlways({ type: "undid", id, error });
    if (error === undefined) return;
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
