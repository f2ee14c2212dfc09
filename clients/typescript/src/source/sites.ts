/** Finds the places in the app's code from which the SDK was called, so that a role can recognise a call after a restore or an edit. */

import { dirname, sep } from "node:path";

import { sourceFile } from "./files.js";
import { shortDigest, tokensOf, wordsOf } from "./text.js";

const SDK_DIRECTORY = dirname(__dirname) + sep;
const STACK_FRAMES = 17;
const REMEMBERED_SITES = 4096;
const KEYWORDS = new Set(["async", "await", "const", "function", "let", "return", "var"]);

/** A chain of calls in the app's code. Each text has one part per call, the innermost first. */
export interface Site {
  /** Lines and columns, which are valid only for these `files`. */
  readonly position: string;
  readonly files: readonly number[];
  /** For each call, how many calls of the same callee precede it in its function. Empty if the source is not available. */
  readonly path: string;
  /** Digests of the names around each call. Empty if there are none, as in minified code. */
  readonly words: string;
}

export interface Frame extends NodeJS.CallSite {
  isAsync(): boolean;
  getPosition(): number;
  getEnclosingLineNumber(): number;
  getEnclosingColumnNumber(): number;
}

const sites = new Map<string, Site>();

/** The innermost line of the app's code in the stack of `error`, as `file:line:column`. */
export function lineOf(error: Error): string {
  const frames = (error.stack ?? "").split("\n").filter((line) => /^\s+at .*:\d+:\d+\)?$/.test(line));
  const own = frames.find((line) => !line.includes(SDK_DIRECTORY) && !line.includes("node:"));
  return /([^/\s(]+:\d+:\d+)\)?$/.exec(own ?? "")?.[1] ?? "an unknown line";
}

/** The chain of calls that leads here. It is the same on every host. */
export function callSite(): Site {
  const frames = ownFrames();
  const position = frames.map((frame) => `${String(frame.getLineNumber())}:${String(frame.getColumnNumber())} `).join("");
  const key = position + frames.map((frame) => frame.getFileName()).join();
  const site = sites.get(key) ?? describeSite(position, frames);
  if (sites.size < REMEMBERED_SITES) sites.set(key, site);
  return site;
}

/** The callers of a function are missing from its sites once it has waited, so one site may be the start of another. */
export function overlaps(one: string, other: string): boolean {
  return one.startsWith(other) || other.startsWith(one);
}

/** The innermost frames of the running code. */
export function stackFrames(): Frame[] {
  const { prepareStackTrace, stackTraceLimit } = Error;
  // Unformatted frames need no source map, which makes this about ten times as fast.
  Error.prepareStackTrace = (_error, frames) => frames;
  Error.stackTraceLimit = STACK_FRAMES;
  const frames = new Error().stack as unknown as Frame[];
  Object.assign(Error, { prepareStackTrace, stackTraceLimit });
  return frames;
}

function ownFrames(): Frame[] {
  const own: Frame[] = [];
  for (const frame of stackFrames()) {
    const file = frame.getFileName() ?? "";
    const isForeign = file.includes(SDK_DIRECTORY) || file.startsWith("node:") || frame.isAsync();
    if (isForeign && own.length > 0) break;
    if (!isForeign && file !== "") own.push(frame);
  }
  return own;
}

function describeSite(position: string, frames: readonly Frame[]): Site {
  const files = [...new Set(frames.map((frame) => sourceFile(frame.getFileName() ?? "").digest))];
  const calls = frames.flatMap((frame) => describeCall(frame) ?? []);
  if (calls.length < frames.length) return { position, files, path: "", words: "" };
  const words = calls.some((call) => call.words !== "") ? calls.map((call) => `${shortDigest(call.words).toString(36)} `) : [];
  return { position, files, path: calls.map((call) => call.count).join(" "), words: words.join("") };
}

/** Returns undefined if the file is not the code that runs, as under a loader that compiles it. */
function describeCall(frame: Frame): { count: number; words: string } | undefined {
  const { text } = sourceFile(frame.getFileName() ?? "");
  const offset = (line: number, column: number): number => {
    let start = 0;
    for (let passed = 1; passed < line; passed += 1) start = text.indexOf("\n", start) + 1;
    return start + column - 1;
  };
  const end = frame.getPosition();
  if (end >= text.length || end !== offset(frame.getLineNumber() ?? 0, frame.getColumnNumber() ?? 0)) return undefined;
  const tokens = tokensOf(text.slice(offset(frame.getEnclosingLineNumber(), frame.getEnclosingColumnNumber()), end));
  const [name = ""] = tokensOf(text.slice(end, end + 256));
  // A compiler writes the call of an imported function as `(0, module.name)(…)`.
  const qualifier = name === "(" || tokens.at(-1) === "." ? tokens.splice(-2) : [];
  const callee = name === "(" ? [...qualifier, name] : [...qualifier, name, "("];
  const count = tokens.filter((_, at) => callee.every((token, index) => tokens[at + index] === token)).length;
  const start = Math.max(...[";", "{", "}", ",", ")", "=>"].map((token) => tokens.lastIndexOf(token)));
  const words = wordsOf([...tokens.slice(start + 1), qualifier.length > 0 ? "" : name]);
  return { count, words: words.filter((word) => !KEYWORDS.has(word)).join(" ") };
}
