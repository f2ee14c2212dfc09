/** Declares the manifest, which describes an app to the cluster, and finds and reads the protocol files that it names. */

import { existsSync } from "node:fs";
import { dirname, join, posix, resolve, sep } from "node:path";
import { fileURLToPath } from "node:url";

import { AppError } from "./errors.js";
import { readText } from "./text.js";

/** The keys that this package reads. */
export interface Manifest {
  [key: string]: unknown;
  protocol?: string;
  protocol_text?: string;
  roles?: Record<string, { count?: number; hosting?: string; deterministic?: boolean; on_divergence?: string }>;
  environment?: object;
  include?: object[];
  workflows?: Record<string, Manifest>;
}

/** The app's own keys, and those of each workflow. */
export function partsOf(manifest: Manifest): Manifest[] {
  return [manifest, ...Object.values(manifest.workflows ?? {})];
}

/** The innermost file outside this package in the stack of `origin`. */
export function creatorOf(origin: Error): string | undefined {
  const places = (origin.stack ?? "").matchAll(/(?:\(|at )((?:file:|\/|\w:\\).*?):\d+:\d+\)?$/gm);
  const files = Array.from(places, ([, place = ""]) => (place.startsWith("file:") ? fileURLToPath(place) : place));
  return files.find((file) => !file.startsWith(__dirname + sep));
}

/** The directory to which the protocols' paths are relative. A compiler does not copy them beside its output. */
export function protocolDirectory(manifest: Manifest, origin: Error): string {
  const files = partsOf(manifest).flatMap(({ protocol, protocol_text }) => (protocol && !protocol_text ? [protocol] : []));
  if (files.length === 0) return process.cwd();
  const home = dirname(creatorOf(origin) ?? resolve("app.js"));
  const places = [...new Set([home, dirname(home), join(home, "../src"), process.cwd()])];
  const found = places.find((place) => files.every((file) => existsSync(resolve(place, file))));
  if (found !== undefined) return found;
  throw new AppError(`cannot find ${files.join(" and ")} in ${places.join(", ")}\nhint: copy it beside the compiled app`);
}

/** The protocol files and the modules that they import, by path. The cluster reports a missing module. */
export function readProtocols(manifest: Manifest, directory: string): Record<string, string> {
  const sources = new Map<string, string>();
  const read = (path: string): void => {
    if (sources.has(path) || !existsSync(resolve(directory, path))) return;
    const text = readText(resolve(directory, path));
    sources.set(path, text);
    importsOf(path, text).forEach(read);
  };
  for (const { protocol, protocol_text: text } of partsOf(manifest)) {
    if (protocol !== undefined) (text === undefined ? [protocol] : importsOf(protocol, text)).forEach(read);
  }
  return Object.fromEntries(sources);
}

/** The module `a.b.C` imports from the directory that contains `a`. */
function importsOf(path: string, text: string): string[] {
  const code = withoutComments(text);
  const depth = /\bmodule\s+([^\s;]+)/.exec(code)?.[1]?.split(".").length ?? 1;
  return [...code.matchAll(/\bimport\s+([^\s;]+)/g)].map(([, name = ""]) =>
    posix.join(path, "../".repeat(depth), `${name.replaceAll(".", "/")}.scr`),
  );
}

/** The roles of all protocols in a source, except for those that it declares external. */
export function roleNames(text: string): string[] {
  const declarations = withoutComments(text).matchAll(/\brole\s+(\w+)\b(?![^,()]*\bexternal\b)/g);
  return Array.from(declarations, ([, name = ""]) => name);
}

function withoutComments(text: string): string {
  return text.replace(/"[^"\n]*"|\/\/.*|\(\*\).*|\/\*[^]*?\*\/|\(\*[^]*?\*\)/g, " ");
}
