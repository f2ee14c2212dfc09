/**
 * Describes a step's call to the agent, which compares calls after a rollback, and rebuilds the call from that
 * description.
 */

import { JSON_TYPE } from "../../codecs/envelope.js";
import * as exact from "../../codecs/exact.js";
import { fingerprint } from "../../codecs/fingerprint.js";
import type { StepOptions } from "../../context.js";
import { milliseconds } from "../../durations.js";
import type { Rules } from "../../editions.js";
import { AppError } from "../../errors.js";
import type { LedgerCall, Settle } from "../transport/frames.js";
import { recordArguments } from "./arguments.js";
import type { StepOwner } from "./attempt.js";
import { bind, bindLookup, boundCall, findDeclaration, idOf } from "./declarations.js";
import type { StepPlan } from "./plan.js";
import { sourceDigest } from "./released.js";

const INTENT_BYTES = 768 << 10;
/** For a role that only a rewind can roll back. */
const REWIND_INTENT_BYTES = 16 << 10;
const MAX_TOKENS = 1024;

/** The first line of an intent. The arguments follow as they are, so that the agent recognises a secret in them. */
interface Intent {
  step: string;
  contentType: string;
}

/** @param ownTokens Those of the instance's open callbacks. */
export function describeCall<T>(
  { start, compensations }: StepOwner,
  fn: object,
  { args, readonly, idempotent, unknown, compensate }: StepOptions<T>,
  ownTokens: ReadonlySet<string>,
): LedgerCall {
  const isRecorded = start.exposed || ownTokens.size > 0 || compensate !== undefined || !(idempotent || readonly);
  const call: LedgerCall = readonly ? { readonly: true } : {};
  const bound = boundCall(fn);
  // The error of a task cannot be observed if the role handles it, so any call may have taken the key of a skipped one.
  if (bound !== undefined || args !== undefined) call.unordered = true;
  if (!isRecorded && !call.unordered && !start.replay && !start.recovery) return call;
  const id = bound && idOf(bound.declaration);
  const identity = id ?? sourceDigest(bound?.declaration.run ?? fn);
  const { digest, isOpaque, tokens } = fingerprint([identity, bound?.values, args], ownTokens);
  call.request = digest;
  if (isOpaque || (id === undefined && args === undefined)) {
    call.opaque = true;
    // The part that cannot be seen may hold any of them.
    for (const token of ownTokens) tokens.add(token);
  }
  if (tokens.size > 0) call.tokens = [...tokens].slice(0, MAX_TOKENS);
  const canSettle = (idempotent || unknown) && compensate && bound && compensations.describe(compensate, bound.declaration.name);
  const limitBytes = start.exposed ? INTENT_BYTES : REWIND_INTENT_BYTES;
  if (canSettle && id !== undefined) call.intent = encodeIntent(id, bound?.values, limitBytes);
  return call;
}

/** The step that establishes the outcome of an interrupted one. */
export function settlingStep({ key, name, attempt, intent }: Settle, rules: Rules): StepPlan {
  const end = intent.indexOf("\n");
  const { step, contentType } = JSON.parse(intent.slice(0, end)) as Intent;
  const declaration = findDeclaration(step);
  if (declaration === undefined) throw new AppError(`the session needs the step \`${name}\`, which the app lacks`);
  const { idempotent, compensate, timeout } = declaration.options;
  const body = Buffer.from(intent.slice(end + 1), textEncoding(contentType));
  const values = exact.decode({ contentType, body }) as unknown[];
  const run = bind(declaration, values);
  const unknown = bindLookup(declaration, values);
  const timeoutMs = timeout === undefined ? undefined : milliseconds(timeout);
  const effect = { kind: "step", step: name, declaration, values: () => values } as const;
  const recorded = compensate && rules.recordsArguments ? recordArguments(name, values, compensate) : undefined;
  return { key, name, run, effect, idempotent, unknown, compensate, recorded, timeoutMs, settles: attempt };
}

function encodeIntent(step: string, values: unknown, limitBytes: number): string | undefined {
  try {
    const { contentType, body } = exact.encodeShared(values);
    if (body.length > limitBytes) return undefined;
    const intent: Intent = { step, contentType };
    const text = `${JSON.stringify(intent)}\n${body.toString(textEncoding(contentType))}`;
    // The frame's header escapes it once more.
    return Buffer.byteLength(JSON.stringify(text)) <= limitBytes ? text : undefined;
  } catch {
    return undefined;
  }
}

function textEncoding(contentType: string): BufferEncoding {
  return contentType === JSON_TYPE ? "utf8" : "latin1";
}
