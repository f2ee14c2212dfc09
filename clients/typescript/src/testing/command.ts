/** `rekindle test APP_FILE`. */

import { readFileSync } from "node:fs";

import type { App } from "../app.js";
import { UsageError } from "../errors.js";
import type { ScriptedSignal } from "./options.js";
import { simulate } from "./runner.js";

interface Flags {
  inputFile: string;
  workflow: string | null;
  signals: string[];
  sizes: Record<string, number>;
  patchesOff?: string[] | null;
  maxCrashes: number;
  isText: boolean;
}

/** @param flags JSON, as the binary passes them. */
export async function runTest(app: App, flags: string): Promise<void> {
  const { inputFile, workflow, signals, sizes, patchesOff, maxCrashes, isText } = JSON.parse(flags) as Flags;
  const target = workflow === null ? app : app.workflows.get(workflow);
  if (target === undefined) throw new UsageError(`the workflows of app \`${app.name}\` are: ${[...app.workflows.keys()].join(", ")}`);
  // Standard output carries only the result.
  console.log = console.info = console.debug = console.error;
  const options = { crash: "everywhere", signals: signals.map(parseSignal), sizes, patchesOff: patchesOff ?? undefined, maxCrashes };
  const input = parseJson(readFileSync(inputFile, "utf8"));
  const { result = null, crashes, inconclusive, untakenBranches, warnings } = await simulate(target, input, options);
  for (const warning of new Set(warnings)) console.error(`warning: ${warning}`);
  for (const branch of untakenBranches) console.error(`not tested: no run took the branch in which ${branch}`);
  console.error(`${crashes} crash runs ended like the run without a crash`);
  if (inconclusive > 0) console.error(`${inconclusive} were inconclusive: they interrupted a step without \`idempotent\` or a lookup`);
  const printable = (_key: string, value: unknown): unknown => (typeof value === "bigint" ? String(value) : value);
  // The app may have opened connections.
  process.stdout.write(`${JSON.stringify(isText ? result : { passed: true, result }, printable)}\n`, () => process.exit(0));
}

/** `NAME[=JSON]` or `ROLE:LABEL[:JSON]`. */
function parseSignal(text: string): ScriptedSignal {
  const [, role, name = "", json] = /^(?:([^:=]+):)?([^:=]*)(?:[:=](.*))?$/s.exec(text) ?? [];
  return { role, name, payload: parseJson(json) };
}

function parseJson(text: string | undefined): unknown {
  try {
    return text ? JSON.parse(text) : undefined;
  } catch {
    throw new UsageError(`${String(text)} is not JSON; text needs double quotes`);
  }
}
