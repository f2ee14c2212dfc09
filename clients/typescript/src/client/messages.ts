/** Converts between the SDK's types and those messages of `apps.proto` that several client calls share. */

import { JSON_TYPE, checkSize } from "../codecs/envelope.js";
import { WITHOUT_TYPES, decode, encode } from "../codecs/plain.js";
import * as errors from "../errors.js";
import type { Parser } from "../parser.js";
import { AppStatus } from "./apps_pb.js";
import type { SessionInfo, Status } from "./models.js";
import type { Rollback } from "./rollbacks.js";
import type { Decoded, Init } from "./schema.js";

const SHOWN_ORPHANS = 5;
const HIDDEN = "application/vnd.rekindle.hidden";
const STATUSES = Object.keys(AppStatus) as Status[];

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
  return AppStatus[status];
}

export function appName(app: { readonly name: string } | string): string {
  return typeof app === "string" ? app : app.name;
}

export function labelTexts(labels: Readonly<Record<string, string>> = {}): Record<string, string> {
  return Object.fromEntries(Object.entries(labels).map(([name, value]) => [name, String(value)]));
}

export function toPayload(value: unknown, what: string): Init<Decoded<"Payload">> {
  const { contentType, body } = checkSize(encode(value), what);
  return { contentType, data: body };
}

export function fromPayload<T>(payload: Decoded<"Payload"> | undefined, parser?: Parser<T>): T {
  if (payload?.contentType === HIDDEN)
    throw new errors.Forbidden("this token cannot read values: it was created with `--no-values`");
  return decode({ contentType: payload?.contentType ?? "", body: payload?.data ?? Buffer.alloc(0) }, parser);
}

/** Returns the result of a session, or throws the reason why it has none. */
export function sessionResult<T>(session: Decoded<"AppSession">, parser: Parser<T> | undefined): T {
  warnOfOrphans(session);
  if (session.status === AppStatus.completed) return fromPayload(session.result, parser);
  const info = sessionInfo(session);
  const [type, ending] = ENDINGS[info.status] ?? [];
  if (type === undefined) throw new errors.Timeout(`session \`${info.id}\` has not finished`);
  throw new type(`session \`${info.id}\` ${ending}${info.reason && `: ${info.reason}`}`, info.reason, info);
}

function warnOfOrphans({ id, orphanedSteps }: Decoded<"AppSession">): void {
  if (orphanedSteps.length === 0) return;
  const groups = [
    ["orphaned steps, whose effects may remain", orphanedSteps.filter(({ fate }) => fate !== "changed" && fate !== "unclear")],
    ["unclear failures, which may have taken effect", orphanedSteps.filter(({ fate }) => fate === "unclear")],
    ["changed requests, which got the outcomes of the recorded ones", orphanedSteps.filter(({ fate }) => fate === "changed")],
  ] as const;
  const parts = groups.flatMap(([heading, steps]) => {
    const names = [...new Set(steps.map(({ name }) => `\`${name}\``))].slice(0, SHOWN_ORPHANS);
    return names.length > 0 ? [`${heading}: ${names.join(", ")}`] : [];
  });
  const problem = `session \`${id}\` has ${parts.join("; and ")}`;
  process.emitWarning(`${problem}; \`status().orphanedSteps\` lists them all`, "OrphanedStepsWarning");
}

export function date(ms: bigint): Date {
  return new Date(Number(ms));
}

export function sessionInfo(session: Decoded<"AppSession">): SessionInfo {
  const { id, app, reason, labels, priority } = session;
  return {
    id,
    app,
    workflow: session.workflow || undefined,
    revision: Number(session.revision),
    status: STATUSES.find((status) => AppStatus[status] === session.status) ?? "running",
    reason,
    started: date(session.startedMs),
    finished: session.finishedMs > 0 ? date(session.finishedMs) : undefined,
    labels,
    agent: session.agent || undefined,
    key: session.key || undefined,
    parent: session.parent || undefined,
    pausedDescendant: session.pausedDescendant || undefined,
    priority,
    input: displayed(session.input),
    result: displayed(session.result),
    steps: session.steps.map((step) => {
      const { role, name, attempts, succeeded, running } = step;
      return { role, name, attempts, succeeded, running, errors: step.errors, time: date(step.timeMs) };
    }),
    recoveries: session.recoveries.map(({ timeMs, cause, restarted, unaffected }) => ({
      time: date(timeMs),
      cause,
      restarted,
      unaffected,
    })),
    orphanedSteps: session.orphanedSteps.map(({ count, ...step }) => (count > 0 ? { ...step, count: Number(count) } : step)),
    stranded: session.stranded,
    questions: session.roles.flatMap(({ name, question, waits }) =>
      [...(question ? [question] : []), ...waits].map(({ number, sender, label, payload, answers }) => ({
        role: name,
        number: Number(number),
        sender,
        label,
        payload: displayed(payload),
        answers,
      })),
    ),
  };
}

/** A malformed input must not hide the status that reports it. */
function displayed(payload: Decoded<"Payload"> | undefined): unknown {
  try {
    return fromPayload(payload);
  } catch {
    return payload?.data;
  }
}

/** Encodes the result that `rewind` supplies. */
export function jsonText(value: unknown): string {
  const { contentType, body } = encode(value, WITHOUT_TYPES);
  if (contentType !== JSON_TYPE) throw new errors.InvalidRequest(`\`result\` must be JSON, but is ${contentType}`);
  return body.toString();
}

export function rollback(plan: Decoded<"AppRollback"> | undefined): Rollback {
  const { origin = "", cause = "", cuts = [], unaffected = [], steps = [] } = plan ?? {};
  return {
    origin,
    cause,
    cuts: cuts.map(({ role, fromPosition, toPosition, reason }) => ({
      role,
      fromPosition: Number(fromPosition),
      toPosition: Number(toPosition),
      reason,
    })),
    unaffected,
    steps: steps.map(({ role, key, name, fate }) => ({ role, key, name, fate })),
  };
}
