/** Writes the output file of `App.map` as a draft, which replaces the previous output only when it is complete. */

import { constants } from "node:fs";
import { chmod, open, realpath, rename, rm, stat } from "node:fs/promises";
import { basename, dirname, join } from "node:path";

import * as json from "./codecs/json.js";

/** Text that a spreadsheet would evaluate, or that looks like the escaped form of such text. */
const FORMULA = /^'*(\s*[-=+@\uff0d\uff1d\uff0b\uff20]|[\t\r])/;
const NEGATIVE_NUMBER = /^-\d+(\.\d+)?(e[+-]?\d+)?$/i;
const NAME_CHARACTERS = 50;

export function csvRow(values: unknown[], escapesFormulas: boolean): string {
  const cells = values.map((value) => {
    let text = typeof value === "object" && value ? json.stringify(value).text : String(value ?? "");
    if (escapesFormulas && typeof value === "string" && FORMULA.test(text) && !NEGATIVE_NUMBER.test(text)) text = `'${text}`;
    return /[",;\t\r\n]/.test(text) ? `"${text.replace(/"/g, '""')}"` : text;
  });
  // Readers skip an empty line.
  return `${cells.join(",") || '""'}\n`;
}

/** Writes to the draft, or without one to the output itself. A repeated call writes the same bytes to the same place. */
export async function writeAt(output: string, draft: string | undefined, offset: number, data: Buffer): Promise<void> {
  const path = draft === undefined ? output : (await locate(output, draft)).partial;
  const previous = await unlessMissing(stat(output));
  if (previous?.isFile() === false) throw new Error(`${output} is not a regular file`);
  const file = await open(path, constants.O_WRONLY | constants.O_CREAT, previous ? 0o600 : 0o666);
  try {
    if ((await file.stat()).size < offset) {
      throw new Error(`${path} has lost its first ${offset} bytes; put it on storage that all agents share`);
    }
    for (let at = 0; at < data.length; ) at += (await file.write(data, at, data.length - at, offset + at)).bytesWritten;
    await file.truncate(offset + data.length);
    await file.sync();
  } finally {
    await file.close();
  }
}

/** Makes the draft the output, unless an interrupted call has done so. */
export async function replace(output: string, draft: string, bytes: number): Promise<void> {
  const { target, partial } = await locate(output, draft);
  const previous = await unlessMissing(stat(target));
  if (previous?.size !== bytes || (await unlessMissing(stat(partial))) !== undefined) {
    if (previous !== undefined) await chmod(partial, previous.mode);
    await rename(partial, target);
  }
  // Windows cannot open a directory.
  if (process.platform === "win32") return;
  const directory = await open(dirname(target), "r");
  await directory.sync().finally(() => directory.close());
}

/** A failure must not hide why the session ends. */
export async function discard(output: string, draft: string): Promise<void> {
  await Promise.allSettled([locate(output, draft).then(({ partial }) => rm(partial))]);
}

async function locate(output: string, draft: string): Promise<{ target: string; partial: string }> {
  const target = (await unlessMissing(realpath(output))) ?? output;
  return { target, partial: join(dirname(target), `.${basename(target).slice(0, NAME_CHARACTERS)}.${draft}.partial`) };
}

function unlessMissing<T>(call: Promise<T>): Promise<T | undefined> {
  return call.catch((error: NodeJS.ErrnoException) => (error.code === "ENOENT" ? undefined : Promise.reject(error)));
}
