/** Caches the app's source files as this process first read them, and computes the digests that show whether the code has changed. */

import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

import { shortDigest } from "./text.js";

const RELATIVE_IMPORT = /\b(?:from|import|require)\s*\(?\s*["'](\.\.?\/[^"'\n]*)["']/g;
const ENDINGS = ["", ".js", ".ts", "/index.js", "/index.ts"];

interface SourceFile {
  /** Empty if the file cannot be read. */
  readonly text: string;
  readonly digest: number;
}

const files = new Map<string, SourceFile>();
const digests = new Set<number>();
const builds = new Map<string, number>();

/** @param name A path or a `file:` URL. */
export function sourceFile(name: string): SourceFile {
  const path = name.startsWith("file:") ? fileURLToPath(name) : name;
  let file = files.get(path);
  if (file === undefined) {
    const text = read(path);
    file = { text, digest: shortDigest(text) };
    files.set(path, file);
    digests.add(file.digest);
  }
  return file;
}

/** Whether this process has read a file with this digest. */
export function isCurrent(digest: number): boolean {
  return digests.has(digest);
}

/** Identifies the text of a file, and of those that it imports by relative paths. */
export function buildDigest(entry: string): number {
  const digest = builds.get(entry) ?? shortDigest(withImports(entry).map((path) => sourceFile(path).digest).join());
  builds.set(entry, digest);
  return digest;
}

function withImports(entry: string): string[] {
  const paths = new Set([entry]);
  for (const path of paths) {
    for (const [, relative = ""] of sourceFile(path).text.matchAll(RELATIVE_IMPORT)) {
      const stem = join(dirname(path), relative.replace(/\.js$/, ""));
      const found = ENDINGS.map((ending) => stem + ending).find((it) => /\.([cm]?[jt]s|json)$/.test(it) && sourceFile(it).text !== "");
      if (found !== undefined) paths.add(found);
    }
  }
  return [...paths];
}

function read(path: string): string {
  try {
    return readFileSync(path, "utf8");
  } catch {
    return "";
  }
}
