/** Implements `Client.erase`, which asks the cluster to remove sessions' stored values. The leader selects them, and writes the receipt. */

import { type Duration, milliseconds } from "../durations.js";
import { InvalidRequest } from "../errors.js";
import type { Router } from "./router.js";

/** Needs either `labels` or `ids`. */
export interface EraseOptions {
  /** Selects the sessions that have all of these. */
  labels?: Readonly<Record<string, string>>;
  ids?: readonly string[];
  /** Terminates the unfinished ones, without their compensations. */
  terminate?: boolean;
  /** Only returns the receipt. */
  dryRun?: boolean;
  /** How long to wait for the confirmations. Afterwards the receipt is not `confirmed`. Default: 2 minutes. */
  wait?: Duration;
}

/** The receipt of `Client.erase`. */
export interface Erasure {
  /** The ids of the erased sessions. A repeated erasure by label lists none, because they have lost their labels. */
  sessions: string[];
  /** The deleted schedules, as `APP/NAME`. */
  schedules: string[];
  dryRun: boolean;
  /** Whether every node and blob store has removed the values. If not, repeat the call. */
  confirmed: boolean;
  confirmedAt: Date | undefined;
  unconfirmed: string[];
  /** The related sessions that stay, each with a description of the values that it has. */
  copies: Record<string, string>;
  /** Those of them that may be descendants from before feature level 11. Check each, and erase it by its id. */
  left: string[];
  /** Where else the values may be, such as backups. */
  outOfReach: string[];
  warnings: string[];
}

/** @internal */
export async function erase(router: Router, options: EraseOptions = {}): Promise<Erasure> {
  const { labels = {}, ids = [], terminate = false, dryRun = false, wait, ...others } = options;
  // A misspelt `dryRun` must not erase.
  const [unknown] = Object.keys(others);
  if (unknown !== undefined) throw new InvalidRequest(`\`erase\` has no option \`${unknown}\``);
  if (!Array.isArray(ids)) throw new InvalidRequest("`ids` must be a list of ids");
  if (typeof terminate !== "boolean" || typeof dryRun !== "boolean") throw new InvalidRequest("`terminate` and `dryRun` must be booleans");
  const request = {
    labels: labelTexts(labels),
    ids: ids.map(String),
    terminate,
    waitMs: wait === undefined ? 0 : Math.max(1, milliseconds(wait)),
  };
  const plan = await router.unary("Erase", { ...request, dryRun: true }, { waits: true });
  // With the plan, a retry finds the sessions that have already lost their labels.
  const { sessions, confirmedMs, ...receipt } = dryRun ? plan : await router.unary("Erase", { ...request, continued: plan }, { waits: true });
  return { ...receipt, sessions: sessions.map(({ id }) => id), confirmedAt: receipt.confirmed ? new Date(Number(confirmedMs)) : undefined };
}

function labelTexts(labels: unknown): Record<string, string> {
  if (typeof labels !== "object" || labels === null || Array.isArray(labels)) throw new InvalidRequest("`labels` must map names to values");
  const text = ([name, value]: [string, unknown]): [string, string] => {
    if (value === undefined || value === null) throw new InvalidRequest(`the label \`${name}\` has no value`);
    return [name, String(value)];
  };
  return Object.fromEntries(Object.entries(labels).map(text));
}
