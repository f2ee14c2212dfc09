/** Replays exported sessions against the code under test. */

import { readdirSync, statSync } from "node:fs";
import { join } from "node:path";

import type { App } from "../app.js";
import { Binary } from "../binary.js";
import { RekindleError, UsageError } from "../errors.js";
import { serveTrials } from "../serving/trial.js";

/** With "changed", a request would get the outcome of another. With "differs", the replay would stop. */
export type Verdict = "same" | "changed" | "unchecked" | "differs";

export interface ReplayReport {
  /** The number of sessions with each verdict. */
  readonly verdicts: Readonly<Record<Verdict, number>>;
  readonly sessions: readonly { readonly session: string; readonly verdict: Verdict; readonly reason: string }[];
}

export interface ReplayOptions {
  /** Becomes `ctx.loaded`, as in `App.serve`. */
  readonly state?: unknown;
  /** With `false`, the report is returned whatever its verdicts. */
  readonly check?: boolean;
}

/** The code does not repeat the past of an exported session. */
export class ReplayMismatch extends RekindleError {
  override readonly code: string = "INCOMPATIBLE";

  constructor(
    message: string,
    readonly report: ReplayReport,
  ) {
    super(message);
  }
}

/**
 * Replays recorded sessions against the app's code. No step runs.
 *
 * @param path A file of `rekindle session export` or `session snapshot`, or a directory of such `.json` files.
 * @throws ReplayMismatch if a session differs or has changed.
 * @throws UsageError if there is no such file, or one is damaged or belongs to another app.
 */
export async function replay(app: App, path: string, { state, check = true }: ReplayOptions = {}): Promise<ReplayReport> {
  const files = statSync(path, { throwIfNoEntry: false })?.isFile() ? [path] : filesIn(path);
  if (files.length === 0) throw new UsageError(`${path} has no exported sessions\nhint: \`rekindle session export\` writes them`);
  const binary = new Binary(["stand-in", "replay"]);
  const { stdout, stdin } = binary.child;
  const farewell = await serveTrials(app.parent ?? app, stdout, stdin, { files, state }).finally(() => binary.stop());
  if (farewell === undefined) throw await binary.ended;
  if (farewell.report === undefined) throw new UsageError(farewell.message);
  const { verdicts, sessions } = farewell.report as ReplayReport;
  if (check && verdicts.differs + verdicts.changed > 0) throw new ReplayMismatch(farewell.message, { verdicts, sessions });
  return { verdicts, sessions };
}

function filesIn(path: string): string[] {
  const found = statSync(path, { throwIfNoEntry: false });
  if (found?.isDirectory()) return readdirSync(path).flatMap((name) => filesIn(join(path, name)));
  return found?.isFile() && path.endsWith(".json") ? [path] : [];
}
