/** Implements the calls with which a role starts child sessions and waits for their results. */

import type { App } from "../../app.js";
import { checkSize } from "../../codecs/envelope.js";
import { decode } from "../../codecs/plain.js";
import type { Child, ChildOptions, Context } from "../../context.js";
import { milliseconds } from "../../durations.js";
import { SessionCancelled, SessionFailed, SessionTerminated, SessionTimedOut, UsageError } from "../../errors.js";
import { checkPriority, checkSizes, flowKey } from "../../flow.js";
import { checkLabels, startLabels } from "../../labels.js";
import type { Parser } from "../../parser.js";
import type { ChildAnswers } from "../replay/offspring.js";
import { Answer } from "../transport/answer.js";
import type { ChildNews } from "../transport/frames.js";
import { type Caller, encodeRecorded } from "./caller.js";

const NAME_CHARACTERS = 200;
const ENDINGS = new Map([
  ["cancelled", { type: SessionCancelled, what: "was cancelled" }],
  ["timed_out", { type: SessionTimedOut, what: "timed out" }],
  ["terminated", { type: SessionTerminated, what: "was terminated" }],
]);

/** A replay gets these errors again, so no restart can change them. */
const childErrors = new WeakSet<object>();

/** Whether the error is the outcome of a child, or holds one, as that of `Promise.any` may. */
export function isOfChild(error: unknown): boolean {
  return childErrors.has(error as object) || (error instanceof AggregateError && error.errors.some(isOfChild));
}

export function nameOf(app: App | string): string {
  return typeof app === "string" ? app : String(app.name);
}

export async function callChild<T>(instance: Caller, app: App | string, input: unknown, options: ChildOptions<T>) {
  const end = new Answer<ChildNews>(instance.gate.isProtected);
  request(instance, app, input, options, { end });
  return outcome(instance, await end.promise, options.parse);
}

export async function startChild<T>(
  ctx: Pick<Context, "sendSignal" | "cancelChild">,
  instance: Caller,
  app: App | string,
  input: unknown,
  options: ChildOptions<T> & { detach?: boolean },
): Promise<Child<T>> {
  const start = new Answer<ChildNews>(instance.gate.isProtected);
  const end = options.detach ? undefined : new Answer<ChildNews>(start.isProtected);
  request(instance, app, input, options, { start, end });
  const news = await start.promise;
  if (news.status !== "queued") end?.abandon();
  outcome(instance, news, undefined);
  return {
    id: news.id,
    send: (...signal) => ctx.sendSignal(news.id, ...signal),
    cancel: () => ctx.cancelChild(news.id),
    async result() {
      if (end !== undefined) return outcome(instance, await end.promise, options.parse);
      throw new UsageError(`session \`${news.id}\` was started with \`detach\`; read its result with a client`);
    },
  };
}

function request(
  instance: Caller,
  app: App | string,
  input: unknown,
  options: ChildOptions<unknown>,
  answers: ChildAnswers,
): void {
  const { sizes } = options;
  checkSizes(sizes ?? {}, UsageError);
  const flow = { key: flowKey(options.key), priority: checkPriority(options.priority ?? defaultPriority(instance), UsageError) };
  const fairKey = flowKey(options.fairKey);
  const labels = checkLabels(options.labels);
  const hasLabels = Object.keys(labels).length > 0;
  if (hasLabels || fairKey) startLabels(instance.start, hasLabels ? "labels" : "fairKey");
  const payload = checkSize(encodeRecorded(instance, input), "the input of a child session");
  const timeoutMs = options.timeout === undefined ? undefined : Math.max(1, milliseconds(options.timeout));
  const appName = nameOf(app);
  const stem = String(options.key ?? appName).slice(0, NAME_CHARACTERS);
  instance.setup.noteCall(`the call of \`${appName}\``);
  instance.checkpoints.precede(true);
  const key = instance.progress.key(`call/${stem}`);
  // The first use of a key before any checkpoint names the child as it is.
  const suffix = key.replace(/\/.*\//s, ".");
  // No key may look like another one with a suffix.
  const name = stem.replace(/~/g, "~~") + (suffix === "0.1" ? "" : `~${suffix}`);
  const requests = instance.waits.children.expect(key, answers);
  const child = { key, name, app: appName, timeout_ms: timeoutMs, sizes, trace: instance.spans?.forChild() };
  if (flow.key || flow.priority || fairKey) Object.assign(child, { flow: { ...flow, ...(fairKey && { fair_key: fairKey }) } });
  if (hasLabels) Object.assign(child, { labels });
  if (instance.gate.isProtected && instance.edition.rules.settlesCalls) Object.assign(child, { protected: true });
  const signature = instance.signatures.ofData({ input, ...(sizes && { sizes }) });
  instance.link.write({ type: "call", ...requests, ...child, signature }, payload);
}

function defaultPriority({ app, start }: Caller): number | undefined {
  return app.inheritsPriority ? start.ledger.priority : undefined;
}

/** Returns the value in a `child` frame, or throws the reason why it has none. */
function outcome<T>({ decodings }: Caller, { id, status, reason: shown, payload }: ChildNews, parse: Parser<T> | undefined): T {
  if (status === "queued" || status === "completed") {
    return parse ? decodings.answer(`child/${id}`, `the result of child session \`${id}\``, payload, parse) : decode(payload);
  }
  const { type, what } = ENDINGS.get(status) ?? { type: SessionFailed, what: "failed" };
  // The header has the reason as people see it, with masks.
  const reason = payload.body.length > 0 ? payload.body.toString() : shown;
  const error = new type(`child session \`${id}\` ${what}: ${reason}`, reason);
  childErrors.add(error);
  throw error;
}
