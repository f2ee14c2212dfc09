/** Finds the places in the app's code from which the SDK was called. */

import { dirname, sep } from "node:path";

const SDK_DIRECTORY = dirname(dirname(__dirname)) + sep;

/** The innermost line of the app's code in the stack of `error`, as `file:line:column`. */
export function lineOf(error: Error): string {
  const frames = (error.stack ?? "").split("\n").filter((line) => /^\s+at .*:\d+:\d+\)?$/.test(line));
  const own = frames.find((line) => !line.includes(SDK_DIRECTORY) && !line.includes("node:"));
  return /([^/\s(]+:\d+:\d+)\)?$/.exec(own ?? "")?.[1] ?? "an unknown line";
}

/** Identifies the chain of calls in the app's code that leads here. It is the same on every host. */
export function callSite(): string {
  const { prepareStackTrace } = Error;
  // Unformatted frames need no source map, which makes this about ten times as fast.
  Error.prepareStackTrace = (_error, frames) => frames;
  const frames = new Error().stack as unknown as (NodeJS.CallSite & { isAsync(): boolean })[];
  Error.prepareStackTrace = prepareStackTrace;
  let site = "";
  for (const frame of frames) {
    const file = frame.getFileName() ?? "";
    const isForeign = file.includes(SDK_DIRECTORY) || file.startsWith("node:") || frame.isAsync();
    if (isForeign && site !== "") break;
    if (!isForeign && file !== "") site += `${String(frame.getLineNumber())}:${String(frame.getColumnNumber())} `;
  }
  return site;
}
