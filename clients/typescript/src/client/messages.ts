/** Converts the messages of `apps.proto` that several calls share. The numbers are its field numbers. */

import { checkSize } from "../codecs/envelope.js";
import { decode, encode } from "../codecs/plain.js";
import type { Parser } from "../context.js";
import * as errors from "../errors.js";
import type { SessionInfo, Status } from "./models.js";
import { type Fields, type Reply, mapEntries } from "./protobuf.js";
import type { Rollback } from "./rollbacks.js";

/** `AppStatus`, from 1. */
const STATUSES: readonly Status[] = [
  "delayed",
  "queued",
  "running",
  "waiting",
  "paused",
  "completed",
  "failed",
  "cancelled",
  "timed_out",
  "terminated",
];

const ENDINGS: Partial<Record<Status, [typeof errors.SessionError, string]>> = {
  failed: [errors.SessionFailed, "failed"],
  cancelled: [errors.SessionCancelled, "was cancelled"],
  timed_out: [errors.SessionTimedOut, "timed out"],
  terminated: [errors.SessionTerminated, "was terminated"],
  paused: [errors.SessionPaused, "is paused"],
};

export function statusNumber(status: Status): number {
  if (!STATUSES.includes(status))
    throw new errors.InvalidRequest(`"${status}" is not a status: use ${STATUSES.join(", ")}`);
  return STATUSES.indexOf(status) + 1;
}

export function sizeEntries(sizes: Readonly<Record<string, number>> = {}): Fields[] {
  for (const [family, size] of Object.entries(sizes)) {
    if (Number.isInteger(size) && size >= 1 && size < 2 ** 32) continue;
    throw new errors.InvalidRequest(`the size of \`${family}\` must be a positive integer, but is ${String(size)}`);
  }
  return mapEntries(sizes);
}

export function toPayload(value: unknown, what: string): Fields {
  const { contentType, body } = checkSize(encode(value), what);
  return { 1: contentType, 2: body };
}

export function fromPayload<T>(payload: Reply, parser?: Parser<T>): T {
  return decode({ contentType: payload.string(1), body: payload.bytes(2) }, parser);
}

/** Returns the result of an `AppSession`, or throws the reason why it has none. */
export function sessionResult<T>(session: Reply, parser: Parser<T> | undefined): T {
  if (session.number(4) === statusNumber("completed")) return fromPayload(session.message(10), parser);
  const info = sessionInfo(session);
  const [type, ending] = ENDINGS[info.status] ?? [];
  if (type === undefined) throw new errors.Timeout(`session \`${info.id}\` has not finished`);
  throw new type(`session \`${info.id}\` ${ending}${info.reason && `: ${info.reason}`}`, info.reason, info);
}

/** Converts an `AppSession`. */
export function sessionInfo(session: Reply): SessionInfo {
  return {
    id: session.string(1),
    app: session.string(2),
    workflow: session.string(120) || undefined,
    revision: session.number(3),
    status: STATUSES[session.number(4) - 1] ?? "running",
    reason: session.string(5),
    started: new Date(session.number(6)),
    finished: session.has(7) ? new Date(session.number(7)) : undefined,
    labels: session.map(8),
    agent: session.string(9) || undefined,
    key: session.string(140) || undefined,
    priority: Number(BigInt.asIntN(32, session.bigint(141))),
    input: displayed(session.message(11)),
    result: displayed(session.message(10)),
    steps: session
      .messages(13)
      .map((step) => ({
        role: step.string(1),
        name: step.string(2),
        attempts: step.number(3),
        succeeded: step.boolean(4),
        running: step.boolean(5),
        errors: step.strings(6),
        time: new Date(step.number(7)),
      })),
    recoveries: session
      .messages(14)
      .map((recovery) => ({
        time: new Date(recovery.number(1)),
        cause: recovery.string(2),
        restarted: recovery.strings(3),
        unaffected: recovery.strings(4),
      })),
    questions: session
      .messages(12)
      .flatMap((role) =>
        [...role.messages(4), ...role.messages(120)]
          .map((question) => ({
            role: role.string(1),
            number: question.number(1),
            sender: question.string(2),
            label: question.string(3),
            payload: displayed(question.message(4)),
            answers: question.strings(5),
          })),
      ),
  };
}

/** A malformed input must not hide the status that reports it. */
function displayed(payload: Reply): unknown {
  try {
    return fromPayload(payload);
  } catch {
    return payload.bytes(2);
  }
}

export function rollback(plan: Reply): Rollback {
  return {
    origin: plan.string(2),
    cause: plan.string(3),
    cuts: plan
      .messages(4)
      .map((it) => ({ role: it.string(1), fromPosition: it.number(2), toPosition: it.number(3), reason: it.string(4) })),
    unaffected: plan.strings(5),
    steps: plan
      .messages(6)
      .map((it) => ({ role: it.string(1), key: it.string(2), name: it.string(3), fate: it.string(4) })),
  };
}
