/** Implements `rekindle test APP_FILE` for TypeScript apps: turns the command's flags into a crash test, and runs it. */

import { readFileSync } from "node:fs";

import type { App } from "../app.js";
import { parse, stringify } from "../codecs/json.js";
import { UsageError } from "../errors.js";
import type { PlayedPayload, ScriptedSignal } from "./options.js";
import { Plan } from "./plan.js";
import { execute } from "./runner.js";

interface Flags {
  inputFile: string;
  workflow: string | null;
  signals: string[];
  labels?: [string, string][];
  sizes: Record<string, number>;
  patchesOff?: string[] | null;
  maxCrashes: number;
  /** Compiled files. */
  services?: string[];
  play?: string[];
  choose?: string[];
  bounds?: { maxRuns: number; maxRounds: number } | null;
  isText: boolean;
}

/**
 * @param flags JSON, as the binary passes them.
 * @param load Imports the apps of the tested file and of the other services.
 */
export async function runTest(flags: string, load: (services: string[]) => Promise<App[]>): Promise<void> {
  const { inputFile, workflow, signals, sizes, patchesOff, maxCrashes, isText, ...shared } = JSON.parse(flags) as Flags;
  const [app, ...services] = (await load(shared.services ?? [])) as [App, ...App[]];
  const target = workflow === null ? app : app.workflows.get(workflow);
  if (target === undefined) throw new UsageError(`the workflows of app \`${app.name}\` are: ${[...app.workflows.keys()].join(", ")}`);
  // Standard output carries only the result.
  console.log = console.info = console.debug = console.error;
  const options = { crash: "everywhere", signals: signals.map(parseSignal), sizes, patchesOff: patchesOff ?? undefined, maxCrashes };
  const input = parseJson(readFileSync(inputFile, "utf8"));
  const { play = [], choose = [], bounds } = shared;
  const playing = { services, play: parsePlayed(play), choices: parseChoices(choose), explore: Boolean(bounds), ...bounds };
  const labels = Object.fromEntries(shared.labels ?? []);
  const report = await execute(new Plan(target, input, { ...options, ...playing, labels }, true));
  const { result = null, crashes, inconclusive, untakenBranches, warnings, unexplored, runs } = report;
  for (const warning of new Set(warnings)) console.error(`warning: ${warning}`);
  for (const branch of untakenBranches) console.error(`not tested: no run took the branch in which ${branch}`);
  if (untakenBranches.length > 0 && play.length > 0 && !bounds) {
    console.error("hint: --explore takes every branch that the played roles can choose");
  }
  for (const omission of unexplored) console.error(`not explored: ${omission}`);
  if (bounds) console.error(`explored ${runs.length} ${runs.length === 1 ? "run" : "runs"}; the result is the first one's`);
  console.error(`${crashes} crash runs ended like the run without a crash`);
  if (inconclusive > 0) console.error(`${inconclusive} were inconclusive: they interrupted a step without \`idempotent\` or a lookup`);
  // The app may have opened connections.
  process.stdout.write(`${stringify(isText ? result : { passed: true, result }).text}\n`, () => process.exit(0));
}

/** `NAME[=JSON]` or `ROLE:LABEL[:JSON]`. */
function parseSignal(text: string): ScriptedSignal {
  const [, role, name = "", json] = /^(?:([^:=]+):)?([^:=]*)(?:[:=](.*))?$/s.exec(text) ?? [];
  return { role, name, payload: parseJson(json) };
}

/** Each is `ROLE[:LABEL[:JSON]]`. */
function parsePlayed(parts: string[]): Record<string, Record<string, PlayedPayload>> {
  const played = new Map<string, Record<string, PlayedPayload>>();
  for (const [role = "", label, ...json] of parts.map((part) => part.split(":"))) {
    played.set(role, { ...played.get(role), ...(label ? { [label]: parseJson(json.join(":")) as PlayedPayload } : {}) });
  }
  return Object.fromEntries(played);
}

/** Each is `ROLE:LABEL[,LABEL]`. */
function parseChoices(scripts: string[]): Record<string, string[]> {
  const choices = new Map<string, string[]>();
  for (const script of scripts) {
    const [, role, labels] = /^([^:]*):(.+)$/s.exec(script) ?? [];
    if (role === undefined || labels === undefined) {
      throw new UsageError(`--choose takes ROLE:LABEL, such as \`bank:declined\`, but got \`${script}\``);
    }
    choices.set(role, [...(choices.get(role) ?? []), ...labels.split(",")]);
  }
  return Object.fromEntries(choices);
}

function parseJson(text: string | undefined): unknown {
  try {
    return text ? parse(text) : undefined;
  } catch {
    throw new UsageError(`${String(text)} is not JSON; text needs double quotes`);
  }
}
